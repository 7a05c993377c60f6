//! Seccomp filters.

use crate::bytes::Bytes;
use crate::calls::{Program, Word::Is, TOUCH};
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Reader, Writer};

use super::creds::flag;

/// The kernel allows 32,768 instructions in all, and counts at least five for a filter.
pub const FILTERS_MAX: usize = 32_768 / 5 + 1;
const INSTRUCTION_LEN: usize = 8;
/// `BPF_MAXINSNS` instructions.
const PROGRAM_LEN_MAX: usize = 4096 * INSTRUCTION_LEN;

/// One filter.
#[derive(Debug, PartialEq, Eq)]
pub struct Filter {
    /// Its classic BPF instructions.
    pub program: Bytes,
    /// `SECCOMP_FILTER_FLAG_LOG`.
    pub logs: bool,
}

impl Filter {
    pub(super) fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.string(&self.program, PROGRAM_LEN_MAX, Field::Content)?;
        out.u8(self.logs.into())
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { program: reader.string(PROGRAM_LEN_MAX, Field::Content)?, logs: flag(reader)? })
    }

    /// Adds the call that installs it, and the touch of `page` that suspends it.
    pub(crate) fn install(&self, calls: &mut Program, page: u64) -> Result<(), EncodeError> {
        const SECCOMP: u64 = 317;
        const SET_MODE_FILTER: u64 = 1;
        const FLAG_LOG: u64 = 2;
        /// A process with speculation controls does not move, so this one had none.
        const FLAG_SPEC_ALLOW: u64 = 4;
        let count = u64::try_from(self.program.len() / INSTRUCTION_LEN).unwrap_or(0);
        let code = calls.block(&self.program, self.program.len())?;
        let program = calls.words(&[Is(count), code])?;
        let flags = FLAG_SPEC_ALLOW | if self.logs { FLAG_LOG } else { 0 };
        calls.call(SECCOMP, &[Is(SET_MODE_FILTER), Is(flags), program])?;
        calls.call(TOUCH, &[Is(page)])
    }
}
