//! Tells a client when its command has stopped or continued, so that it can do the same.

use super::{Session, SessionOutput};
use crate::host::{sys, tasks, tty};
use crate::job::Jobs;
use holon_api::frame::Connection;
use holon_api::request::Reply;
use nix::sys::socket::{getsockopt, sockopt::PeerPidfd};
use parking_lot::Mutex;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a stop waits for the output that precedes it, such as that which restores the screen.
const OUTPUT_TIME: Duration = Duration::from_secs(1);
/// How long a client is woken, and the pause between the signals.
const WAKE_TIME: Duration = Duration::from_secs(5);
const WAKE_PAUSE: Duration = Duration::from_millis(50);

/// The signal that has stopped a command, or `None` while it runs.
#[derive(Default)]
pub(super) struct Stops {
    /// What the job's init has last reported.
    actual: Mutex<Option<i32>>,
    /// What the client believes, or will once it has read its messages.
    told: Mutex<Option<i32>>,
    /// Orders those messages. One can wait behind output that nobody reads, which must not keep the
    /// client from continuing the command.
    telling: Mutex<()>,
}

impl Session {
    /// Handles a stop of the command by this signal, or its continuation.
    pub(crate) fn note_stop(self: &Arc<Self>, jobs: &Arc<Jobs>, signal: Option<i32>) {
        *self.stops.actual.lock() = signal;
        // The client may be slow to read.
        let (jobs, session) = (jobs.clone(), self.clone());
        tasks::spawn(move || session.tell_stop(&jobs));
    }

    /// Records that the client runs, and is about to continue the command. That may stop again
    /// before the init has seen it run.
    pub(crate) fn note_client_running(&self) {
        *self.stops.actual.lock() = None;
        *self.stops.told.lock() = None;
    }

    /// Continues a stopped client whose command has ended.
    pub(super) fn wake_client(&self, jobs: &Arc<Jobs>) {
        *self.stops.actual.lock() = None;
        self.tell_stop(jobs);
    }

    fn tell_stop(&self, jobs: &Arc<Jobs>) {
        let _turn = self.stops.telling.lock();
        let (told, actual) = {
            let mut told = self.stops.told.lock();
            let actual = *self.stops.actual.lock();
            (std::mem::replace(&mut *told, actual), actual)
        };
        let news = match (told, actual) {
            (None, Some(signal)) => SessionOutput::Stopped { signal },
            (Some(_), None) => SessionOutput::Continued,
            _ => return,
        };
        if actual.is_some() && self.terminal.is_some() {
            let end = Instant::now() + jobs.node.time(OUTPUT_TIME);
            while self.unsent_len() != Some(0) && Instant::now() < end {
                std::thread::sleep(super::handover::OUTPUT_PAUSE);
            }
        }
        self.emit(jobs, &news, &[]);
    }
}

/// Continues a client that was told of a stop, and returns whether it is still connected.
///
/// One signal could arrive before the client has stopped itself. It reads no further reply until it
/// has done that, so the signal is repeated until this one has been read. A queued signal tells the
/// client not to forward it.
pub(super) fn wake(connection: &Connection) -> bool {
    let Ok(client) = getsockopt(connection.socket(), PeerPidfd) else { return false };
    let is_unread = || tty::unsent_len(connection.socket().as_fd()).is_ok_and(|len| len > 0);
    let (end, sent) = (Instant::now() + WAKE_TIME, std::sync::OnceLock::new());
    std::thread::scope(|scope| {
        // The socket of a stopped client may be full.
        scope.spawn(|| sent.set(connection.send(&Reply::Continued).is_ok()));
        while (sent.get().is_none() || is_unread()) && Instant::now() < end {
            let _ = sys::queue_signal_to(client.as_fd(), libc::SIGCONT);
            std::thread::sleep(WAKE_PAUSE);
        }
    });
    sent.get() == Some(&true)
}
