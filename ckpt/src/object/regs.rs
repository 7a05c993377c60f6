//! Registers and extended CPU state of a thread.

use crate::bytes::Bytes;
use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::{ADDRESS_MAX, REGS, XSTATE_LEN_MAX};

/// `user_regs_struct`, in its order, as the kernel's regset gives it: raw, nothing emulated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Regs(pub [u64; REGS]);

impl Regs {
    /// Index of `rax`.
    pub const RAX: usize = 10;
    /// Index of `orig_rax`.
    pub const ORIG_RAX: usize = 15;
    /// Index of `rip`.
    pub const RIP: usize = 16;
    /// Index of `cs`.
    pub const CS: usize = 17;
    /// Index of `ss`.
    pub const SS: usize = 20;
    /// Index of `fs_base`.
    pub const FS_BASE: usize = 21;
    /// Index of `gs_base`.
    pub const GS_BASE: usize = 22;
}

impl Record for Regs {
    const KIND: Kind = Kind::Regs;
    const VERSION: u16 = 1;

    /// Accepts only 64-bit user segments and user addresses.
    ///
    /// The module ignores the bits of `eflags` that a program cannot set.
    fn check(&self) -> Result<(), Field> {
        const USER_CS: u64 = 0x33;
        const USER_SS: u64 = 0x2b;
        let word = |index: usize| self.0.get(index).copied().unwrap_or_default();
        let (cs, ss) = (word(Self::CS), word(Self::SS));
        let mut addresses = [Self::RIP, Self::FS_BASE, Self::GS_BASE].into_iter();
        let user_half = addresses.all(|index| word(index) < ADDRESS_MAX);
        match cs == USER_CS && ss == USER_SS && user_half {
            true => Ok(()),
            false => Err(Field::Regs),
        }
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        for register in self.0 {
            out.u64(register)?;
        }
        Ok(())
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let mut regs = Self([0; REGS]);
        for register in &mut regs.0 {
            *register = reader.u64()?;
        }
        Ok(regs)
    }
}

/// The `NT_X86_XSTATE` regset: the legacy area, the header and what follows; zeros at its end may
/// be left out.
#[derive(Debug, PartialEq, Eq)]
pub struct Xstate(pub Bytes);

impl Xstate {
    /// Bytes of the legacy area and the header.
    pub const LEN_MIN: usize = 576;
    /// Where in the legacy area Linux puts the mask of the enabled features.
    const XFEATURES_AT: usize = 464;
    const XSTATE_BV_AT: usize = 512;
    /// `XFEATURE_MASK_XTILE_DATA`.
    const TILES: u64 = 1 << 18;

    /// The features that were enabled where it was taken, 0 if it is cut off.
    pub fn xfeatures(&self) -> u64 {
        self.word(Self::XFEATURES_AT)
    }

    /// The features whose state it holds.
    pub fn present(&self) -> u64 {
        self.word(Self::XSTATE_BV_AT)
    }

    /// Whether the thread has AMX tiles loaded.
    pub fn has_tiles(&self) -> bool {
        self.present() & Self::TILES != 0
    }

    /// Whether `XRSTOR` accepts it in user mode, on a CPU with these features and this size of its
    /// XSAVE area. It must have the standard format and no reserved bits.
    ///
    /// Loading tiles traps in a thread that has never used them. The kernel then enlarges the
    /// thread's save area if its process `may_use_amx`, and otherwise sends `SIGILL`.
    pub fn can_be_loaded(&self, features: u64, len_max: usize, may_use_amx: bool) -> bool {
        const MXCSR_AT: usize = 24;
        /// No processor with a 64-bit mode lacks any of the other bits.
        const MXCSR_RESERVED: u64 = 0xffff_0000;
        // This is `XCOMP_BV`, which marks the compacted format, and the reserved bytes.
        let rest_of_header = self.0.get(Self::XSTATE_BV_AT + 8..Self::LEN_MIN);
        rest_of_header.is_some_and(|it| it.iter().all(|byte| *byte == 0))
            && self.0.len() <= len_max
            && self.present() & !features == 0
            && (may_use_amx || !self.has_tiles())
            && self.word(MXCSR_AT) & MXCSR_RESERVED == 0
    }

    fn word(&self, at: usize) -> u64 {
        let rest = self.0.get(at..).unwrap_or_default();
        rest.first_chunk().map_or(0, |word| u64::from_le_bytes(*word))
    }
}

impl Record for Xstate {
    const KIND: Kind = Kind::Xstate;
    const VERSION: u16 = 1;

    fn check(&self) -> Result<(), Field> {
        let within = (Self::LEN_MIN..=XSTATE_LEN_MAX).contains(&self.0.len());
        match within && self.present() & !self.xfeatures() == 0 {
            true => Ok(()),
            false => Err(Field::Xstate),
        }
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.string(&self.0, XSTATE_LEN_MAX, Field::Xstate)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self(reader.string(XSTATE_LEN_MAX, Field::Xstate)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `XCR0` and the size of the XSAVE area on Sapphire Rapids.
    const WITH_AMX: (u64, usize) = (0x6_02e7, 11_008);
    const TILE_CONFIGURATION: u64 = 1 << 17;

    fn state(present: u64, len: usize, changes: &[(usize, u8)]) -> Xstate {
        let mut bytes = alloc::vec![0; len];
        let mxcsr = [(24, 0x80), (25, 0x1f), (28, 0xff), (29, 0xff)];
        let header = (Xstate::XSTATE_BV_AT..).zip(present.to_le_bytes());
        for (at, byte) in header.chain(mxcsr).chain(changes.iter().copied()) {
            *bytes.get_mut(at).expect("within the state") = byte;
        }
        Xstate(bytes.into())
    }

    #[test]
    fn tiles_need_the_permission_and_the_feature() {
        let (features, len) = WITH_AMX;
        let loaded = state(7 | TILE_CONFIGURATION | Xstate::TILES, len, &[]);
        assert!(loaded.can_be_loaded(features, len, true));
        assert!(!loaded.can_be_loaded(features, len, false));
        assert!(!loaded.can_be_loaded(features & !Xstate::TILES, len, true));
        assert!(state(7 | TILE_CONFIGURATION, 2816, &[]).can_be_loaded(features, len, false));
    }

    #[test]
    fn what_would_fault_is_refused() {
        let (features, len) = WITH_AMX;
        let fits = |it: Xstate| it.can_be_loaded(features, len, true);
        assert!(fits(state(3, Xstate::LEN_MIN, &[])));
        assert!(!fits(state(3, Xstate::LEN_MIN - 1, &[])) && !fits(state(3, len + 1, &[])));
        assert!(!fits(state(1 << 3, len, &[])));
        for change in [(26, 1), (27, 0x80), (520, 1), (527, 0x80), (575, 1)] {
            assert!(!fits(state(3, len, &[change])), "{change:?}");
        }
    }
}
