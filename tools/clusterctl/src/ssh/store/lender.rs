//! Reaches the space of a lender, which accepts no connections.
//!
//! The lender's `clusterctl serve` listens on a Unix socket in the account's home. It announces
//! each caller on the stream of the offer. The lender then opens another stream, which is joined
//! to that caller.

use super::failure::{Failure, Result};
use super::paths;
use super::space::Space;
use super::wire::{self, LenderRow, PATIENCE};
use crate::args::key::Grant;
use crate::args::store::Place;
use crate::ssh::tunnel::{Service, Session};
use crate::{output, table};
use holon_api::frame::Connection;
use holon_api::ApiError;
use holon_filetree::discard::remove_own;
use nix::errno::Errno;
use nix::poll::{poll, PollFd, PollFlags};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::net::Shutdown;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// How many operations a lender serves at once.
const WORKERS: usize = 4;
const WAITING_MAX: usize = 64;
const HEARTBEAT_MS: u16 = 15_000;
/// TCP would take a quarter of an hour to notice a lender that has lost power.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// The callers that a lender has not answered yet.
pub(super) type Waiting = Mutex<VecDeque<UnixStream>>;

/// The first message on a stream from a lender.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Opening {
    /// The reply is the lender's name: that of its key, or else `host`. An empty message follows
    /// for each caller, and the lender sends empty messages as heartbeats.
    Offer { host: String },
    /// The rest of the stream belongs to the next caller.
    Answer,
}

/// The directory with the sockets of an account's lenders.
pub(super) struct Lenders(File);

impl Lenders {
    pub(super) fn of_user() -> Result<Self> {
        Self::open(&paths::data(paths::LENDERS)?)
    }

    pub(super) fn open(path: &Path) -> Result<Self> {
        File::open(path).map(Self).map_err(Failure::at(path))
    }

    /// The real path may be too long for a socket address.
    fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }

    pub(super) fn connect(&self, name: &str) -> Result<Connection> {
        let socket = UnixStream::connect(self.path().join(paths::checked(name)?));
        socket.map(Connection::new).map_err(|error| match error.kind() {
            ErrorKind::NotFound | ErrorKind::ConnectionRefused => Failure::Absent,
            _ => error.into(),
        })
    }

    /// Includes those that have disconnected, because they may still have copies.
    pub(super) fn list(&self) -> Result<Vec<LenderRow>> {
        let mut rows = Vec::new();
        for entry in fs::read_dir(self.path())? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            rows.push(LenderRow { connected: self.connect(&name).is_ok(), name });
        }
        rows.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(rows)
    }

    /// Serves one stream of a lender. `key` is the name of its ssh key.
    pub(super) fn serve(
        &self,
        lender: &Connection,
        key: Option<&str>,
        waiting: &Waiting,
    ) -> Result<()> {
        match wire::receive::<Opening>(lender)? {
            Opening::Offer { host } => {
                let outcome = self.announce(lender, key.unwrap_or(&host), waiting);
                waiting.lock().clear();
                outcome
            }
            Opening::Answer => {
                let caller = waiting.lock().pop_front().ok_or(Failure::Protocol)?;
                splice(&caller, lender.socket())
            }
        }
    }

    /// Announces callers until the lender closes the stream or falls silent.
    fn announce(&self, lender: &Connection, name: &str, waiting: &Waiting) -> Result<()> {
        let path = self.path().join(paths::checked(name)?);
        let inode = || fs::metadata(&path).map(|it| it.ino()).ok();
        // The previous connection of a lender that has crashed may still be listening.
        let bind = || {
            let _ = remove_own(&path);
            UnixListener::bind(&path).map(|listener| (listener, inode()))
        };
        let ((mut listener, mut own), mut heard) = (bind()?, Instant::now());
        wire::send(lender, name, &[])?;
        while heard.elapsed() < SILENCE_MAX {
            let [has_message, has_caller] = readable([lender.socket().as_fd(), listener.as_fd()])?;
            if has_message {
                wire::receive::<()>(lender)?;
                heard = Instant::now();
                // Another lender has taken the name, and has left since.
                if inode() != own && self.connect(name).is_err() {
                    (listener, own) = bind()?;
                }
            } else if has_caller {
                let (caller, _) = listener.accept()?;
                if waiting.lock().len() < WAITING_MAX {
                    waiting.lock().push_back(caller);
                    wire::send(lender, (), &[])?;
                }
            }
        }
        Err(Failure::Silent)
    }
}

