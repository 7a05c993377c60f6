//! Attributes of the task.

use super::usage::Times;
use crate::bytes::Bytes;
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::{COMM_LEN_MAX, RLIMITS};

/// The index of the limit on file size.
pub const RLIMIT_FSIZE: usize = 1;
/// The index of the limit on private writable memory.
pub const RLIMIT_DATA: usize = 2;
/// The index of the limit on the user's threads.
pub const RLIMIT_NPROC: usize = 6;
/// The index of the limit on descriptors.
pub const RLIMIT_NOFILE: usize = 7;
/// The index of the limit on address space.
pub const RLIMIT_AS: usize = 9;
/// The index of the limit on priority.
pub const RLIMIT_NICE: usize = 13;

/// A resource limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Rlimit {
    /// The soft limit.
    pub soft: u64,
    /// The hard limit.
    pub hard: u64,
}

/// Attributes of the task.
#[derive(Debug, PartialEq, Eq)]
pub struct Task {
    /// Its command name, without the terminating zero.
    pub comm: Bytes,
    /// `personality(2)`.
    pub personality: u32,
    /// Its nice value.
    pub nice: i32,
    /// `RLIMIT_*`, by number.
    pub rlimits: [Rlimit; RLIMITS],
    /// `oom_score_adj`.
    pub oom_score_adj: i32,
    /// Start time and resource usage.
    pub times: Times,
}

impl Record for Task {
    const KIND: Kind = Kind::Task;
    const VERSION: u16 = 3;

    fn check(&self) -> Result<(), Field> {
        if self.comm.contains(&0) {
            return Err(Field::Comm);
        }
        if !(-20..=19).contains(&self.nice) {
            return Err(Field::Nice);
        }
        if self.rlimits.iter().any(|limit| limit.soft > limit.hard) {
            return Err(Field::Rlimit);
        }
        self.times.check()?;
        match (-1000..=1000).contains(&self.oom_score_adj) {
            true => Ok(()),
            false => Err(Field::Task),
        }
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.string(&self.comm, COMM_LEN_MAX, Field::Comm)?;
        out.u32(self.personality)?;
        out.i32(self.nice)?;
        for limit in &self.rlimits {
            out.u64(limit.soft)?;
            out.u64(limit.hard)?;
        }
        out.i32(self.oom_score_adj)?;
        self.times.encode(out)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let comm = reader.string(COMM_LEN_MAX, Field::Comm)?;
        let personality = reader.u32()?;
        let nice = reader.i32()?;
        let mut rlimits = [Rlimit::default(); RLIMITS];
        for limit in &mut rlimits {
            *limit = Rlimit { soft: reader.u64()?, hard: reader.u64()? };
        }
        let oom_score_adj = reader.i32()?;
        let times = Times::decode(reader)?;
        Ok(Self { comm, personality, nice, rlimits, oom_score_adj, times })
    }
}
