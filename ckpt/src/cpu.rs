//! Which CPUs a job's processes may run on, and which features they may see there.
//!
//! A process may *rely on* every feature that CPUID could have shown it. The set is kept for each
//! job, because a program may have been compiled for the job's home, and processes pass on what
//! they have detected. It travels in every image, and only grows.

pub mod cpuid;

pub use netproto::cpu::{Conflict, Features, Misfit};

use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Kind, Reader, Record, Writer};
use crate::object::subject::{ImageKind, Subject};

/// Why a process may go only to a CPU with exactly the features of its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Equality {
    /// Release 0.3.0 sets this if the home or the origin has release 0.2.0.
    Release,
    /// It is a compiler that asks for the native CPU.
    Native,
}

/// What a process needs of a CPU. An image has this record only if it is not the default, so the
/// images of a cluster with equal CPUs are those of the previous release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Needs {
    /// The state of its job on the source.
    pub reliance: Reliance,
    /// Keeps it on equal CPUs.
    pub equality: Option<Equality>,
}

impl Record for Needs {
    const KIND: Kind = Kind::Cpu;
    const VERSION: u16 = 1;

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u64(self.reliance.0.bits())?;
        out.u8(match self.equality {
            None => 0,
            Some(Equality::Release) => 1,
            Some(Equality::Native) => 2,
        })
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let bits = reader.u64()?;
        let equality = match reader.u8()? {
            0 => None,
            1 => Some(Equality::Release),
            2 => Some(Equality::Native),
            _ => return Err(DecodeError::Unknown(Field::Cpu)),
        };
        let needs = Self { reliance: Reliance(Features::from_bits(bits)), equality };
        match needs.reliance.0.bits() == bits && needs != Self::default() {
            true => Ok(needs),
            false => Err(DecodeError::Unknown(Field::Cpu)),
        }
    }
}

/// The features that the processes of a job on one node may rely on. It is empty until they have
/// met a second kind of CPU, and then stands for the node's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Reliance(Features);

impl Reliance {
    /// Whether the processes, or their ancestors, have run on different CPUs.
    pub fn is_mixed(self) -> bool {
        !self.0.is_empty()
    }

    /// The features, on a node that has `own`.
    pub fn features(self, own: Features) -> Features {
        if self.is_mixed() {
            self.0
        } else {
            own
        }
    }

    /// The features that this node hides from them.
    pub fn hidden(self, own: Features) -> Features {
        self.features(own).hidden_on(own)
    }

    /// Adds what an arriving process relies on, and what it will see here.
    pub fn arrive(&mut self, own: Features, subject: &Subject) {
        let (source, brought) = (Features::from_bits(subject.xfeatures), subject.cpu.reliance);
        if !brought.is_mixed() && (source.is_empty() || source == own && !self.is_mixed()) {
            return;
        }
        self.0 |= brought.features(source);
        if self.hidden(own).is_empty() {
            self.0 |= own;
        }
    }

    /// Stops hiding features.
    pub fn reveal(&mut self, own: Features) {
        if self.is_mixed() {
            self.0 |= own;
        }
    }
}

/// Checks a process against a CPU, as far as that is possible without its registers.
pub fn admit(own: Features, subject: &Subject) -> Result<(), Misfit> {
    // An older release does not describe the CPU for a listed program.
    if subject.kind == ImageKind::Exec && subject.xfeatures == 0 {
        return Ok(());
    }
    let source = Features::from_bits(subject.xfeatures);
    let (difference, relies) =
        ((source - own) | (own - source), subject.cpu.reliance.features(source));
    match (subject.cpu.equality.filter(|_| !difference.is_empty()), relies.barred_from(own)) {
        (Some(Equality::Release), _) => Err(Misfit::new(Conflict::Release, difference)),
        (Some(Equality::Native), _) => Err(Misfit::new(Conflict::Native, difference)),
        (None, Features::NONE) => Ok(()),
        (None, missing) => Err(Misfit::new(Conflict::Silent, missing)),
    }
}

/// An invalid instruction that the module handles without the daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KnownTrap {
    /// [`cpuid::REPLACEMENT`].
    Cpuid,
    /// `UD0`, `UD1` or `UD2`, which are meant to trap.
    Deliberate,
}

impl KnownTrap {
    /// The one at the start of `code`.
    pub fn at(code: &[u8]) -> Option<Self> {
        match *code.first_chunk()? {
            cpuid::REPLACEMENT => Some(Self::Cpuid),
            [0x0f, 0x0b | 0xb9 | 0xff] => Some(Self::Deliberate),
            _ => None,
        }
    }
}

/// An instruction that needs the newest of these features, which must concern the registers.
pub fn instruction_for(features: Features) -> Option<&'static [u8]> {
    const ALL: [(Features, &[u8]); 5] = [
        (Features::APX, &[0xd5, 0x10, 0x89, 0xc0]), // mov %eax, %r16d
        (Features::AMX_TILE, &[0xc4, 0xe2, 0x78, 0x49, 0xc0]), // tilerelease
        (Features::AVX512F, &[0xc5, 0xf8, 0x90, 0xc0]), // kmovw %k0, %k0
        (Features::OSPKE, &[0x0f, 0x01, 0xee]),     // rdpkru
        (Features::AVX, &[0xc5, 0xf8, 0x77]),       // vzeroupper
    ];
    ALL.into_iter().find(|(feature, _)| features.contains(*feature)).map(|(_, code)| code)
}