/// Waits for at most the time between two heartbeats.
fn readable(fds: [BorrowedFd<'_>; 2]) -> io::Result<[bool; 2]> {
    let mut fds = fds.map(|fd| PollFd::new(fd, PollFlags::POLLIN));
    match poll(&mut fds, HEARTBEAT_MS) {
        Ok(_) | Err(Errno::EINTR) => Ok(fds.map(|fd| fd.any() != Some(false))),
        Err(errno) => Err(errno.into()),
    }
}

/// Copies in both directions until the space has closed its end.
pub(super) fn splice(user: &UnixStream, space: &UnixStream) -> Result<()> {
    for socket in [user, space] {
        socket.set_read_timeout(None)?;
        socket.set_write_timeout(Some(PATIENCE))?;
    }
    let forward = |mut from: &UnixStream, mut to: &UnixStream, how: Shutdown| {
        let _ = io::copy(&mut from, &mut to);
        let _ = to.shutdown(how);
    };
    thread::scope(|scope| {
        thread::Builder::new().spawn_scoped(scope, || forward(user, space, Shutdown::Write))?;
        forward(space, user, Shutdown::Both);
        let _ = space.shutdown(Shutdown::Both);
        Ok(())
    })
}

/// Serves a stream from a lender. A failure is reported on the stream.
pub(crate) fn serve_offer(connection: &Connection, grant: &Grant) -> Result<(), ApiError> {
    // One process serves one ssh connection, and thus one lender.
    static WAITING: Waiting = Mutex::new(VecDeque::new());
    let name = grant.name.as_deref();
    let outcome = Lenders::of_user().and_then(|it| it.serve(connection, name, &WAITING));
    wire::report(connection, outcome);
    Ok(())
}

/// Offers `quota` bytes of this machine to the account of a session, until that ends.
pub(crate) fn offer(session: &Session, quota: u64) -> Result<(), ApiError> {
    let destination = session.destination();
    let open = || session.stream(Service::Shelf).map_err(Failure::from);
    let run = || -> Result<()> {
        let directory = paths::data("lent")?.join(destination.replace('/', "%"));
        let space = Space::open(directory.clone(), quota)?;
        let free = table::size(space.list()?.free_bytes);
        let host = nix::unistd::gethostname().map_err(io::Error::from)?;
        let (calls, offer) = (open()?, Opening::Offer { host: host.to_string_lossy().into() });
        let place = Place::Lender(paths::checked(&wire::ask::<String>(&calls, offer)?)?);
        output::note(&format!("offering {} as {place}; {free} free", directory.display()));
        answer(&calls, &space, &open);
        Ok(())
    };
    run().map_err(|it| it.explain(format!("cannot offer space to {destination}")))
}

/// Serves each caller that is announced, on a stream from `open`.
pub(super) fn answer(
    calls: &Connection,
    space: &Space,
    open: &(dyn Fn() -> Result<Connection> + Sync),
) {
    let reading = Mutex::new(calls);
    let is_called = || wire::frame::<()>(&reading.lock(), None).is_ok();
    let work = || {
        while is_called() {
            let Ok(caller) = open() else { continue };
            let request = wire::ask(&caller, Opening::Answer);
            wire::report(&caller, request.and_then(|it| space.execute(&caller, it)));
        }
    };
    let (working, idle) = mpsc::channel::<()>();
    thread::scope(|scope| {
        for working in std::iter::repeat_n(working, WORKERS) {
            let _ = thread::Builder::new().spawn_scoped(scope, move || {
                work();
                drop(working);
            });
        }
        let pause = Duration::from_millis(HEARTBEAT_MS.into());
        while idle.recv_timeout(pause) == Err(mpsc::RecvTimeoutError::Timeout) {
            let _ = wire::send(calls, (), &[]);
        }
    });
}
