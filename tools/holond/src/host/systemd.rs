//! Asks systemd whether the machine is shutting down, and which jobs it has queued.

use anyhow::{ensure, Context, Result};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How long `systemctl` waits for a reply by default.
const REPLY_TIME: Duration = Duration::from_secs(25);
/// The same for a query that decides how this node shuts down. An overloaded machine can exceed the
/// default, and its jobs would be terminated if the missing reply were taken for "no shutdown".
const LONG_REPLY_TIME: Duration = Duration::from_secs(90);
const ATTEMPTS: u32 = 3;
/// The longest time that [`is_shutting_down`] waits for replies.
pub(crate) const QUERY_TIME_MAX: Duration = LONG_REPLY_TIME.saturating_mul(ATTEMPTS);

/// Set when the daemon starts to clear this node for a shutdown.
static HAS_BEGUN: AtomicBool = AtomicBool::new(false);

/// Whether the daemon is clearing this node, so that a new job would be killed at once.
pub(crate) fn shutdown_has_begun() -> bool {
    HAS_BEGUN.load(Ordering::Acquire)
}

/// Whether the daemon or systemd has begun a shutdown; systemd then creates no more scopes.
pub(crate) fn shutdown_is_near() -> bool {
    shutdown_has_begun() || has_job("shutdown.target")
}

/// Whether systemd is on its way to a shutdown, a reboot or the like.
pub(crate) fn is_shutting_down() -> bool {
    // `is-system-running` says "starting" as long as any unit does.
    has_job_patiently("shutdown.target")
}

/// Whether the shutdown in progress is a reboot.
pub(crate) fn will_reboot() -> bool {
    !["poweroff.target", "halt.target"].into_iter().any(has_job_patiently)
}

/// Whether systemd has a job queued for a unit, to start it or to stop it.
pub(crate) fn has_job(unit: &str) -> bool {
    has_job_by(unit, 1, || job_property(unit, REPLY_TIME))
}

fn has_job_patiently(unit: &str) -> bool {
    has_job_by(unit, ATTEMPTS, || job_property(unit, LONG_REPLY_TIME))
}

fn has_job_by(unit: &str, attempts: u32, mut query: impl FnMut() -> Result<String>) -> bool {
    for _ in 0..attempts {
        match query() {
            Ok(value) => return is_job(&value),
            Err(error) => log::warn!("cannot ask systemd about {unit}: {error:#}"),
        }
    }
    log::error!("systemd does not reply; assuming that no job is queued for {unit}");
    false
}

fn job_property(unit: &str, time: Duration) -> Result<String> {
    let mut command = Command::new("systemctl");
    command.args(["show", "--property=Job", "--value", unit]).stdin(Stdio::null());
    command.env("SYSTEMD_BUS_TIMEOUT", time.as_secs().to_string());
    let output = command.output().context("cannot run systemctl")?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "systemctl failed ({}): {}", output.status, error.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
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

    #[test]
    fn a_failed_query_is_repeated() {
        let mut replies = [Err(anyhow::anyhow!("timed out")), Ok("1234\n".into())].into_iter();
        assert!(has_job_by("shutdown.target", ATTEMPTS, || replies
            .next()
            .expect("only two queries")));
        assert!(!has_job_by("shutdown.target", ATTEMPTS, || anyhow::bail!("timed out")));
    }
}
