//! Addresses that the kernel holds for a thread.

use super::creds::flag;
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::ADDRESS_MAX;

/// Addresses that the kernel holds for a thread, 0 where it has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Addresses {
    /// `rseq(2)`: the address.
    pub rseq_address: u64,
    /// `rseq(2)`: the length.
    pub rseq_len: u32,
    /// `rseq(2)`: the signature.
    pub rseq_signature: u32,
    /// `set_robust_list(2)`: the head.
    pub robust_list: u64,
    /// `set_tid_address(2)`.
    pub clear_child_tid: u64,
    /// The CPU, concurrency ID and NUMA node that the kernel last wrote into the `rseq` area, and
    /// expects to find there.
    pub rseq_ids: [u32; 3],
    /// `PR_RSEQ_SLICE_EXTENSION`.
    pub rseq_extends_slice: bool,
}

impl Record for Addresses {
    const KIND: Kind = Kind::Addresses;
    const VERSION: u16 = 2;

    fn check(&self) -> Result<(), Field> {
        let mut addresses = [self.rseq_address, self.robust_list, self.clear_child_tid].into_iter();
        match addresses.all(|address| address < ADDRESS_MAX) {
            true => Ok(()),
            false => Err(Field::Address),
        }
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u64(self.rseq_address)?;
        out.u32(self.rseq_len)?;
        out.u32(self.rseq_signature)?;
        out.u64(self.robust_list)?;
        out.u64(self.clear_child_tid)?;
        self.rseq_ids.iter().try_for_each(|id| out.u32(*id))?;
        out.u8(u8::from(self.rseq_extends_slice))
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            rseq_address: reader.u64()?,
            rseq_len: reader.u32()?,
            rseq_signature: reader.u32()?,
            robust_list: reader.u64()?,
            clear_child_tid: reader.u64()?,
            rseq_ids: [reader.u32()?, reader.u32()?, reader.u32()?],
            rseq_extends_slice: flag(reader)?,
        })
    }
}
