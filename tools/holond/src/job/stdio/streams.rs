//! Keeps the standard streams of jobs with `--restart exec`, for their next run.
//!
//! These descriptors come from users, and closing one can block for as long as its owner likes (a
//! FUSE file, a socket with `SO_LINGER`). Each close therefore runs on a thread of its own, and a
//! user with too many unfinished closes cannot hand in more descriptors.

use crate::host::tasks;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};

/// The number of unfinished closes at which a user's further streams are refused.
const CLOSING_MAX: usize = 64;

/// A command's stdin, stdout and stderr, and its further descriptors.
type Streams = Arc<Vec<OwnedFd>>;

/// The streams of this home's restartable jobs.
#[derive(Default)]
pub(crate) struct Restartables {
    /// The owner's UID and the streams, by job.
    kept: Mutex<HashMap<u32, (u32, Streams)>>,
    /// By UID. Each unfinished close holds one reference to its user's entry.
    closing: Mutex<HashMap<u32, Weak<()>>>,
}

impl Restartables {
    /// Whether this user may hand in more streams. Callers check this before [`Self::keep`].
    pub(crate) fn admits(&self, uid: u32) -> bool {
        self.closing.lock().get(&uid).map_or(0, Weak::strong_count) < CLOSING_MAX
    }

    /// Replaces a job's streams. The result is alive for as long as they are kept.
    pub(crate) fn keep(&self, job: u32, uid: u32, streams: Vec<OwnedFd>) -> Weak<Vec<OwnedFd>> {
        let streams = Arc::new(streams);
        let kept = Arc::downgrade(&streams);
        let before = self.kept.lock().insert(job, (uid, streams));
        self.close(before);
        kept
    }

    /// Closes a job's streams.
    pub(crate) fn drop_job(&self, job: u32) {
        let kept = self.kept.lock().remove(&job);
        self.close(kept);
    }

    pub(crate) fn streams(&self, job: u32) -> Option<Streams> {
        self.kept.lock().get(&job).map(|(_, streams)| streams.clone())
    }

    fn close(&self, kept: Option<(u32, Streams)>) {
        let Some((uid, streams)) = kept else { return };
        let reference = {
            let mut closing = self.closing.lock();
            closing.retain(|_, entry| entry.strong_count() > 0);
            let reference = closing.get(&uid).and_then(Weak::upgrade).unwrap_or_default();
            closing.insert(uid, Arc::downgrade(&reference));
            reference
        };
        tasks::spawn(move || {
            drop(streams);
            drop(reference);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::socket::{setsockopt, sockopt};
    use std::fs::File;
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};

    /// A socket whose close blocks until the second socket is closed.
    fn lingering(listener: &TcpListener) -> (OwnedFd, TcpStream) {
        let mut socket = TcpStream::connect(listener.local_addr().expect("bound")).expect("open");
        let (peer, _) = listener.accept().expect("accepted");
        setsockopt(&socket, sockopt::SndBuf, &4096).expect("set");
        setsockopt(&socket, sockopt::Linger, &libc::linger { l_onoff: 1, l_linger: 600 })
            .expect("set");
        socket.set_nonblocking(true).expect("set");
        while socket.write(&[0; 1 << 16]).is_ok() {}
        (socket.into(), peer)
    }

    /// Only the last close of a socket blocks, and another test may fork while one is open. Such a
    /// round has fewer blocked closes than the limit, so it is repeated.
    #[test]
    fn blocked_closes_of_one_user_are_bounded() {
        assert!((0..5).any(|_| is_refused_at_the_limit()));
    }

    fn is_refused_at_the_limit() -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").expect("bound");
        setsockopt(&listener, sockopt::RcvBuf, &1).expect("set");
        let null = || File::open("/dev/null").expect("open").into();
        let (all, mut peers) = (Restartables::default(), Vec::new());
        for _ in 0..CLOSING_MAX {
            assert!(all.admits(1000));
            let (socket, peer) = lingering(&listener);
            peers.push(peer);
            all.keep(7, 1000, vec![socket, null(), null()]);
            all.drop_job(7);
        }
        let is_refused = !all.admits(1000);
        assert!(all.admits(1001));
        drop(peers);
        while !all.admits(1000) {
            std::thread::yield_now();
        }
        is_refused
    }
}
