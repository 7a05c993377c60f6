//! Keeps a job from being ended as empty while another command starts in it.
//!
//! Finding a job empty takes a request to every node. Commands do not wait for that; instead, a
//! start in the meantime invalidates the result.

use parking_lot::Mutex;

/// Whether a job accepts further commands.
#[derive(Default)]
pub(crate) struct Admission(Mutex<State>);

#[derive(Default)]
struct State {
    begun: u64,
    finished: u64,
    is_closed: bool,
}

/// Held until a command has started or failed.
pub(crate) struct Starting<'a>(&'a Admission);

impl Admission {
    /// Returns `None` if the job is ending.
    pub(crate) fn begin(&self) -> Option<Starting<'_>> {
        let mut state = self.0.lock();
        if state.is_closed {
            return None;
        }
        state.begun += 1;
        Some(Starting(self))
    }

    /// Refuses all further commands if `is_empty` holds and no start has overlapped with that call.
    pub(super) fn close_if(&self, is_empty: impl FnOnce() -> bool) -> bool {
        let finished = self.0.lock().finished;
        let is_empty = is_empty();
        let mut state = self.0.lock();
        state.is_closed |= is_empty && state.begun == finished;
        state.is_closed
    }
}

impl Drop for Starting<'_> {
    fn drop(&mut self) {
        self.0 .0.lock().finished += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_either_keeps_its_job_or_is_refused() {
        let job = Admission::default();
        let mut starting = job.begin();
        assert!(!job.close_if(|| true), "it is still starting");
        assert!(!job.close_if(|| starting.take().is_some()), "it has started during the check");
        assert!(!job.close_if(|| job.begin().is_some()), "its whole start was during the check");
        assert!(!job.close_if(|| false));
        assert!(job.close_if(|| true));
        assert!(job.begin().is_none());
    }
}
