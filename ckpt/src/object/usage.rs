//! Start time, CPU time and the other resource usage of threads and processes.

pub use netproto::msg::surrogate::Usage;

use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Reader, Writer};
use crate::limits::TIME_NS_MAX;

/// What a process has used on all nodes so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Times {
    /// The usage of all its threads, including those that have exited.
    pub own: Usage,
    /// The usage of the children that it has waited for.
    pub children: Usage,
    /// When it was created, by the boot clock of its job.
    pub started_ns: u64,
    /// `VmHWM`.
    pub peak_resident_pages: u64,
    /// `VmPeak`.
    pub peak_mapped_pages: u64,
}

/// Checks that the CPU times of these, added up, are within their bound.
pub(crate) fn check_sums<'a>(all: impl Iterator<Item = &'a Usage>) -> Result<(), Field> {
    let (user, system) = all.fold((0, 0), |(user, system), it| {
        (it.user_ns.saturating_add(user), it.system_ns.saturating_add(system))
    });
    (user.max(system) <= TIME_NS_MAX).then_some(()).ok_or(Field::Time)
}

pub(super) fn encode(usage: &Usage, out: &mut Writer) -> Result<(), EncodeError> {
    out.u64(usage.user_ns)?;
    out.u64(usage.system_ns)?;
    usage.counters.iter().try_for_each(|counter| out.u64(*counter))
}

pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Usage, DecodeError> {
    let mut usage = Usage { user_ns: reader.u64()?, system_ns: reader.u64()?, ..Usage::default() };
    for counter in &mut usage.counters {
        *counter = reader.u64()?;
    }
    Ok(usage)
}

impl Times {
    pub(crate) fn check(&self) -> Result<(), Field> {
        [&self.own, &self.children].into_iter().try_for_each(|it| check_sums([it].into_iter()))
    }

    pub(crate) fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        encode(&self.own, out)?;
        encode(&self.children, out)?;
        out.u64(self.started_ns)?;
        out.u64(self.peak_resident_pages)?;
        out.u64(self.peak_mapped_pages)
    }

    #[inline(never)]
    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            own: decode(reader)?,
            children: decode(reader)?,
            started_ns: reader.u64()?,
            peak_resident_pages: reader.u64()?,
            peak_mapped_pages: reader.u64()?,
        })
    }
}
