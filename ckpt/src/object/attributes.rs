//! The scheduling and `prctl` attributes of a thread and its address space.

use super::audit::AuditIds;
use super::creds::flag;
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::SIGNALS;

/// Attributes that every program may set for itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Attributes {
    /// `sched_setscheduler(2)`: one of the ordinary policies.
    pub policy: u32,
    /// `SCHED_RESET_ON_FORK`.
    pub reset_on_fork: bool,
    /// The time slice that was asked for, or 0.
    pub slice_ns: u64,
    /// `ioprio_set(2)`, or 0.
    pub io_priority: u32,
    /// `PR_SET_TIMERSLACK`.
    pub timer_slack_ns: u64,
    /// The value that `PR_SET_TIMERSLACK` restores when given 0.
    pub timer_slack_default_ns: u64,
    /// `PR_SET_PDEATHSIG`, or 0.
    pub parent_death_signal: u32,
    /// `PR_SET_CHILD_SUBREAPER`.
    pub subreaper: bool,
    /// `mm->flags` that are inherited over an exec or set by `prctl`, as kernels of one build have
    /// them. The top 16 bits are the protection keys that the process has allocated.
    pub mm_flags: u64,
    /// It has executed nothing since its fork: its parent may still choose its group.
    pub is_fork: bool,
    /// Whether `ARCH_REQ_XCOMP_PERM` and `ARCH_REQ_XCOMP_GUEST_PERM` have granted the AMX tiles.
    pub may_use_amx: [bool; 2],
    /// `PR_TIMER_CREATE_RESTORE_IDS`.
    pub chooses_timer_ids: bool,
    /// `None` if the source has no audit support, or is of an older release. It is encoded
    /// [separately](super::audit).
    pub audit: Option<AuditIds>,
}

/// `SCHED_OTHER`, `SCHED_BATCH`, `SCHED_IDLE`.
const POLICIES: [u32; 3] = [0, 3, 5];
/// Above the values of the last class, `IOPRIO_CLASS_IDLE`. Disk schedulers look a class up in a
/// table that has no more.
const IO_PRIORITY_END: u32 = 4 << 13;

impl Record for Attributes {
    const KIND: Kind = Kind::Attributes;
    const VERSION: u16 = 3;

    fn check(&self) -> Result<(), Field> {
        let signals = u32::try_from(SIGNALS).unwrap_or(0);
        let is_good = POLICIES.contains(&self.policy)
            && self.io_priority < IO_PRIORITY_END
            && self.parent_death_signal <= signals;
        match is_good {
            true => Ok(()),
            false => Err(Field::Attributes),
        }
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u32(self.policy)?;
        out.u8(u8::from(self.reset_on_fork))?;
        out.u64(self.slice_ns)?;
        out.u32(self.io_priority)?;
        out.u64(self.timer_slack_ns)?;
        out.u64(self.timer_slack_default_ns)?;
        out.u32(self.parent_death_signal)?;
        out.u8(u8::from(self.subreaper))?;
        out.u64(self.mm_flags)?;
        out.u8(u8::from(self.is_fork))?;
        out.raw(&self.may_use_amx.map(u8::from))?;
        out.u8(u8::from(self.chooses_timer_ids))
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            policy: reader.u32()?,
            reset_on_fork: flag(reader)?,
            slice_ns: reader.u64()?,
            io_priority: reader.u32()?,
            timer_slack_ns: reader.u64()?,
            timer_slack_default_ns: reader.u64()?,
            parent_death_signal: reader.u32()?,
            subreaper: flag(reader)?,
            mm_flags: reader.u64()?,
            is_fork: flag(reader)?,
            may_use_amx: [flag(reader)?, flag(reader)?],
            chooses_timer_ids: flag(reader)?,
            audit: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_attributes_are_refused() {
        let idle = Attributes { policy: 5, io_priority: 3 << 13, ..Attributes::default() };
        assert_eq!(idle.check(), Ok(()));
        for bad in [
            Attributes { policy: 1, ..idle },
            Attributes { io_priority: 4 << 13, ..idle },
            Attributes { io_priority: 1 << 16, ..idle },
            Attributes { parent_death_signal: 65, ..idle },
        ] {
            assert_eq!(bad.check(), Err(Field::Attributes), "{bad:?}");
        }
    }
}
