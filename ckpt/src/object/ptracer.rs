//! The process that may trace this one under Yama, as MPI ranks need for cross-memory attach.

use crate::calls::{Program, Word::Is, MAY_FAIL, PRCTL};
use crate::error::{DecodeError, EncodeError};
use crate::image::{Kind, Reader, Record, Writer};

/// The argument of `PR_SET_PTRACER`: a PID, `u32::MAX` for any process, or [`Self::REVOKED`]. It is
/// 0 if none is known, and a process that returns then keeps what its surrogate has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Ptracer(pub u32);

impl Ptracer {
    /// The process has set it to nobody.
    pub const REVOKED: u32 = u32::MAX - 1;

    /// Adds the call that sets it. That fails if the target lacks Yama, or the tracer.
    pub fn set(self, program: &mut Program) -> Result<(), EncodeError> {
        const PR_SET_PTRACER: u64 = 0x5961_6d61;
        match self.0 {
            0 => Ok(()),
            Self::REVOKED => program.call(MAY_FAIL | PRCTL, &[Is(PR_SET_PTRACER), Is(0)]),
            tracer => program.call(MAY_FAIL | PRCTL, &[Is(PR_SET_PTRACER), Is(tracer.into())]),
        }
    }
}

impl Record for Ptracer {
    const KIND: Kind = Kind::Ptracer;
    const VERSION: u16 = 1;

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u32(self.0)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.u32().map(Self)
    }
}
