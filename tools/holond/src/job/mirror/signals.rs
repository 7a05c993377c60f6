//! Hands the signals that proxies receive to the module, which finds their processes.

use crate::init::proto::Received;
use crate::job::Jobs;
use holon_uapi::proc::Kill;
use nix::errno::Errno;
use std::time::Duration;

/// A process that no node has may be in the middle of a move, so it is looked for several times.
const ATTEMPTS: u32 = 4;
/// The time between two attempts, at timescale 1.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Forwards a signal that a proxy has received. This does not wait for other nodes.
pub(in crate::job) fn forward(jobs: &Jobs, job: u32, received: Received) {
    let Received { pid, signal, sender_uid, sender_pid, code, value } = received;
    let last_seen = jobs.mirror.seen.lock().get(&job).and_then(|seen| seen.get(&pid).copied());
    let (node, slot) = (jobs.node.clone(), last_seen.unwrap_or(jobs.node.own()));
    let (pid, signal) = (pid.unsigned_abs(), signal.unsigned_abs());
    let kill = Kill { job, pid, signal, sender_uid, slot, sender_pid, code, value };
    jobs.mirror.signals.push(kill, move |kill| {
        let Some(device) = &node.device else { return };
        let Kill { job, pid, signal, .. } = kill;
        if let Err(errno) = with_retries(signal, node.time(RETRY_PAUSE), || device.kill(kill)) {
            log::info!("signal {signal} for {job}.{pid} may be lost: {errno}");
        }
    });
}

/// Delivers a signal at most once. Only `SIGKILL` is sent again after it may have arrived.
fn with_retries(
    signal: u32,
    pause: Duration,
    mut send: impl FnMut() -> nix::Result<()>,
) -> nix::Result<()> {
    for _ in 1..ATTEMPTS {
        match send() {
            Err(errno) if errno == Errno::ESRCH || signal.cast_signed() == libc::SIGKILL => {}
            result => return result,
        }
        std::thread::sleep(pause);
    }
    send()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result if the first attempt fails and the second would succeed.
    fn after(errno: Errno, signal: i32) -> nix::Result<()> {
        let mut replies = vec![Ok(()), Err(errno)];
        with_retries(signal.unsigned_abs(), Duration::ZERO, || replies.pop().expect("two attempts"))
    }

    #[test]
    fn only_sigkill_is_repeated_if_it_may_have_arrived() {
        assert_eq!(after(Errno::ETIMEDOUT, libc::SIGUSR1), Err(Errno::ETIMEDOUT));
        assert_eq!(after(Errno::ETIMEDOUT, libc::SIGKILL), Ok(()));
    }

    #[test]
    fn a_missing_process_is_looked_for_again() {
        assert_eq!(after(Errno::ESRCH, libc::SIGTERM), Ok(()));
        assert_eq!(with_retries(1, Duration::ZERO, || Err(Errno::ESRCH)), Err(Errno::ESRCH));
    }
}
