//! The sessions that one daemon knows.

use super::{Client, Purpose, Session, SessionOutput};
use crate::host::tasks;
use crate::job::stdio::{fd_store, DaemonEnds};
use crate::job::Jobs;
use holon_api::frame::Connection;
use holon_api::request::Reply;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;

/// The sessions of jobs on this home, and the local clients of jobs on other homes.
pub(crate) struct Sessions {
    next: AtomicU64,
    homes: Mutex<HashMap<u64, Arc<Session>>>,
    remotes: Mutex<HashMap<u64, Remote>>,
    /// The terminals of local jobs whose clients have not reconnected since the daemon started.
    left: Mutex<HashMap<u32, OwnedFd>>,
}

/// A local client of a job whose home is another node.
#[derive(Clone)]
pub(crate) struct Remote {
    /// The home's slot.
    pub(crate) home: u32,
    /// The home's ID of the session; 0 until the job has started.
    theirs: u64,
    /// The job, if the client has reattached to it.
    job: Option<u32>,
    /// The client.
    pub(crate) connection: Arc<Connection>,
}

/// The number of session IDs that one run of the daemon can use.
const NUMBERS_MAX: u64 = 1 << 32;

/// Whether a session ID was assigned by the run of a daemon that `life` identifies.
fn is_of_life(life: u64, number: u64) -> bool {
    number.wrapping_sub(life) < NUMBERS_MAX
}

impl Sessions {
    /// Session IDs start at the daemon's life, so that a peer's late message for an earlier
    /// daemon's session matches no current one.
    pub(crate) fn new(life: u64) -> Self {
        Self {
            next: AtomicU64::new(life),
            homes: Mutex::default(),
            remotes: Mutex::default(),
            left: Mutex::default(),
        }
    }

    pub(super) fn number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Registers a client whose job has another home, and returns this node's ID of the session.
    pub(crate) fn add_remote(&self, home: u32, connection: Arc<Connection>) -> u64 {
        let id = self.number();
        self.remotes().insert(id, Remote { home, theirs: 0, job: None, connection });
        id
    }

    /// Records the ID that the home has assigned to the session `id`.
    pub(crate) fn note_theirs(&self, id: u64, theirs: u64) {
        if let Some(remote) = self.remotes().get_mut(&id) {
            remote.theirs = theirs;
        }
    }

    /// Records to which job the client of the session `id` is reattaching.
    pub(crate) fn note_job(&self, id: u64, job: u32) {
        if let Some(remote) = self.remotes().get_mut(&id) {
            remote.job = Some(job);
        }
    }

    /// Looks up a client whose job has another home.
    pub(crate) fn remote(&self, id: u64) -> Option<Remote> {
        self.remotes().get(&id).cloned()
    }

    /// Removes a client whose job has another home.
    pub(crate) fn remove_remote(&self, id: u64) -> Option<Remote> {
        self.remotes().remove(&id)
    }

    /// Sends `reply` to the local clients of a home and drops them, without waiting for them to
    /// read it. If `life` is given, only sessions of the home's earlier daemons are affected.
    pub(crate) fn lose_home(&self, home: u32, life: Option<u64>, reply: &Reply) {
        self.lose_home_with(home, life, |_| reply.clone());
    }

    /// Like [`Self::lose_home`], with a reply that depends on the client's job, if that is known.
    pub(crate) fn lose_home_with(
        &self,
        home: u32,
        life: Option<u64>,
        reply: impl Fn(Option<u32>) -> Reply,
    ) {
        let is_kept = |theirs| life.is_some_and(|life| theirs == 0 || is_of_life(life, theirs));
        let is_lost = |remote: &Remote| remote.home == home && !is_kept(remote.theirs);
        let lost: Vec<Remote> = {
            let mut remotes = self.remotes();
            let ids: Vec<u64> =
                remotes.iter().filter(|(_, r)| is_lost(r)).map(|(id, _)| *id).collect();
            ids.iter().filter_map(|id| remotes.remove(id)).collect()
        };
        for client in lost {
            let reply = reply(client.job);
            tasks::spawn(move || drop(client.connection.send(&reply)));
        }
    }

    /// The number of local clients whose jobs have another home.
    pub(crate) fn count_remotes(&self) -> usize {
        self.remotes().len()
    }

    /// Looks up a session of this home.
    pub(crate) fn get(&self, id: u64) -> Option<Arc<Session>> {
        self.homes().get(&id).cloned()
    }

    /// The session of the first command of a job of this home.
    pub(crate) fn of_job(&self, job: u32) -> Option<Arc<Session>> {
        self.homes().values().find(|session| session.job == job && !session.is_exec()).cloned()
    }

    /// Removes a session of this home.
    pub(crate) fn remove(&self, id: u64) -> Option<Arc<Session>> {
        let session = self.homes().remove(&id)?;
        if session.terminal.is_some() && !session.is_exec() {
            fd_store::forget(session.job);
        }
        Some(session)
    }

    /// Removes the session of a command that could not be started, and ends its threads.
    pub(crate) fn discard(&self, id: u64) {
        if let Some(session) = self.remove(id) {
            session.stop_threads();
        }
    }

    /// Keeps a terminal whose client may reconnect.
    pub(crate) fn leave(&self, job: u32, terminal: OwnedFd) {
        self.left().insert(job, terminal);
    }

    /// Takes a terminal whose client has not reconnected.
    pub(crate) fn take_left(&self, job: u32) -> Option<OwnedFd> {
        self.left().remove(&job)
    }

    /// Takes the terminal of a local job for a client that has reconnected, and ends the old
    /// session.
    pub(crate) fn take_terminal(
        &self,
        jobs: &Arc<Jobs>,
        job: u32,
    ) -> Option<std::io::Result<DaemonEnds>> {
        if let Some(left) = self.take_left(job) {
            return Some(DaemonEnds::of_terminal(left));
        }
        let session = self.of_job(job)?;
        let terminal = session.terminal.as_ref()?.try_clone().map(OwnedFd::from);
        let unsent = {
            let mut unsent = session.unsent();
            session.is_cut.store(true, Ordering::Release);
            std::mem::take(&mut *unsent)
        };
        session.stop_threads();
        if matches!(session.purpose, Purpose::Detached(_)) {
            let (jobs, session) = (jobs.clone(), session.clone());
            tasks::spawn(move || {
                session.emit(&jobs, &SessionOutput::Replaced, &[]);
            });
        }
        // Leave it in systemd's store, because the daemon may exit before the next session starts.
        self.homes().remove(&session.id);
        Some(terminal.and_then(DaemonEnds::of_terminal).map(|ours| DaemonEnds { unsent, ..ours }))
    }

    /// The sessions whose clients are on a peer. If `life` is given, only those that the peer's
    /// earlier daemons have started.
    pub(crate) fn of_peer(&self, slot: u32, life: Option<u64>) -> Vec<u64> {
        let is_back = |number| life.is_some_and(|life| is_of_life(life, number));
        let is_its = |session: &&Arc<Session>| match session.client {
            Client::Peer(of, number) => of == slot && !is_back(number),
            Client::Local(_) | Client::Nobody => false,
        };
        self.homes().values().filter(is_its).map(|session| session.id).collect()
    }

    pub(super) fn left(&self) -> MutexGuard<'_, HashMap<u32, OwnedFd>> {
        self.left.lock()
    }

    pub(super) fn homes(&self) -> MutexGuard<'_, HashMap<u64, Arc<Session>>> {
        self.homes.lock()
    }

    fn remotes(&self) -> MutexGuard<'_, HashMap<u64, Remote>> {
        self.remotes.lock()
    }
}
