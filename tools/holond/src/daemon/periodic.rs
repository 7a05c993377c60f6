//! The daemon's periodic work: load updates, job cleanup, takeovers and persistence.

use super::pace::Pace;
use crate::cluster::{load, peers, store, takeover, verdict};
use crate::host::tasks;
use crate::job::{end, logs, oom};
use crate::node::Node;
use crate::sched::placement;
use crate::swap;
use std::sync::Arc;
use std::time::Duration;

const TICK_TIME: Duration = Duration::from_secs(1);
/// How often all homes are asked whether they still have their jobs.
const DOUBT_TICKS: u64 = 60;
/// How often all peers are told all that is known here.
const HELLO_TICKS: u64 = 30;
/// How often it is asked with whom there is no handshake.
const WIRE_TICKS: u64 = 15;

/// Work that others must not wait for, and that is done by one thread at a time: it has a share
/// of this.
#[derive(Default)]
struct Alone(Arc<()>);

impl Alone {
    /// Does it unless the last time is not over.
    fn run(&self, node: &Arc<Node>, work: fn(&Arc<Node>)) {
        if Arc::strong_count(&self.0) == 1 {
            let (node, share) = (node.clone(), self.0.clone());
            tasks::spawn(move || {
                work(&node);
                drop(share);
            });
        }
    }
}

/// Runs for ever.
pub(crate) fn run(node: &Arc<Node>) {
    let (finisher, keeper, reporter) = (Alone::default(), Alone::default(), Alone::default());
    let mut pace = Pace::default();
    for count in 1u64.. {
        std::thread::sleep(TICK_TIME);
        let due = pace.due(node, count);
        if !store::is_current(node) {
            // Writing can block on the disk.
            keeper.run(node, |node| store::write(node));
        }
        if due.jobs {
            logs::cut(node);
            placement::prepare_peers(node);
            // Ending a job's processes can take long.
            finisher.run(node, end::finish_jobs);
            reporter.run(node, oom::report_all);
            end::end_leftovers(node);
        }
        if due.loads {
            load::refresh_infos(node);
            placement::refresh_placement(node);
        }
        if count % DOUBT_TICKS == 0 {
            let mut state = node.state();
            let up = state.up.clone();
            state.doubtful.extend(up);
            drop(state);
            logs::remove_old(node);
        }
        if count % HELLO_TICKS == 0 {
            peers::exchange_all(node);
        }
        takeover::look(node);
        swap::look(node);
        verdict::look(node);
        if count % WIRE_TICKS == 0 {
            node.wire.watch(node);
        }
    }
}
