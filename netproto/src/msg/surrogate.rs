//! The messages between a body and its surrogate on the origin.
//!
//! Each identifies the process and its epoch. The receiver ignores messages from another epoch.

use bitflags::bitflags;
use zerocopy::little_endian::{I32, U16, U32, U64};
use zerocopy::{transmute, FromBytes, Immutable, IntoBytes, KnownLayout, Unaligned};

use super::{check_zero, exact, Kind, ProcessWire};
use crate::error::DecodeError;
use crate::id::{Epoch, GlobalPid};

/// Highest signal number of Linux.
pub const SIGNAL_MAX: i32 = 64;

fn check_signal(number: i32) -> Result<i32, DecodeError> {
    if (1..=SIGNAL_MAX).contains(&number) {
        Ok(number)
    } else {
        Err(DecodeError::value("signo"))
    }
}

bitflags! {
    /// How a signal is to be delivered.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct SignalFlags: u32 {
        /// For the process as a whole, not for one thread.
        const PROCESS = 1;
        /// `value` holds the signal's `sigqueue` value.
        const VALUE = 2;
        /// For its whole process group.
        const GROUP = 4;
        /// The surrogate does not lead its process group, so the process may have left that group.
        const NOT_LEADER = 8;
    }
}

/// A forwarded signal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Signal {
    /// The process.
    pub process: GlobalPid,
    /// Its epoch.
    pub epoch: Epoch,
    /// The signal, `1..=64`.
    pub signo: i32,
    /// Its `si_code`.
    pub code: i32,
    /// The sender's PID as the recipient sees it, or 0 for the kernel.
    pub sender_pid: u32,
    /// The sender's UID.
    pub sender_uid: u32,
    /// How to deliver it.
    pub flags: SignalFlags,
    /// The recipient, if it is a descendant or thread that moved with the process, or else 0. With
    /// [`SignalFlags::GROUP`], the process group of the tree that a terminal has signalled.
    pub member: u32,
    /// The value of a queued signal.
    pub value: u64,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct SignalWire {
    process: ProcessWire,
    epoch: U64,
    signo: I32,
    code: I32,
    sender_pid: U32,
    sender_uid: U32,
    flags: U32,
    member: U32,
    value: U64,
}

impl Signal {
    /// The message kind.
    pub const KIND: Kind = Kind::SURROGATE_SIGNAL;
    /// The encoded length.
    pub const LEN: usize = 48;

    /// Encodes the payload.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        transmute!(SignalWire {
            process: self.process.into(),
            epoch: U64::new(self.epoch.0),
            signo: I32::new(self.signo),
            code: I32::new(self.code),
            sender_pid: U32::new(self.sender_pid),
            sender_uid: U32::new(self.sender_uid),
            flags: U32::new(self.flags.bits()),
            member: U32::new(self.member),
            value: U64::new(self.value),
        })
    }

    /// Decodes and validates the payload.
    ///
    /// # Errors
    /// The length or a field is invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let wire: &SignalWire = exact(bytes)?;
        let flags = SignalFlags::from_bits(wire.flags.get()).ok_or(DecodeError::value("flags"))?;
        Ok(Self {
            process: wire.process.into(),
            epoch: Epoch(wire.epoch.get()),
            signo: check_signal(wire.signo.get())?,
            code: wire.code.get(),
            sender_pid: wire.sender_pid.get(),
            sender_uid: wire.sender_uid.get(),
            flags,
            member: wire.member.get(),
            value: wire.value.get(),
        })
    }
}

/// The number of counters in a [`Usage`].
pub const COUNTERS: usize = 14;

/// Resource usage, as `getrusage` and `/proc/PID/io` report it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// CPU time in user mode.
    pub user_ns: u64,
    /// CPU time in the kernel.
    pub system_ns: u64,
    /// Peak memory, page faults, context switches and I/O, in the order that the module defines.
    pub counters: [u64; COUNTERS],
}

/// The body has exited. Body to surrogate; repeated until [`ExitedAck`] or until the peer is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Exited {
    /// The process.
    pub process: GlobalPid,
    /// Its epoch.
    pub epoch: Epoch,
    /// The wait status.
    pub status: u32,
    /// The usage of the process on all nodes, and of the children that it has waited for.
    pub usage: Usage,
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct ExitedWire {
    process: ProcessWire,
    epoch: U64,
    utime_ns: U64,
    stime_ns: U64,
    status: U32,
    zero: [u8; 4],
    counters: [U64; COUNTERS],
}

