//! Admits jobs whose checkpoints the cluster stores.

use super::rivals;
use super::start::{cant, check_not_cordoned};
use crate::cluster::agreement;
use crate::cluster::nodes::load;
use crate::cluster::record::JobRecord;
use crate::job::Jobs;
use holon_api::request::{Restart, RunSpec};
use holon_api::ApiError;

/// The daemon looks for due checkpoints once a second.
const INTERVAL_MS_MIN: u64 = 1000;
/// The first cluster version that restores a job in a takeover.
const VERSION_MIN: u32 = 9;
/// The first one that fences and restores a job whose command has exited.
const SURVIVOR_VERSION_MIN: u32 = 10;

/// Checks a request for periodic checkpoints, and sets the options that it implies.
pub(crate) fn admit(jobs: &Jobs, spec: &mut RunSpec) -> Result<(), ApiError> {
    admit_held(spec)?;
    let Some(interval_ms) = spec.checkpoint_every_ms else { return Ok(()) };
    if interval_ms < INTERVAL_MS_MIN {
        return Err(cant("the interval of --checkpoint-every must be at least 1s"));
    }
    if !spec.detach {
        return Err(cant("a job with periodic checkpoints must be detached").fix("add --detach"));
    }
    if jobs.node.device.is_none() {
        return Err(cant(format!("checkpoints need the module: {}", jobs.node.module_problem)));
    }
    load::refresh_loads(&jobs.cluster);
    if let Some(name) = older_node(jobs).map(|slot| jobs.node.config.name(slot)) {
        let why = format!("{name} runs an older release, which cannot restore checkpoints");
        return Err(cant(why).fix(format!("upgrade {name}, or leave out --checkpoint-every")));
    }
    (spec.portable, spec.restart) = (true, Restart::Exec);
    require_log(jobs, spec)
}

/// Without the log, a member that is down may run release 0.1.0, which drops the sandbox from a
/// record. The votes of that protocol also tell a new home neither of a loan nor of an exit.
fn require_log(jobs: &Jobs, spec: &RunSpec) -> Result<(), ApiError> {
    if !(spec.may_leave || spec.hold_output) || jobs.node.config.nodes.len() == 1 {
        return Ok(());
    }
    agreement::require(&jobs.cluster).map_err(|it| ApiError { fix: it.fix, ..cant(it.why) })
}

fn admit_held(spec: &mut RunSpec) -> Result<(), ApiError> {
    spec.hold_output |= spec.tandem;
    if spec.hold_output && spec.checkpoint_every_ms.is_none() {
        return Err(cant("only checkpoints release held output").fix("add --checkpoint-every"));
    }
    if spec.hold_output && spec.terminal.is_some() {
        return Err(cant("the output of a terminal cannot be held").fix("leave out --tty"));
    }
    Ok(())
}

/// Checks that a lost job may run again here. Another one may have taken its place meanwhile.
pub(crate) fn admit_again(jobs: &Jobs, record: &JobRecord) -> Result<(), ApiError> {
    check_not_cordoned(jobs)?;
    rivals::problem(jobs, record).map_or(Ok(()), |why| Err(cant(why).fix("end that job first")))
}

/// A node that runs a release without checkpoints.
pub(crate) fn older_node(jobs: &Jobs) -> Option<u32> {
    node_before(jobs, VERSION_MIN)
}

/// Whether all nodes know that a job can stay restartable after the exit of its command. One that
/// is down counts with the release that this daemon has last seen there.
pub(crate) fn all_know_survivors(jobs: &Jobs) -> bool {
    let state = jobs.cluster.state();
    let mut members = state.versions.iter().filter(|it| jobs.node.config.node(*it.0).is_some());
    !members.any(|(_, version)| is_before(version, SURVIVOR_VERSION_MIN))
}

fn is_before(version: &str, first: u32) -> bool {
    version.parse().is_ok_and(|it: u32| it < first)
}

fn node_before(jobs: &Jobs, first: u32) -> Option<u32> {
    let state = jobs.cluster.state();
    state.loads.iter().find(|(_, info)| is_before(&info.version, first)).map(|(slot, _)| *slot)
}

/// Whether a node is known to fence a job whose home is moving there.
pub(crate) fn fences_arrivals(jobs: &Jobs, slot: u32) -> bool {
    let version = jobs.cluster.state().loads.get(&slot).and_then(|it| it.version.parse().ok());
    version.is_some_and(|it: u32| it >= VERSION_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loans_and_held_output_wait_for_the_end_of_an_upgrade() {
        let is_admitted = |count, may_leave, hold_output| {
            let spec = RunSpec { may_leave, hold_output, ..RunSpec::default() };
            require_log(&crate::daemon::tests::daemon_of(count).jobs, &spec).is_ok()
        };
        assert!(is_admitted(3, false, false) && is_admitted(1, true, false));
        assert!(!is_admitted(3, true, false) && !is_admitted(3, false, true));
    }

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

    #[test]
    fn a_node_of_the_previous_release_is_found() {
        let jobs = crate::daemon::tests::daemon().jobs.clone();
        for (version, found) in [("8", Some(2)), ("9", None), ("10", None), ("", None)] {
            let info = load::NodeInfo { version: version.into(), ..Default::default() };
            jobs.cluster.state().loads.insert(2, info);
            assert_eq!(older_node(&jobs), found);
            assert_eq!(fences_arrivals(&jobs, 2), ["9", "10"].contains(&version));
        }
    }
}
