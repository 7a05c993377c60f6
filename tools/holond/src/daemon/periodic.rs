//! The daemon's periodic work: load updates, job cleanup, takeovers and persistence.

use super::pace::Pace;
use crate::api::status;
use crate::cluster::record::JobState;
use crate::cluster::{load, peers, store, takeover, verdict};
use crate::host::tasks;
use crate::job::{end, logs, oom};
use crate::node::{Node, ACTION_TIME};
use crate::rpc::message::PeerRequest;
use crate::swap;
use holon_api::id::SLOTS_MAX;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

const TICK_TIME: Duration = Duration::from_secs(1);
/// How often all homes are asked whether they still have their jobs.
const DOUBT_TICKS: u64 = 60;
/// How often all peers are told all that is known here.
const HELLO_TICKS: u64 = 30;
/// How often it is asked with whom there is no handshake.
const WIRE_TICKS: u64 = 15;
/// How long an exec may wait for the node that was chosen, at timescale 1.
const PLACE_TIME: Duration = Duration::from_secs(2);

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
            prepare_peers(node);
            // Ending a job's processes can take long.
            finisher.run(node, finish_jobs);
            reporter.run(node, oom::report_all);
            end_leftovers(node);
        }
        if due.loads {
            status::refresh_infos(node);
            refresh_placement(node);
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

/// An init that was made while the word of its job's end was under way is ended now.
fn end_leftovers(node: &Arc<Node>) {
    for job in node.inits.jobs() {
        let is_over = node.job(job).is_none_or(|record| record.state.is_over());
        if let Some(init) = node.inits.get(job).filter(|_| is_over) {
            let node = node.clone();
            tasks::spawn(move || end::forget_logged(&node, job, init.instance.restarts));
        }
    }
}

/// Has the other nodes make the namespaces of jobs that turn out not to be short: a first move, or
/// a first placed exec, then need not wait for them.
fn prepare_peers(node: &Arc<Node>) {
    let (jobs, peers) = {
        let mut state = node.state();
        let ours = state.jobs.all().filter(|r| r.home == node.own());
        let running = ours.filter(|r| r.state == JobState::Running).map(|r| r.job);
        let is_new = |job: &u32| !state.prepared.contains(job) && node.inits.get(*job).is_some();
        let jobs: Vec<u32> = running.filter(is_new).collect();
        state.prepared.extend(&jobs);
        let open = state.up.iter().filter(|slot| !state.cordons.has(**slot));
        (jobs, open.copied().collect::<Vec<u32>>())
    };
    if node.device.is_none() {
        return;
    }
    for job in jobs {
        let (node, peers) = (node.clone(), peers.clone());
        tasks::spawn(move || {
            drop(node.ask_each(&peers, &PeerRequest::Prepare { job }, ACTION_TIME))
        });
    }
}

fn finish_jobs(node: &Arc<Node>) {
    let finishing: Vec<u32> = {
        let state = node.state();
        let ours = state.jobs.all().filter(|r| r.home == node.own());
        ours.filter(|r| r.state == JobState::Finishing).map(|r| r.job).collect()
    };
    for job in finishing {
        end::finish_if_empty(node, job);
    }
}

/// Gives the module the names of the programs to place and the current weight of each node.
pub(crate) fn refresh_placement(node: &Arc<Node>) {
    let Some(device) = &node.device else { return };
    // Held over all of it, so that an older table never replaces a newer one.
    let mut problem = node.placing.lock().unwrap_or_else(PoisonError::into_inner);
    let mut weights = [0; SLOTS_MAX as usize];
    let state = node.state();
    for (slot, info) in &state.infos {
        let up = *slot == node.own() || state.up.contains(slot);
        let index = usize::try_from(*slot).unwrap_or(usize::MAX);
        if let Some(weight) = weights.get_mut(index).filter(|_| up) {
            *weight = load::weight(info, state.cordons.has(*slot));
        }
    }
    drop(state);
    let result = device.place_set(&node.config.place, weights, node.time(PLACE_TIME));
    // Comes every second: told once, until it changes.
    if *problem != result.err() {
        *problem = result.err();
        if let Err(errno) = result {
            log::warn!("the module refused the placement table: {errno}");
        }
    }
}
