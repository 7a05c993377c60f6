//! Gives requested moves precedence over automatic ones.
//!
//! This applies to whole jobs, because the move of a relative is in the way too, and because the
//! balancer would scatter a tree again while its descendants are being collected.

use parking_lot::{Condvar, Mutex};
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Requested,
    Automatic,
}

/// The moves that this daemon is carrying out, with their jobs.
#[derive(Default)]
pub(super) struct Precedence {
    moves: Mutex<Vec<(u32, Kind)>>,
    ended: Condvar,
}

/// Stands for a move until it is dropped.
pub(super) struct Turn<'a> {
    all: &'a Precedence,
    entry: (u32, Kind),
}

impl Precedence {
    /// Begins a requested move, once the job's automatic ones have ended or `limit` has passed.
    pub(super) fn requested(&self, job: u32, limit: Duration) -> Turn<'_> {
        let (mut moves, entry) = (self.moves.lock(), (job, Kind::Requested));
        moves.push(entry);
        self.ended.wait_while_for(&mut moves, |all| all.contains(&(job, Kind::Automatic)), limit);
        Turn { all: self, entry }
    }

    /// Begins an automatic move, unless a move in the job has been requested.
    pub(super) fn automatic(&self, job: u32) -> Option<Turn<'_>> {
        let entry = (job, Kind::Automatic);
        self.moves.lock().push(entry);
        Some(Turn { all: self, entry }).filter(|turn| !turn.is_overruled())
    }
}

impl Turn<'_> {
    /// Whether a requested move waits for this automatic one.
    pub(super) fn is_overruled(&self) -> bool {
        self.all.moves.lock().contains(&(self.entry.0, Kind::Requested))
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut moves = self.all.moves.lock();
        if let Some(position) = moves.iter().position(|entry| *entry == self.entry) {
            moves.swap_remove(position);
        }
        self.all.ended.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_waits_for_its_jobs_automatic_move_and_prevents_others() {
        let all = Precedence::default();
        let begun = all.automatic(3).expect("nothing was requested");
        std::thread::scope(|scope| {
            let request = scope.spawn(|| all.requested(3, Duration::from_secs(3600)));
            while !begun.is_overruled() {
                std::thread::yield_now();
            }
            assert!(!request.is_finished());
            drop(begun);
            let _turn = request.join().expect("it does not panic");
            assert!(all.automatic(3).is_none() && all.automatic(4).is_some());
        });
        assert!(all.automatic(3).is_some());
    }
}
