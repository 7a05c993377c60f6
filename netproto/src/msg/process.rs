//! Requests about a process on another node.
//!
//! They are requests for file 0, and name the process as [`Op::PARENT`] does.

use zerocopy::little_endian::{I32, U32};
use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::file::{Op, Sender};
use crate::id::GlobalPid;

impl Op {
    /// Sends the signal `arg1`, with the results of `kill`. The data is a [`SignalRequest`].
    /// `EBUSY` means that the process is just arriving or leaving.
    pub const SIGNAL: Self = Self(64);
    /// The data of the reply are the [`Ids`] of a process or surrogate.
    pub const IDS: Self = Self(65);
    /// Has a surrogate start a process group, or a session if `arg1` is 1.
    pub const LEAD: Self = Self(66);
    /// Sets the parent-death signal of a surrogate to `arg1`.
    pub const DEATH_SIGNAL: Self = Self(67);
    /// The data of the reply are the [`StatFields`] of a process or surrogate.
    pub const RELATIVES: Self = Self(68);
    /// Sends the trees that have a thread, or members of a group, to their home. The data is a
    /// [`Recall`]. `EBUSY` means that they are on their way, `EREMOTE` that they cannot move, and
    /// `ESRCH` that none is left.
    pub const RECALL: Self = Self(69);
}

/// Fields 4 to 8 of `/proc/PID/stat`: the parent, group, session, terminal and foreground group.
pub type StatFields = [I32; 5];

/// The process group and the session of a process, as its job knows them.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct Ids {
    /// Its process group.
    pub group: U32,
    /// Its session.
    pub session: U32,
}

/// What the PID of a signal stands for.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned,
)]
#[repr(transparent)]
pub struct Scope(u8);

impl Scope {
    /// A process.
    pub const PROCESS: Self = Self(0);
    /// A thread.
    pub const THREAD: Self = Self(1);
    /// A process group.
    pub const GROUP: Self = Self(2);
    /// The other members of a surrogate's group.
    pub const REST_OF_GROUP: Self = Self(3);
    /// The members of a process group that no surrogate passes its signals to. The signal 0 fails
    /// with `EBUSY` while one is moving, and with `EXDEV` if the surrogate that is left out gets
    /// its signals from another.
    pub const MEMBERS: Self = Self(4);
}

/// Why a home wants processes back.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct Recall {
    /// The number of the system call that is waiting for them.
    pub call: U32,
    /// [`Scope::THREAD`] or [`Scope::GROUP`].
    pub scope: Scope,
}

/// A signal that a process sends.
#[derive(Debug, Clone, Copy, FromBytes, IntoBytes, Immutable, KnownLayout, Unaligned)]
#[repr(C)]
pub struct SignalRequest {
    /// The start of its `siginfo_t`.
    pub info: [u8; 48],
    /// Who sends it.
    pub sender: Sender,
    /// The sender's session, within which `SIGCONT` needs no permission.
    pub session: U32,
    /// Unless it is 0, the process that the thread must be in, the group that is meant instead of
    /// the surrogate's, or the surrogate that is left out of [`Scope::MEMBERS`].
    pub within: U32,
    /// Who receives it.
    pub scope: Scope,
}

#[derive(Clone, Copy, FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
pub(super) struct ProcessWire {
    job: U32,
    pid: U32,
}

impl From<GlobalPid> for ProcessWire {
    fn from(process: GlobalPid) -> Self {
        Self { job: U32::new(process.job.0), pid: U32::new(process.pid.0) }
    }
}

impl From<ProcessWire> for GlobalPid {
    fn from(wire: ProcessWire) -> Self {
        Self::new(wire.job.get(), wire.pid.get())
    }
}
