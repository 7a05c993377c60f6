//! Asks systemd whether the machine is shutting down, and which jobs it has queued.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

/// Set when the daemon starts to clear this node for a shutdown.
static HAS_BEGUN: AtomicBool = AtomicBool::new(false);

/// Whether the daemon is clearing this node, so that a new job would be killed at once.
pub(crate) fn shutdown_has_begun() -> bool {
    HAS_BEGUN.load(Ordering::Acquire)
}

/// Whether the daemon or systemd has begun a shutdown; systemd then creates no more scopes.
pub(crate) fn shutdown_is_near() -> bool {
    shutdown_has_begun() || is_shutting_down()
}

/// Whether systemd is on its way to a shutdown, a reboot or the like.
pub(crate) fn is_shutting_down() -> bool {
    // `is-system-running` says "starting" as long as any unit does.
    has_job("shutdown.target")
}

/// Whether the shutdown in progress is a reboot.
pub(crate) fn will_reboot() -> bool {
    !["poweroff.target", "halt.target"].into_iter().any(has_job)
}

/// Whether systemd has a job queued for a unit, to start it or to stop it.
pub(crate) fn has_job(unit: &str) -> bool {
    let mut command = Command::new("systemctl");
    command.args(["show", "--property=Job", "--value", unit]).stdin(Stdio::null());
    match command.output() {
        Ok(output) => is_job(&String::from_utf8_lossy(&output.stdout)),
        Err(error) => {
            log::error!("cannot run systemctl: {error}; assuming that no job is queued for {unit}");
            false
        }
    }
}

/// Whether the value of a unit's `Job` property names a job.
fn is_job(said: &str) -> bool {
    said.trim().parse::<u32>().is_ok_and(|number| number != 0)
}

/// Records that the daemon has started to clear this node for a shutdown.
pub(crate) fn mark_shutdown_begun() {
    HAS_BEGUN.store(true, Ordering::Release);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shutdown_is_known_by_its_job() {
        assert!(is_job("1234\n"));
        assert!(!is_job("\n") && !is_job("") && !is_job("0\n"));
    }
}
