//! Forks a child with a given PID, which may not be free yet.
//!
//! A proxy or a discarded helper keeps the PID until it has exited and the job's init has reaped
//! it. On a busy node, that has no fixed bound. Only the module knows how long a move may take, so
//! the helper waits for such a task until the module ends the attempt.

use super::proxy;
use crate::host::sys;
use nix::errno::Errno;
use nix::unistd::ForkResult;
use std::time::{Duration, Instant};

/// How long to wait if only a process group or a session has the PID, or if no move is waiting.
/// This is below the time limit of a restore, so that the error is `EEXIST` and not a timeout.
const FREED_TIME: Duration = Duration::from_secs(7);
/// Only the parent of a task is notified when its PID becomes free, so the helper has to poll.
const FREED_LOOK: Duration = Duration::from_millis(2);

/// Forks a child with this PID. `is_awaited` tells whether a move still waits for the child, and
/// has to become false by the time limits of that move.
pub(super) fn fork(pid: u32, is_awaited: impl Fn() -> bool) -> nix::Result<ForkResult> {
    let (pid, began) = (pid.cast_signed(), Instant::now());
    let pause = || {
        std::thread::sleep(FREED_LOOK);
        began.elapsed()
    };
    when_free(|| sys::fork_with_pid(pid), || proxy::ask_to_yield(pid), is_awaited, pause)
}

/// Repeats `fork` while it fails with `EEXIST`. `pause` sleeps, and returns the elapsed time.
fn when_free<T>(
    fork: impl Fn() -> nix::Result<T>,
    ask_to_yield: impl Fn() -> bool,
    is_awaited: impl Fn() -> bool,
    pause: impl Fn() -> Duration,
) -> nix::Result<T> {
    let mut since = None;
    let mut is_late = false;
    loop {
        match fork() {
            Err(Errno::EEXIST) => {}
            forked => return forked,
        }
        // A fork copies the address space before it fails, and would slow the proxy down.
        loop {
            let is_held = ask_to_yield();
            if is_held && is_awaited() {
                (since, is_late) = (None, false);
                pause();
                continue;
            }
            if is_late {
                return Err(Errno::EEXIST);
            }
            let now = pause();
            is_late = now.saturating_sub(*since.get_or_insert(now)) >= FREED_TIME;
            // The helper itself may have been delayed, so it never gives up without another fork.
            if !is_held || is_late {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::ops::Range;

    const NEVER: Range<u64> = 1000..1001;
    const ALWAYS: Range<u64> = 0..1000;

    /// Returns the result and its time, given the seconds in which a task has the PID, a group has
    /// it, and a move waits. Each pause takes `step` seconds.
    fn run([task, group, awaited]: [Range<u64>; 3], step: u64) -> (nix::Result<()>, u64) {
        let now = Cell::new(0);
        let is = |during: &Range<u64>| during.contains(&now.get());
        let fork = || if is(&task) || is(&group) { Err(Errno::EEXIST) } else { Ok(()) };
        let pause = || {
            now.set(now.get() + step);
            Duration::from_secs(now.get())
        };
        (when_free(fork, || is(&task), || is(&awaited), pause), now.get())
    }

    #[test]
    fn a_free_pid_costs_no_time() {
        assert_eq!(run([NEVER, NEVER, ALWAYS], 1), (Ok(()), 0));
    }

    #[test]
    fn a_slow_proxy_does_not_fail_a_move() {
        assert_eq!(run([0..60, NEVER, ALWAYS], 1), (Ok(()), 61));
        assert_eq!(run([0..60, 0..63, ALWAYS], 1), (Ok(()), 63), "its group outlasts it");
        assert_eq!(run([5..60, 0..5, ALWAYS], 1), (Ok(()), 61), "it is created during the wait");
    }

    #[test]
    fn a_delayed_helper_forks_before_it_gives_up() {
        assert_eq!(run([0..30, NEVER, NEVER], 20), (Ok(()), 40));
        assert_eq!(run([NEVER, 0..30, ALWAYS], 20), (Ok(()), 40));
    }

    #[test]
    fn any_other_wait_is_limited() {
        assert_eq!(run([NEVER, ALWAYS, ALWAYS], 1), (Err(Errno::EEXIST), 8));
        assert_eq!(run([ALWAYS, NEVER, NEVER], 1), (Err(Errno::EEXIST), 8));
        assert_eq!(run([ALWAYS, NEVER, 0..30], 1), (Err(Errno::EEXIST), 38));
    }
}
