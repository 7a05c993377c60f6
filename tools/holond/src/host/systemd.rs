//! Starts units in systemd, and asks it whether the machine is shutting down.

mod bus;

use anyhow::Result;
use bus::Bus;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use zvariant::{OwnedObjectPath, Value};

/// How long a query waits for its reply, which is also the default of `systemctl`.
const REPLY_TIME: Duration = Duration::from_secs(25);
/// The same for a query that decides how this node shuts down. An overloaded machine can exceed the
/// default, and its jobs would be terminated if the missing reply were taken for "no shutdown".
const LONG_REPLY_TIME: Duration = Duration::from_secs(90);
const ATTEMPTS: u32 = 3;
/// The longest time that [`is_shutting_down`] waits for replies.
pub(crate) const QUERY_TIME_MAX: Duration = LONG_REPLY_TIME.saturating_mul(ATTEMPTS);

/// Set when the daemon starts to clear this node for a shutdown.
static HAS_BEGUN: AtomicBool = AtomicBool::new(false);

/// The properties of a unit, by their names in D-Bus.
pub(crate) type Properties = Vec<(&'static str, Value<'static>)>;

/// Creates a unit, and waits until it has started.
pub(crate) fn start_transient(unit: &str, properties: Properties, end: Instant) -> Result<()> {
    let other_units: Vec<(&str, Properties)> = Vec::new();
    Bus::connect(end)?.run_job("StartTransientUnit", &(unit, "fail", properties, other_units))
}

/// Starts a unit, and waits until it has started.
pub(crate) fn start(unit: &str, time: Duration) -> Result<()> {
    Bus::connect(Instant::now() + time)?.run_job("StartUnit", &(unit, "replace"))
}

/// Fails unless a scope is active and not about to stop. Starting one that is has no effect, and
/// one that has ended cannot be started again.
pub(crate) fn check_started(scope: &str, end: Instant) -> Result<()> {
    Bus::connect(end)?.run_job("StartUnit", &(scope, "fail"))
}

/// The limit on the tasks of a unit that sets none; `u64::MAX` if there is no limit.
pub(crate) fn default_tasks_max(end: Instant) -> Result<u64> {
    Bus::connect(end)?.number("DefaultTasksMax")
}

/// Calls `StartUnit` or `StopUnit`, without waiting for the unit.
pub(crate) fn queue(method: &str, unit: &str, time: Duration) -> Result<()> {
    let mut bus = Bus::connect(Instant::now() + time)?;
    bus.call::<OwnedObjectPath>(method, &(unit, "replace")).map(drop)
}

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
    has_job_by(unit, 1, || is_queued(&[unit], REPLY_TIME))
}

/// Like [`has_job`] for several units, but fails if systemd does not reply.
pub(crate) fn has_any_job(units: &[&str]) -> Result<bool> {
    is_queued(units, REPLY_TIME)
}

fn has_job_patiently(unit: &str) -> bool {
    has_job_by(unit, ATTEMPTS, || is_queued(&[unit], LONG_REPLY_TIME))
}

fn has_job_by(unit: &str, attempts: u32, mut query: impl FnMut() -> Result<bool>) -> bool {
    for _ in 0..attempts {
        match query() {
            Ok(has_job) => return has_job,
            Err(error) => log::warn!("cannot ask systemd about {unit}: {error:#}"),
        }
    }
    log::error!("systemd does not reply; assuming that no job is queued for {unit}");
    false
}

fn is_queued(units: &[&str], time: Duration) -> Result<bool> {
    type Job = (u32, String, String, String, OwnedObjectPath, OwnedObjectPath);
    let jobs: Vec<Job> = Bus::connect(Instant::now() + time)?.call("ListJobs", &())?;
    Ok(jobs.iter().any(|(_, name, ..)| units.contains(&name.as_str())))
}

/// Records that the daemon has started to clear this node for a shutdown.
pub(crate) fn mark_shutdown_begun() {
    HAS_BEGUN.store(true, Ordering::Release);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_query_is_repeated() {
        let mut replies = [Err(anyhow::anyhow!("timed out")), Ok(true)].into_iter();
        assert!(has_job_by("shutdown.target", ATTEMPTS, || replies
            .next()
            .expect("only two queries")));
        assert!(!has_job_by("shutdown.target", ATTEMPTS, || anyhow::bail!("timed out")));
    }
}
