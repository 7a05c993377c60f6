//! Exec placement: gives the module the weight of each node, and prepares jobs on the other nodes.

use crate::cluster::record::JobState;
use crate::cluster::{load, Cluster};
use crate::host::tasks;
use crate::job::requests::Prepare;
use crate::job::Jobs;
use crate::node::Node;
use crate::rpc::ACTION_TIME;
use holon_api::id::SLOTS_MAX;
use nix::errno::Errno;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// How long an exec may wait for the chosen node, at timescale 1.
const PLACE_TIME: Duration = Duration::from_secs(2);

/// The state of exec placement.
pub(crate) struct Placement {
    node: Arc<Node>,
    cluster: Arc<Cluster>,
    jobs: Arc<Jobs>,
    /// Why the module refused the latest placement table.
    placing: Mutex<Option<Errno>>,
}

impl Placement {
    pub(crate) fn new(jobs: &Arc<Jobs>) -> Arc<Self> {
        let (node, cluster) = (jobs.node.clone(), jobs.cluster.clone());
        Arc::new(Self { node, cluster, jobs: jobs.clone(), placing: Mutex::default() })
    }
}

/// Has the other nodes create the namespaces of jobs that are still running at a tick, so that the
/// first move or placed exec need not wait for them.
pub(crate) fn prepare_peers(placement: &Arc<Placement>) {
    let (jobs, peers) = {
        let mut state = placement.cluster.state();
        let ours = state.jobs.all().filter(|r| r.home == placement.node.own());
        let running = ours.filter(|r| r.state == JobState::Running).map(|r| r.job);
        let is_new =
            |job: &u32| !state.prepared.contains(job) && placement.jobs.inits.get(*job).is_some();
        let jobs: Vec<u32> = running.filter(is_new).collect();
        state.prepared.extend(&jobs);
        let open = state.up.iter().filter(|slot| !state.cordons.has(**slot));
        (jobs, open.copied().collect::<Vec<u32>>())
    };
    if placement.node.device.is_none() {
        return;
    }
    for job in jobs {
        let (placement, peers) = (placement.clone(), peers.clone());
        tasks::spawn(move || {
            drop(placement.cluster.call_each(&peers, &Prepare { job }, ACTION_TIME))
        });
    }
}

/// Gives the module the names of the programs to place and the current weight of each node.
pub(crate) fn refresh_placement(placement: &Arc<Placement>) {
    let Some(device) = &placement.node.device else { return };
    // Held over all of it, so that an older table never replaces a newer one.
    let mut problem = placement.placing.lock().unwrap_or_else(PoisonError::into_inner);
    let mut weights = [0; SLOTS_MAX as usize];
    let state = placement.cluster.state();
    for (slot, info) in &state.loads {
        let up = *slot == placement.node.own() || state.up.contains(slot);
        let index = usize::try_from(*slot).unwrap_or(usize::MAX);
        if let Some(weight) = weights.get_mut(index).filter(|_| up) {
            *weight = load::weight(info, state.cordons.has(*slot));
        }
    }
    drop(state);
    let result =
        device.place_set(&placement.node.config.place, weights, placement.node.time(PLACE_TIME));
    // Comes every second: told once, until it changes.
    if *problem != result.err() {
        *problem = result.err();
        if let Err(errno) = result {
            log::warn!("the module refused the placement table: {errno}");
        }
    }
}
