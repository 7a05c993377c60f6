//! The daemon's periodic work: load updates, job cleanup, takeovers and persistence.

use super::pace::Pace;
use super::Daemon;
use crate::cluster::{load, peers, store, takeover, verdict};
use crate::host::tasks;
use crate::job::{end, logs, oom};
use crate::sched::{balance::Balance, placement};
use crate::swap::monitor;
use std::sync::Arc;
use std::time::Duration;

const TICK_TIME: Duration = Duration::from_secs(1);
/// How often all homes are asked whether their jobs still exist.
const DOUBT_TICKS: u64 = 60;
/// How often state is exchanged with all peers.
const HELLO_TICKS: u64 = 30;
/// How often the WireGuard handshakes are checked.
const WIRE_TICKS: u64 = 15;

/// Runs slow work in the background, at most one instance at a time. The running instance holds a
/// second reference.
#[derive(Default)]
struct Exclusive(Arc<()>);

impl Exclusive {
    /// Starts `work`, unless its previous run is still in progress.
    fn run<T: Send + Sync + 'static>(&self, handle: &Arc<T>, work: fn(&Arc<T>)) {
        if Arc::strong_count(&self.0) == 1 {
            let (handle, share) = (handle.clone(), self.0.clone());
            tasks::spawn(move || {
                work(&handle);
                drop(share);
            });
        }
    }
}

/// The loop of the `tick` thread. Work that can block must not run directly on it.
pub(crate) fn run(daemon: &Arc<Daemon>) {
    let (finisher, keeper, reporter) =
        (Exclusive::default(), Exclusive::default(), Exclusive::default());
    let balancer = Exclusive::default();
    let mut pace = Pace::default();
    for count in 1u64.. {
        std::thread::sleep(TICK_TIME);
        let due = pace.due(&daemon.jobs, count);
        if !store::is_current(&daemon.cluster) {
            // Writing can block on the disk.
            keeper.run(&daemon.cluster, |cluster| store::write(cluster));
        }
        if due.jobs {
            logs::cut(&daemon.jobs);
            placement::prepare_peers(&daemon.placement);
            balancer.run(&daemon.balance, Balance::tick);
            // Ending a job's processes can take long.
            finisher.run(&daemon.jobs, end::finish_jobs);
            reporter.run(&daemon.jobs, oom::report_all);
            end::end_leftovers(&daemon.jobs);
        }
        if due.loads {
            load::refresh_loads(&daemon.cluster);
            placement::refresh_placement(&daemon.placement);
        }
        if count % DOUBT_TICKS == 0 {
            let mut state = daemon.cluster.state();
            let up = state.up.clone();
            state.doubtful.extend(up);
            drop(state);
            logs::remove_old(&daemon.jobs);
        }
        if count % HELLO_TICKS == 0 {
            peers::exchange_all(&daemon.cluster);
        }
        takeover::tick(&daemon.cluster);
        monitor::tick(&daemon.swap);
        verdict::tick(&daemon.cluster);
        if count % WIRE_TICKS == 0 {
            let is_up = |slot| daemon.cluster.is_up(slot);
            daemon.tunnel.watch(&daemon.node.config, &daemon.node.events, is_up);
        }
    }
}
