//! Runs detached tasks on a pool of threads. The pool grows on demand, so that a blocked task never
//! delays another, and idle threads exit after a few seconds.
//!
//! Each thread waits on a channel of the standard library. Those of `crossbeam` yield the CPU four
//! times before they wait, which on a busy node means as many switches to a job and back.

use parking_lot::Mutex;
use std::sync::mpsc::{channel, Sender};
use std::sync::Arc;
use std::thread::{self, Builder, ThreadId};
use std::time::Duration;

/// The system may be short of threads for a moment.
const TRIES_MAX: u32 = 50;
const PAUSE: Duration = Duration::from_millis(20);
/// How long an idle thread waits for more work.
const KEPT: Duration = Duration::from_secs(3);

type Work = Box<dyn FnOnce() + Send>;

/// The idle threads, with the most recently used one last. Whoever removes another thread from
/// this list must send it work.
static IDLE: Mutex<Vec<(ThreadId, Sender<Work>)>> = Mutex::new(Vec::new());

#[cfg(test)]
thread_local! {
    /// Whether this thread runs its tasks itself, so that a simulation can be repeated.
    pub(crate) static IS_INLINE: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Runs `work` on another thread. Returns false, without running it, if no thread can be created.
pub(crate) fn spawn(work: impl FnOnce() + Send + 'static) -> bool {
    #[cfg(test)]
    if IS_INLINE.get() {
        work();
        return true;
    }
    let work = Arc::new(Mutex::new(Some(work)));
    for _ in 0..TRIES_MAX {
        let work = work.clone();
        let once: Work = Box::new(move || {
            let work = work.lock().take();
            if let Some(work) = work {
                work();
            }
        });
        let idle = IDLE.lock().pop();
        if let Some((_, thread)) = idle {
            return thread.send(once).is_ok();
        }
        match Builder::new().spawn(move || serve(once)) {
            Ok(_) => return true,
            Err(error) => log::warn!("cannot create a thread: {error}; retrying"),
        }
        thread::sleep(PAUSE);
    }
    log::error!("cannot create a thread; a background task was dropped");
    false
}

fn serve(first: Work) {
    let (own, (sender, inbox)) = (thread::current().id(), channel());
    let has_retired = || IDLE.lock().extract_if(.., |(id, _)| *id == own).next().is_some();
    let mut next = Some(first);
    while let Some(work) = next {
        work();
        IDLE.lock().push((own, sender.clone()));
        next = match inbox.recv_timeout(KEPT) {
            Ok(work) => Some(work),
            Err(_) if has_retired() => None,
            Err(_) => inbox.recv().ok(),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crossbeam_channel::bounded;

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
