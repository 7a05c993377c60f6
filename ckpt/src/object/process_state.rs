//! Process state, other than mappings, that is restored before the freeze.

use alloc::vec::Vec;

use super::creds::flag;
use super::seccomp::{Filter, FILTERS_MAX};
use super::usage::{self, Usage};
use crate::bytes::Bytes;
use crate::error::{DecodeError, EncodeError, Field};
use crate::id::Pid;
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::{MEMBERS_MAX, SHARED_LEN_MAX, THREADS_MAX, VMAS_MAX};

/// A child that has ended and was not waited for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Zombie {
    /// Its PID.
    pub pid: Pid,
    /// Its name, padded with NUL bytes.
    pub name: [u8; 16],
    /// Whether it leads a process group.
    pub leads_group: bool,
    /// The process group that its parent has to put it into, or 0. Since cluster version 11.
    pub joins: Pid,
    /// Its wait status.
    pub status: u16,
    /// When it was created, by the boot clock of its job.
    pub started_ns: u64,
    /// Its resource usage, including that of its children.
    pub usage: Usage,
}

/// What a Landlock sandbox without rules denies; nothing, if there is none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Sandbox {
    /// `LANDLOCK_ACCESS_FS_*`.
    pub files: u64,
    /// `LANDLOCK_ACCESS_NET_*`.
    pub network: u64,
    /// `LANDLOCK_SCOPE_*`.
    pub scopes: u64,
}

/// Process state, other than mappings, that is restored before the freeze.
#[derive(Debug, PartialEq, Eq, Default)]
pub struct ProcessState {
    /// The IDs of all threads but the main one, ascending. The freeze image has the final list.
    pub threads: Vec<Pid>,
    /// `MEMBARRIER_CMD_REGISTER_*`.
    pub barriers: u32,
    /// Its Landlock sandbox.
    pub sandbox: Sandbox,
    /// Its seccomp filters, oldest first.
    pub filters: Vec<Filter>,
    /// Its children that have ended.
    pub zombies: Vec<Zombie>,
    /// In the root's manifest, a first copy of the tree's shared memory.
    pub segments: Vec<Bytes>,
}

impl Record for ProcessState {
    const KIND: Kind = Kind::ProcessState;
    const VERSION: u16 = 3;

    fn check(&self) -> Result<(), Field> {
        if !self.threads.is_sorted_by(|one, next| one < next) {
            return Err(Field::Thread);
        }
        usage::check_sums(self.zombies.iter().map(|zombie| &zombie.usage))?;
        match self.segments.iter().map(|segment| segment.len()).sum::<usize>() <= SHARED_LEN_MAX {
            true => Ok(()),
            false => Err(Field::Content),
        }
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.list(&self.threads, THREADS_MAX, Field::Thread, |id, out| out.u32(id.0))?;
        out.u32(self.barriers)?;
        let Sandbox { files, network, scopes } = self.sandbox;
        [files, network, scopes].into_iter().try_for_each(|denied| out.u64(denied))?;
        out.list(&self.filters, FILTERS_MAX, Field::Content, Filter::encode)?;
        out.list(&self.zombies, MEMBERS_MAX, Field::Tree, |zombie, out| {
            out.u32(zombie.pid.0)?;
            out.raw(&zombie.name)?;
            out.u8(u8::from(zombie.leads_group))?;
            out.u16(zombie.status)?;
            out.u64(zombie.started_ns)?;
            usage::encode(&zombie.usage, out)
        })?;
        out.list(&self.segments, VMAS_MAX, Field::Content, |bytes, out| {
            out.string(bytes, SHARED_LEN_MAX, Field::Content)
        })?;
        // The version stays, so that an older reader refuses these bytes instead of skipping them.
        if self.zombies.iter().any(|zombie| zombie.joins != Pid(0)) {
            self.zombies.iter().try_for_each(|zombie| out.u32(zombie.joins.0))?;
        }
        Ok(())
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut state = Self {
            threads: reader.list(THREADS_MAX, 4, Field::Thread, |reader| reader.u32().map(Pid))?,
            barriers: reader.u32()?,
            sandbox: Sandbox {
                files: reader.u64()?,
                network: reader.u64()?,
                scopes: reader.u64()?,
            },
            filters: reader.list(FILTERS_MAX, 5, Field::Content, Filter::decode)?,
            zombies: reader.list(MEMBERS_MAX, 159, Field::Tree, |reader| {
                Ok(Zombie {
                    pid: Pid(reader.u32()?),
                    name: reader.array()?,
                    leads_group: flag(reader)?,
                    joins: Pid(0),
                    status: reader.u16()?,
                    started_ns: reader.u64()?,
                    usage: usage::decode(reader)?,
                })
            })?,
            segments: reader.list(VMAS_MAX, 4, Field::Content, |reader| {
                reader.string(SHARED_LEN_MAX, Field::Content)
            })?,
        };
        if reader.remaining() != 0 {
            for zombie in &mut state.zombies {
                zombie.joins = Pid(reader.u32()?);
            }
        }
        Ok(state)
    }
}
