//! Brings the terminal of a job to rest, so that it can move with the job's home.

use super::{Session, SessionOutput, Sessions};
use crate::host::tasks;
use crate::job::stdio::fd_store;
use crate::job::Jobs;
use nix::poll::{poll, PollFd, PollFlags, PollTimeout};
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The kernel has no event for an output queue that has become empty.
pub(super) const OUTPUT_PAUSE: Duration = Duration::from_millis(1);

/// Holds a session's input back. While it is paused, each chunk has either been written and
/// acknowledged, or has not been touched, so the client knows what it has to send again.
#[derive(Default)]
pub(super) struct InputGate {
    state: Mutex<GateState>,
    changed: Condvar,
}

#[derive(Default)]
struct GateState {
    is_paused: bool,
    is_writing: bool,
    is_abandoned: bool,
}

/// The permission to write and acknowledge one chunk.
pub(super) struct Writing<'a>(&'a InputGate);

impl InputGate {
    /// Waits while the input is paused. Returns `None` if the session has ended meanwhile.
    pub(super) fn enter(&self) -> Option<Writing<'_>> {
        let mut state = self.state();
        self.changed.wait_while(&mut state, |it| it.is_paused && !it.is_abandoned);
        state.is_writing = !state.is_abandoned;
        state.is_writing.then(|| Writing(self))
    }

    /// Discards the input that is held back, because the session ends.
    pub(super) fn abandon_if_paused(&self) {
        self.change(|state| state.is_abandoned |= state.is_paused);
    }

    /// Returns whether the chunk that was being written has been finished in time.
    fn pause(&self, time: Duration) -> bool {
        self.change(|state| state.is_paused = true);
        let mut state = self.state();
        self.changed.wait_while_for(&mut state, |it| it.is_writing, time);
        !state.is_writing
    }

    fn change(&self, change: impl FnOnce(&mut GateState)) {
        change(&mut self.state());
        self.changed.notify_all();
    }

    fn state(&self) -> MutexGuard<'_, GateState> {
        self.state.lock()
    }
}

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        self.0.change(|state| state.is_writing = false);
    }
}

impl Session {
    /// The length of the output that is on its way to the client, or `None` until all has been read
    /// from the terminal.
    pub(super) fn unsent_len(&self) -> Option<usize> {
        // Output is read and logged under this lock.
        let unsent = self.unsent();
        let mut fds = [PollFd::new(self.terminal.as_ref()?.as_fd(), PollFlags::POLLIN)];
        poll(&mut fds, PollTimeout::ZERO).ok()?;
        (!fds[0].revents()?.contains(PollFlags::POLLIN)).then_some(unsent.len())
    }
}

impl Sessions {
    /// The master of a job's terminal on this node.
    pub(crate) fn terminal_of(&self, job: u32) -> Option<std::io::Result<OwnedFd>> {
        let left = self.left().get(&job).map(OwnedFd::try_clone);
        left.or_else(|| {
            self.of_job(job)?.terminal.as_ref().map(|it| it.as_fd().try_clone_to_owned())
        })
    }

    /// The jobs whose terminal is here without a session.
    pub(crate) fn left_jobs(&self) -> Vec<u32> {
        self.left().keys().copied().collect()
    }

    /// Stops writing to a job's terminal, and returns whether that has succeeded in time. No client
    /// can attach while the home moves, so a later session has no input.
    pub(crate) fn pause_input(&self, job: u32, time: Duration) -> bool {
        self.of_job(job).is_none_or(|session| session.gate.pause(time))
    }

    /// Undoes [`Self::pause_input`].
    pub(crate) fn resume_input(&self, job: u32) {
        if let Some(session) = self.of_job(job) {
            session.gate.change(|state| state.is_paused = false);
        }
    }

    /// Waits until all output of a job's terminal is in the log, and returns whether it is.
    pub(crate) fn wait_output_read(&self, job: u32, time: Duration) -> bool {
        let end = Instant::now() + time;
        loop {
            // The session may be replaced meanwhile.
            if self.of_job(job).is_some_and(|it| it.unsent_len().is_some()) {
                return true;
            }
            if Instant::now() > end {
                return false;
            }
            std::thread::sleep(OUTPUT_PAUSE);
        }
    }

    /// Closes the terminal of a job that does not run on this node, and sends its client `last`.
    pub(crate) fn release_terminal(&self, jobs: &Arc<Jobs>, job: u32, last: Option<SessionOutput>) {
        if self.take_left(job).is_some() {
            fd_store::forget(job);
        }
        let Some(session) = self.of_job(job).and_then(|it| self.remove(it.id)) else { return };
        let Some(last) = last else { return session.stop_threads() };
        // The client may be slow to read the output that precedes it.
        let jobs = jobs.clone();
        tasks::spawn(move || session.end(&jobs, &last));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_waits_for_the_chunk_that_is_being_written() {
        let gate = InputGate::default();
        let writing = gate.enter();
        assert!(!gate.pause(Duration::ZERO));
        drop(writing);
        assert!(gate.pause(Duration::ZERO));
    }

    #[test]
    fn only_input_that_is_held_back_is_discarded() {
        let gate = InputGate::default();
        gate.abandon_if_paused();
        assert!(gate.enter().is_some());
        gate.pause(Duration::ZERO);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| gate.enter().is_some());
            gate.abandon_if_paused();
            assert!(!writer.join().expect("no panic"));
        });
    }
}
