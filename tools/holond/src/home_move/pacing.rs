//! Keeps the work of other moves out of a job's freeze, where it would compete for the CPUs of both
//! nodes. The module pauses the streams of earlier jobs, so a freeze waits for their memory only if
//! this node is about to go down.
//!
//! Correctness does not depend on this, so a move goes on when its wait expires.

use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::{Duration, Instant};

/// How long a move waits for one step of another, at timescale 1.
pub(crate) const STEP_TIME: Duration = Duration::from_secs(3);
/// A freeze waits for this many steps in all.
const STEPS_MAX: u32 = 4;
/// How often the fetching of memory is checked during one step.
const LOOKS: u32 = 300;

#[derive(Default)]
pub(super) struct Pacing {
    /// When the last freeze ended. Locked by the move that freezes next.
    next: Mutex<Option<Instant>>,
    work: RwLock<()>,
}

/// Holds back the other moves until it is dropped.
pub(super) struct Quiet<'a> {
    _work: Option<RwLockWriteGuard<'a, ()>>,
    next: MutexGuard<'a, Option<Instant>>,
}

impl Pacing {
    /// Waits for a freeze to end, and holds back the next one.
    pub(crate) fn work(&self, time: Duration) -> Option<RwLockReadGuard<'_, ()>> {
        self.work.try_read_for(time)
    }

    /// Waits until no other job is frozen or being prepared, and while the stream `is_behind`.
    pub(super) fn quiet(&self, step: Duration, is_behind: impl Fn() -> bool) -> Option<Quiet<'_>> {
        let end = Instant::now() + step * STEPS_MAX;
        let next = self.next.try_lock_until(end)?;
        while next.is_some_and(|last| Instant::now() < end.min(last + step)) && is_behind() {
            std::thread::sleep(step / LOOKS);
        }
        Some(Quiet { _work: self.work.try_write_until(end.min(Instant::now() + step)), next })
    }
}

impl Drop for Quiet<'_> {
    fn drop(&mut self) {
        *self.next = Some(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_freeze_excludes_other_moves_but_no_wait_lasts() {
        let (pacing, step) = (Pacing::default(), Duration::from_millis(2));
        let first = pacing.quiet(step, || panic!("no job has left yet")).expect("free");
        assert!(pacing.work(step).is_none() && pacing.quiet(step, || false).is_none());
        let began = Instant::now();
        drop(first);
        let _stuck = pacing.work(step).expect("free");
        assert!(pacing.quiet(step, || true).is_some());
        assert!(began.elapsed() >= 2 * step);
    }
}
