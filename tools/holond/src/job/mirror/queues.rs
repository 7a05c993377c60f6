//! Keeps the signals of each job in order on their way to other nodes.

use crate::host::tasks;
use holon_uapi::proc::Kill;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The most signals of one job that wait to be forwarded.
const SIGNALS_MAX: usize = 4096;

/// By job, the signals that wait to be forwarded in order. Each queue has a thread, which is
/// sending its first signal, so one job never waits for another.
#[derive(Default)]
pub(super) struct Queues(Mutex<BTreeMap<u32, VecDeque<Kill>>>);

impl Queues {
    /// Queues a signal. If its job has no thread, starts one that calls `send` for each signal.
    pub(super) fn push(self: &Arc<Self>, kill: Kill, send: impl Fn(Kill) + Send + 'static) {
        let (Kill { job, pid, signal, .. }, mut queues) = (kill, self.0.lock());
        let queue = queues.entry(job).or_default();
        if queue.len() == SIGNALS_MAX {
            return log::warn!("dropped signal {signal} for {job}.{pid}: too many are waiting");
        }
        queue.push_back(kill);
        if queue.len() > 1 {
            return;
        }
        drop(queues);
        let shared = self.clone();
        if !tasks::spawn(move || shared.send_all(job, send)) {
            // A queue without a thread would hold back all later signals.
            self.0.lock().remove(&job);
        }
    }

    fn send_all(&self, job: u32, send: impl Fn(Kill)) {
        let mut queues = self.0.lock();
        while let Some(&kill) = queues.get(&job).and_then(VecDeque::front) {
            MutexGuard::unlocked(&mut queues, || send(kill));
            queues.get_mut(&job).and_then(VecDeque::pop_front);
        }
        queues.remove(&job);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::rpc::ACTION_TIME;
    use crossbeam_channel::unbounded;

    #[test]
    fn a_signal_waits_only_for_those_of_its_own_job() {
        let ((release, released), (sender, sent)) = (unbounded(), unbounded());
        let send = move |Kill { job, signal, .. }| {
            sender.send((job, signal)).expect("a receiver");
            assert!(signal != 1 || released.recv() == Ok(()));
        };
        let queues = Arc::new(Queues::default());
        let push = |job, signal| queues.push(Kill { job, signal, ..Kill::default() }, send.clone());
        push(7, 1);
        assert_eq!(sent.recv_timeout(ACTION_TIME), Ok((7, 1)));
        push(7, 2);
        push(8, 3);
        assert_eq!(sent.recv_timeout(ACTION_TIME), Ok((8, 3)));
        release.send(()).expect("the first signal waits");
        assert_eq!(sent.recv_timeout(ACTION_TIME), Ok((7, 2)));
    }
}