impl Exited {
    /// The message kind.
    pub const KIND: Kind = Kind::SURROGATE_EXITED;
    /// The encoded length.
    pub const LEN: usize = 40 + 8 * COUNTERS;

    /// Encodes the payload.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        transmute!(ExitedWire {
            process: self.process.into(),
            epoch: U64::new(self.epoch.0),
            utime_ns: U64::new(self.usage.user_ns),
            stime_ns: U64::new(self.usage.system_ns),
            counters: self.usage.counters.map(U64::new),
            status: U32::new(self.status),
            zero: [0; 4],
        })
    }

    /// Decodes and validates the payload.
    ///
    /// # Errors
    /// Wrong length or padding, or a status that no process can end with.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let wire: &ExitedWire = exact(bytes)?;
        check_zero(&wire.zero)?;
        let status = wire.status.get();
        // An exit code in the second byte, or else a signal in the first, perhaps with the core
        // bit.
        let is_exit = status & 0xff == 0 && status <= 0xff00;
        let is_death = (1..0x7f).contains(&(status & 0x7f)) && status <= 0xff;
        if !is_exit && !is_death {
            return Err(DecodeError::value("status"));
        }
        Ok(Self {
            process: wire.process.into(),
            epoch: Epoch(wire.epoch.get()),
            status,
            usage: Usage {
                user_ns: wire.utime_ns.get(),
                system_ns: wire.stime_ns.get(),
                counters: wire.counters.map(U64::get),
            },
        })
    }
}

#[derive(FromBytes, IntoBytes, KnownLayout, Immutable, Unaligned)]
#[repr(C)]
struct StateWire {
    process: ProcessWire,
    epoch: U64,
    value: U16,
    zero: [u8; 6],
}

const STATE_LEN: usize = 24;

fn encode_state(process: GlobalPid, epoch: Epoch, value: u16) -> [u8; STATE_LEN] {
    transmute!(StateWire {
        process: process.into(),
        epoch: U64::new(epoch.0),
        value: U16::new(value),
        zero: [0; 6],
    })
}

fn decode_state(bytes: &[u8]) -> Result<(GlobalPid, Epoch, u16), DecodeError> {
    let wire: &StateWire = exact(bytes)?;
    check_zero(&wire.zero)?;
    let process = wire.process.into();
    Ok((process, Epoch(wire.epoch.get()), wire.value.get()))
}

/// The body was stopped by a signal. Body to surrogate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stopped {
    /// The process.
    pub process: GlobalPid,
    /// Its epoch.
    pub epoch: Epoch,
    /// The signal, `1..=64`.
    pub signo: u16,
}

impl Stopped {
    /// The message kind.
    pub const KIND: Kind = Kind::SURROGATE_STOPPED;
    /// The encoded length.
    pub const LEN: usize = STATE_LEN;

    /// Encodes the payload.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::LEN] {
        encode_state(self.process, self.epoch, self.signo)
    }

    /// Decodes and validates the payload.
    ///
    /// # Errors
    /// Wrong length, padding or signal.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (process, epoch, signo) = decode_state(bytes)?;
        check_signal(i32::from(signo))?;
        Ok(Self { process, epoch, signo })
    }
}

/// The payload of [`Continued`] and [`ExitedAck`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Notification<const KIND: u16> {
    /// The process.
    pub process: GlobalPid,
    /// Its epoch.
    pub epoch: Epoch,
}

/// The body has continued after a stop. Body to surrogate.
pub type Continued = Notification<{ Kind::SURROGATE_CONTINUED.0 }>;

/// Acknowledges [`Exited`], so the body's node may forget the process. Surrogate to body.
pub type ExitedAck = Notification<{ Kind::SURROGATE_EXITED_ACK.0 }>;

impl<const KIND: u16> Notification<KIND> {
    /// The message kind.
    pub const KIND: Kind = Kind(KIND);
    /// The encoded length.
    pub const LEN: usize = STATE_LEN;

    /// Encodes the payload.
    #[must_use]
    pub fn encode(&self) -> [u8; STATE_LEN] {
        encode_state(self.process, self.epoch, 0)
    }

    /// Decodes and validates the payload.
    ///
    /// # Errors
    /// Wrong length or padding.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        match decode_state(bytes)? {
            (process, epoch, 0) => Ok(Self { process, epoch }),
            _ => Err(DecodeError::value("padding")),
        }
    }
}
