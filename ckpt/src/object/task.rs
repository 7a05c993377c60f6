//! Attributes of the task.

use crate::bytes::Bytes;
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::{COMM_LEN_MAX, RLIMITS, TIME_NS_MAX};

/// A resource limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Rlimit {
    /// What applies.
    pub soft: u64,
    /// Up to where it may be raised.
    pub hard: u64,
}

/// Processor time that a process has used, in all its bodies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Times {
    /// In user mode.
    pub user_ns: u64,
    /// In the kernel.
    pub system_ns: u64,
    /// In user mode, by children that it has waited for.
    pub children_user_ns: u64,
    /// In the kernel, by such children.
    pub children_system_ns: u64,
}

/// Whether processor times together are within their bound.
pub(crate) fn check_times(all: impl IntoIterator<Item = u64>) -> Result<(), Field> {
    let sum = all.into_iter().fold(0, u64::saturating_add);
    (sum <= TIME_NS_MAX).then_some(()).ok_or(Field::Time)
}

impl Times {
    pub(crate) fn check(&self) -> Result<(), Field> {
        let all = [self.user_ns, self.system_ns, self.children_user_ns, self.children_system_ns];
        all.into_iter().try_for_each(|ns| check_times([ns]))
    }

    pub(crate) fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u64(self.user_ns)?;
        out.u64(self.system_ns)?;
        out.u64(self.children_user_ns)?;
        out.u64(self.children_system_ns)
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            user_ns: reader.u64()?,
            system_ns: reader.u64()?,
            children_user_ns: reader.u64()?,
            children_system_ns: reader.u64()?,
        })
    }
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
    /// Processor time.
    pub times: Times,
}

impl Record for Task {
    const KIND: Kind = Kind::Task;
    const VERSION: u16 = 2;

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
