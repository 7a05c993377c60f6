//! Upcalls to the code that builds on remote files: sockets, holonfs and processes. All of them are
//! registered while the module loads, before any message or system call can reach this subsystem.

use alloc::boxed::Box;

use kapi::{
    fd::file_ref::FileRef,
    fs::client::Caller,
    net::socket::{Call, Outcome},
    Errno, Global, Result,
};
use netproto::{msg::file::Request, JobId, Slot};

use super::{
    client::Client,
    request::{Interest, Step},
};
use crate::net::session::Session;

/// The operations that are specific to sockets. A socket is a remote file, and its messages can
/// carry other remote files, so the calls go in both directions.
pub(super) struct SocketOps {
    /// Forwards a call on a proxy socket to its holder.
    pub(super) call: fn(&Client, Call<'_>) -> Result<Outcome>,
    /// Releases the references in a reply whose caller has stopped waiting.
    pub(super) discard: fn(Session, &[u8]),
    /// Serves a request to create a socket.
    pub(super) create: Handler<Result>,
    /// Decodes a request for an existing socket.
    pub(super) begin: Handler<Result<Box<dyn SocketRequest>>>,
}

/// Takes a request from a node, with its data. Runs on the driver thread and must not block.
type Handler<T> = fn(Slot, Request, &[u8]) -> T;

/// A request for a socket, while it is queued on the holder.
pub(super) trait SocketRequest: Send {
    /// The number of bytes that it has buffered.
    fn len(&self) -> usize;
    /// When its timeout expires.
    fn deadline_ns(&self) -> Option<u64>;
    /// The state of the socket that it waits for.
    fn interest(&self) -> Option<Interest>;
    /// Makes attempts until the request is complete or has to wait.
    fn step(&mut self, socket: &FileRef, is_cancelled: bool) -> Step;
}

/// The calls into the holonfs server.
pub(crate) struct FsHooks {
    /// Runs before each request, reply and event is sent, so that none overtakes a lease recall.
    pub(crate) before_send: fn(),
    /// Limits a remote caller's credentials to those that its job may use on this node. Returns
    /// `None` if the job has none like them, or if this is not its home.
    pub(crate) authorize: fn(JobId, Caller<'_>) -> Option<Caller<'_>>,
}

/// The holder and device number of a terminal that is used through a proxy file.
pub(crate) type TerminalId = (Slot, u32);

/// The calls into the process subsystem, which implements job control for remote terminals.
pub(crate) struct ProcessHooks {
    /// Takes a request that names no file. Returns `None` if it does not know the operation.
    pub(crate) serve: Handler<Option<Result>>,
    /// Checks whether the caller may read from the terminal now.
    pub(crate) terminal_read: fn(TerminalId) -> Result,
    /// Checks whether the caller may write to the terminal now.
    pub(crate) terminal_write: fn(TerminalId) -> Result,
    /// Checks an ioctl, and returns whether it has also executed it.
    pub(crate) terminal_ioctl: fn(TerminalId, u32, u64) -> Result<bool>,
    /// Handles the last close. It may call the function to close the terminal synchronously.
    pub(crate) terminal_release: fn(TerminalId, &dyn Fn()),
}

static FS: Global<FsHooks> = Global::new();
static PROCESS: Global<ProcessHooks> = Global::new();

impl FsHooks {
    pub(crate) fn register(self) -> Result {
        FS.set(self).map(drop)
    }
}

impl ProcessHooks {
    pub(crate) fn register(self) -> Result {
        PROCESS.set(self).map(drop)
    }
}

pub(super) fn fs() -> Result<&'static FsHooks> {
    FS.get().ok_or(Errno::ENODEV)
}

pub(super) fn process() -> Result<&'static ProcessHooks> {
    PROCESS.get().ok_or(Errno::ENODEV)
}
