//! Runs detached tasks on a pool of threads. The pool grows on demand, so that a blocked task never
//! delays another, and idle threads exit after a few seconds.

use crossbeam_channel::{bounded, Receiver, Sender};
use parking_lot::Mutex;
use std::sync::{Arc, LazyLock};
use std::thread::Builder;
use std::time::Duration;

/// The system may be short of threads for a moment.
const TRIES_MAX: u32 = 50;
const PAUSE: Duration = Duration::from_millis(20);
/// How long an idle thread waits for more work.
const KEPT: Duration = Duration::from_secs(3);

type Work = Box<dyn FnOnce() + Send>;

/// A rendezvous channel: sending succeeds only if an idle thread is waiting.
static IDLE: LazyLock<(Sender<Work>, Receiver<Work>)> = LazyLock::new(|| bounded(0));

/// Runs `work` on another thread. Returns false, without running it, if no thread can be created.
pub(crate) fn spawn(work: impl FnOnce() + Send + 'static) -> bool {
    let work = Arc::new(Mutex::new(Some(work)));
    for _ in 0..TRIES_MAX {
        let work = work.clone();
        let once = move || {
            let work = work.lock().take();
            if let Some(work) = work {
                work();
            }
        };
        let mut next: Option<Work> = match IDLE.0.try_send(Box::new(once)) {
            Ok(()) => return true,
            Err(refused) => Some(refused.into_inner()),
        };
        let run = move || {
            while let Some(work) = next {
                work();
                next = IDLE.1.recv_timeout(KEPT).ok();
            }
        };
        match Builder::new().spawn(run) {
            Ok(_) => return true,
            Err(error) => log::warn!("cannot create a thread: {error}; retrying"),
        }
        std::thread::sleep(PAUSE);
    }
    log::error!("cannot create a thread; a background task was dropped");
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_done_once() {
        let (sender, receiver) = bounded(2);
        for number in [7, 8] {
            let sender = sender.clone();
            assert!(spawn(move || sender.send(number).expect("somebody listens")));
            assert_eq!(receiver.recv(), Ok(number));
        }
        drop(sender);
        assert_eq!(receiver.iter().count(), 0);
    }

    #[test]
    fn work_that_waits_holds_up_no_other() {
        let (first, second) = (bounded::<()>(0), bounded::<()>(0));
        assert!(spawn(move || first.1.recv().expect("the test ends it")));
        assert!(spawn(move || second.0.send(()).expect("the test waits")));
        second.1.recv().expect("the second is done while the first waits");
        first.0.send(()).expect("it waits still");
    }
}
