//! Admits jobs whose checkpoints the cluster stores.

use super::refusal::{cant, check_not_cordoned};
use super::rivals;
use crate::cluster::record::JobRecord;
use crate::job::Jobs;
use holon_api::request::RunSpec;
use holon_api::ApiError;

/// The daemon looks for due checkpoints once a second.
const INTERVAL_MS_MIN: u64 = 1000;
/// The first cluster version that fences and restores a job whose command has exited.
const SURVIVOR_VERSION_MIN: u32 = 10;

/// Checks a request for periodic checkpoints.
pub(crate) fn admit(jobs: &Jobs, spec: &RunSpec) -> Result<(), ApiError> {
    let Some(interval_ms) = spec.checkpoint_every_ms else { return Ok(()) };
    if interval_ms < INTERVAL_MS_MIN {
        return Err(cant("the interval of --checkpoint-every must be at least 1s"));
    }
    if jobs.node.device.is_none() {
        return Err(cant(format!("checkpoints need the module: {}", jobs.node.module_problem)));
    }
    Ok(())
}

/// Checks that a lost job may run again here. Another one may have taken its place meanwhile.
pub(crate) fn admit_again(jobs: &Jobs, record: &JobRecord) -> Result<(), ApiError> {
    check_not_cordoned(jobs)?;
    rivals::problem(jobs, record).map_or(Ok(()), |why| Err(cant(why).fix("end that job first")))
}

/// Whether all nodes know that a job can stay restartable after the exit of its command. One that
/// is down counts with the release that this daemon has last seen there.
pub(crate) fn all_know_survivors(jobs: &Jobs) -> bool {
    let state = jobs.cluster.state();
    let mut members = state.versions.iter().filter(|it| jobs.node.config.node(*it.0).is_some());
    !members.any(|(_, version)| version.parse().is_ok_and(|it: u32| it < SURVIVOR_VERSION_MIN))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::nodes::load;

    #[test]
    fn a_node_is_not_upgraded_by_going_down() {
        let jobs = crate::daemon::tests::daemon().jobs.clone();
        for (version, knows) in [("9", false), ("10", true)] {
            let info = load::NodeInfo { version: version.into(), ..Default::default() };
            jobs.cluster.state().peer_up(2);
            jobs.cluster.state().note_load(2, info);
            jobs.cluster.state().peer_down(2, false);
            assert_eq!(all_know_survivors(&jobs), knows);
        }
    }
}
