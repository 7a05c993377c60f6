//! The state of frozen threads.

use alloc::vec::Vec;

use super::addresses::Addresses;
use super::attributes::Attributes;
use super::creds::flag;
use super::regs::{Regs, Xstate};
use super::restart::Restart;
use super::signal::{decode_pending, encode_pending, AltStack, Pending};
use super::usage::{self, Usage};
use crate::bytes::Bytes;
use crate::error::{DecodeError, EncodeError, Field};
use crate::id::Pid;
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::{AFFINITY_LEN_MAX, THREADS_MAX};

/// A thread.
#[derive(Debug, PartialEq, Eq)]
pub struct Thread {
    /// Its thread ID.
    pub id: Pid,
    /// Its name, padded with NUL bytes.
    pub name: [u8; 16],
    /// Its nice value.
    pub nice: i32,
    /// `personality(2)`.
    pub personality: u32,
    /// Its other scheduling and `prctl` attributes.
    pub attributes: Attributes,
    /// The CPUs that it is bound to; empty if it may use all.
    pub affinity: Bytes,
    /// All CPU numbers that it may have seen are below this.
    pub cpus_max: u32,
    /// The same for NUMA nodes.
    pub numa_nodes_max: u32,
    /// When it was created, by the boot clock of its job.
    pub started_ns: u64,
    /// Its own resource usage.
    pub usage: Usage,
    /// Registers.
    pub regs: Regs,
    /// Extended CPU state.
    pub xstate: Xstate,
    /// Addresses that the kernel holds for it.
    pub addresses: Addresses,
    /// The call that is to be restarted; deadlines are by the job's clocks.
    pub restart: Restart,
    /// Blocked signals; bit 0 is signal 1.
    pub blocked: u64,
    /// The mask to go back to, if a call such as `sigsuspend` was interrupted.
    pub saved: Option<u64>,
    /// The alternate stack.
    pub alt_stack: AltStack,
    /// Signals that were sent to it alone, oldest first.
    pub pending: Vec<Pending>,
    /// It is inside the vDSO, or in a signal handler that will return there.
    pub is_in_vdso: bool,
}

impl Thread {
    fn check(&self) -> Result<(), Field> {
        if !(-20..=19).contains(&self.nice) {
            return Err(Field::Nice);
        }
        self.attributes.check()?;
        self.regs.check()?;
        self.xstate.check()?;
        self.addresses.check()?;
        self.restart.check()
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u32(self.id.0)?;
        out.raw(&self.name)?;
        out.i32(self.nice)?;
        out.u32(self.personality)?;
        self.attributes.encode(out)?;
        out.string(&self.affinity, AFFINITY_LEN_MAX, Field::Thread)?;
        out.u32(self.cpus_max)?;
        out.u32(self.numa_nodes_max)?;
        out.u64(self.started_ns)?;
        usage::encode(&self.usage, out)?;
        self.regs.encode(out)?;
        self.xstate.encode(out)?;
        self.addresses.encode(out)?;
        self.restart.encode(out)?;
        out.u64(self.blocked)?;
        out.u8(u8::from(self.saved.is_some()))?;
        self.saved.iter().try_for_each(|mask| out.u64(*mask))?;
        out.u64(self.alt_stack.address)?;
        out.u64(self.alt_stack.len)?;
        out.u32(self.alt_stack.flags)?;
        encode_pending(&self.pending, out)?;
        out.u8(u8::from(self.is_in_vdso))
    }

    #[inline(never)]
    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            id: Pid(reader.u32()?),
            name: reader.array()?,
            nice: reader.i32()?,
            personality: reader.u32()?,
            attributes: Attributes::decode(reader)?,
            affinity: reader.string(AFFINITY_LEN_MAX, Field::Thread)?,
            cpus_max: reader.u32()?,
            numa_nodes_max: reader.u32()?,
            started_ns: reader.u64()?,
            usage: usage::decode(reader)?,
            regs: Regs::decode(reader)?,
            xstate: Xstate::decode(reader)?,
            addresses: Addresses::decode(reader)?,
            restart: Restart::decode(reader)?,
            blocked: reader.u64()?,
            saved: flag(reader)?.then(|| reader.u64()).transpose()?,
            alt_stack: AltStack {
                address: reader.u64()?,
                len: reader.u64()?,
                flags: reader.u32()?,
            },
            pending: decode_pending(reader)?,
            is_in_vdso: flag(reader)?,
        })
    }
}

/// All threads of a process, in ascending order of their numbers.
#[derive(Debug, PartialEq, Eq, Default)]
pub struct Threads(pub Vec<Thread>);

impl Threads {
    /// One of them, and its place in the list.
    pub fn find(&self, id: Pid) -> Option<(usize, &Thread)> {
        let index = self.0.binary_search_by_key(&id, |thread| thread.id).ok()?;
        Some((index, self.0.get(index)?))
    }
}

impl Record for Threads {
    const KIND: Kind = Kind::Threads;
    const VERSION: u16 = 3;

    fn check(&self) -> Result<(), Field> {
        if !self.0.is_sorted_by(|one, next| one.id < next.id) {
            return Err(Field::Thread);
        }
        usage::check_sums(self.0.iter().map(|thread| &thread.usage))?;
        self.0.iter().try_for_each(Thread::check)
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.list(&self.0, THREADS_MAX, Field::Thread, Thread::encode)
    }

    #[inline(never)]
    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.list(THREADS_MAX, Xstate::LEN_MIN, Field::Thread, Thread::decode).map(Self)
    }
}
