//! io_uring(7) instances without requests in flight.

use super::Description;
use crate::bytes::Bytes;
use crate::calls::{Program, Word::Is};
use crate::error::{DecodeError, EncodeError, Field};
use crate::freeze::Clocks;
use crate::image::{Reader, Writer};
use crate::limits::SHARED_LEN_MAX;

/// The setup flags that an image may have. `IORING_SETUP_CQSIZE`, `CLAMP`, `SUBMIT_ALL`,
/// `COOP_TASKRUN`, `TASKRUN_FLAG`, `SQE128`, `CQE32` and `NO_SQARRAY`.
pub const SETUP_FLAGS: u32 = 0x1_0f98;
const CQSIZE: u32 = 8;

/// An io_uring instance.
#[derive(Debug, PartialEq, Eq)]
pub struct IoUring {
    /// `O_*`.
    pub flags: u32,
    /// `IORING_SETUP_*`.
    pub setup_flags: u32,
    /// The size of the submission queue.
    pub sq_entries: u32,
    /// The size of the completion queue.
    pub cq_entries: u32,
    /// How many submissions the kernel has consumed.
    pub sq_head: u32,
    /// How many completions it has posted.
    pub cq_tail: u32,
    /// The pages of the rings, followed by those of the submission entries. They include entries
    /// that the program has not yet submitted, and completions that it has not yet read.
    pub memory: Bytes,
}

impl IoUring {
    /// Whether the image has the memory of its queues. A few bytes could otherwise make the target
    /// allocate megabytes.
    fn has_memory(&self) -> bool {
        let needed = u64::from(self.sq_entries) * 64 + u64::from(self.cq_entries) * 16;
        usize::try_from(needed).is_ok_and(|needed| needed <= self.memory.len())
    }
}

impl Description for IoUring {
    const IS_CREATED: bool = true;

    fn settings(&self) -> Option<(u32, Option<u64>)> {
        Some((self.flags, None))
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        if self.setup_flags & !SETUP_FLAGS != 0 {
            return Err(EncodeError::Bound(Field::Flags));
        }
        if !self.has_memory() {
            return Err(EncodeError::Bound(Field::Content));
        }
        let sizes = [self.flags, self.setup_flags, self.sq_entries, self.cq_entries];
        sizes.into_iter().chain([self.sq_head, self.cq_tail]).try_for_each(|it| out.u32(it))?;
        out.string(&self.memory, SHARED_LEN_MAX, Field::Content)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let (flags, setup_flags) = (reader.u32()?, reader.u32()?);
        if setup_flags & !SETUP_FLAGS != 0 {
            return Err(DecodeError::Unknown(Field::Flags));
        }
        let ring = Self {
            flags,
            setup_flags,
            sq_entries: reader.u32()?,
            cq_entries: reader.u32()?,
            sq_head: reader.u32()?,
            cq_tail: reader.u32()?,
            memory: reader.string(SHARED_LEN_MAX, Field::Content)?,
        };
        if ring.has_memory() {
            Ok(ring)
        } else {
            Err(DecodeError::Bound(Field::Content))
        }
    }

    /// Leaves an empty instance of the same size, which the module fills.
    fn create(&self, calls: &mut Program, _fd: u32, _now: &Clocks) -> Result<(), EncodeError> {
        const IO_URING_SETUP: u64 = 425;
        let mut params = [Is(0); 15];
        params[0] = Is(u64::from(self.cq_entries) << 32);
        params[1] = Is((self.setup_flags | CQSIZE).into());
        let params = calls.words(&params)?;
        calls.call(IO_URING_SETUP, &[Is(self.sq_entries.into()), params])
    }
}
