//! NUMA memory policies.
//!
//! The number of a NUMA node means nothing on another machine, so an image has only the policies
//! that every machine can follow. No target has to refuse one, not even the home when a system call
//! forces the process back there.

use alloc::vec::Vec;

use super::change::Span;
use super::vma::are_ascending;
use crate::calls::{Program, Word, Word::Is};
use crate::error::{DecodeError, EncodeError, Field};
use crate::id::Pid;
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::{THREADS_MAX, VMAS_MAX};

const MBIND: u64 = 237;
const SET_MEMPOLICY: u64 = 238;
/// The `maxnode` argument for a mask of one word. The kernel reads one bit less than it says.
const MAX_NODE: Word = Is(65);

/// `MPOL_*`.
const DEFAULT: u8 = 0;
const PREFERRED: u8 = 1;
const BIND: u8 = 2;
const INTERLEAVE: u8 = 3;
const LOCAL: u8 = 4;
const PREFERRED_MANY: u8 = 5;
const WEIGHTED_INTERLEAVE: u8 = 6;

/// The NUMA nodes that a policy names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Nodes {
    None,
    /// Node 0, which libnuma prefers for a moment when it probes the kernel.
    First,
    /// Every node that has memory, on whichever machine the process runs.
    All,
}

/// A policy that has the same meaning on every machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policy {
    mode: u8,
    nodes: Nodes,
}

impl Policy {
    /// The absence of a policy.
    pub const DEFAULT: Self = Self { mode: DEFAULT, nodes: Nodes::None };

    /// The policy that `mode` and the mask `nodes` describe on a machine with the NUMA nodes `all`.
    /// `None` if it is tied to that machine, as every policy with a mode flag is taken to be.
    pub fn portable(mode: u32, nodes: u64, all: u64) -> Option<Self> {
        let (mode, nodes) = (u8::try_from(mode).ok()?, nodes & all);
        let (mode, nodes) = match mode {
            DEFAULT => return Some(Self::DEFAULT),
            LOCAL | PREFERRED if nodes == 0 => (LOCAL, Nodes::None),
            // This mode uses only the first node of its mask.
            PREFERRED if nodes & 1 == 1 => (mode, Nodes::First),
            PREFERRED_MANY if nodes == 1 => (mode, Nodes::First),
            _ if nodes == all => (mode, Nodes::All),
            _ => return None,
        };
        Some(Self { mode, nodes }).filter(Self::is_valid)
    }

    fn is_valid(&self) -> bool {
        matches!(
            (self.mode, self.nodes),
            (LOCAL, Nodes::None)
                | (PREFERRED | PREFERRED_MANY, Nodes::First)
                | (BIND | INTERLEAVE | PREFERRED_MANY | WEIGHTED_INTERLEAVE, Nodes::All)
        )
    }

    /// Adds the mask of its nodes to the data of a program.
    fn mask(self, program: &mut Program, all: u64) -> Result<Word, EncodeError> {
        program.words(&[Is(match self.nodes {
            Nodes::None => 0,
            // The lowest bit, because a cpuset may exclude node 0.
            Nodes::First => all & all.wrapping_neg(),
            Nodes::All => all,
        })])
    }

    /// Adds the call that gives a thread this policy on a machine with the NUMA nodes `all`. A
    /// kernel without NUMA support has no nodes, and no such call.
    pub fn set(self, program: &mut Program, all: u64) -> Result<(), EncodeError> {
        if all == 0 {
            return Ok(());
        }
        let mask = self.mask(program, all)?;
        program.call(SET_MEMPOLICY, &[Is(self.mode.into()), mask, MAX_NODE])
    }

    fn encode(self, out: &mut Writer) -> Result<(), EncodeError> {
        let nodes = match self.nodes {
            Nodes::None => 0,
            Nodes::First => 1,
            Nodes::All => 2,
        };
        out.raw(&[self.mode, nodes])
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let [mode, nodes] = reader.array()?;
        let nodes = [Nodes::None, Nodes::First, Nodes::All].get(usize::from(nodes)).copied();
        nodes.map(|nodes| Self { mode, nodes }).ok_or(DecodeError::Unknown(Field::Flags))
    }
}

/// The policies of a process, other than the default.
#[derive(Debug, PartialEq, Eq, Default)]
pub struct MemoryPolicies {
    /// `set_mempolicy(2)`, by ascending thread ID.
    pub threads: Vec<(Pid, Policy)>,
    /// `mbind(2)`, by ascending address.
    pub ranges: Vec<(Span, Policy)>,
}

impl MemoryPolicies {
    /// Whether the process has none.
    pub fn is_empty(&self) -> bool {
        self.threads.is_empty() && self.ranges.is_empty()
    }

    /// Adds the call with which a thread restores its own policy. For `all`, see [`Policy::set`].
    pub fn set_thread(&self, program: &mut Program, id: Pid, all: u64) -> Result<(), EncodeError> {
        let found = self.threads.binary_search_by_key(&id, |(id, _)| *id).ok();
        found.and_then(|at| self.threads.get(at)).map_or(Ok(()), |(_, it)| it.set(program, all))
    }

    /// Adds the calls that restore the policies of the mappings. They touch no page, so they do not
    /// wait for memory that is still on the source.
    pub fn bind_ranges(&self, program: &mut Program, all: u64) -> Result<(), EncodeError> {
        self.ranges.iter().filter(|_| all != 0).try_for_each(|(Span { start, end }, policy)| {
            let (mode, mask) = (Is(policy.mode.into()), policy.mask(program, all)?);
            program.call(MBIND, &[Is(*start), Is(end - start), mode, mask, MAX_NODE])
        })
    }
}

impl Record for MemoryPolicies {
    const KIND: Kind = Kind::MemoryPolicies;
    const VERSION: u16 = 1;

    fn check(&self) -> Result<(), Field> {
        if !self.threads.is_sorted_by(|one, next| one.0 < next.0) {
            return Err(Field::Thread);
        }
        if !are_ascending(self.ranges.iter().map(|(span, _)| (span.start, span.end))) {
            return Err(Field::Vma);
        }
        let mut all = self.threads.iter().map(|it| &it.1).chain(self.ranges.iter().map(|it| &it.1));
        all.all(Policy::is_valid).then_some(()).ok_or(Field::Flags)
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        out.list(&self.threads, THREADS_MAX, Field::Thread, |(id, policy), out| {
            out.u32(id.0)?;
            policy.encode(out)
        })?;
        out.list(&self.ranges, VMAS_MAX, Field::Vma, |(span, policy), out| {
            out.u64(span.start)?;
            out.u64(span.end)?;
            policy.encode(out)
        })
    }

    #[inline(never)]
    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            threads: reader.list(THREADS_MAX, 6, Field::Thread, |reader| {
                Ok((Pid(reader.u32()?), Policy::decode(reader)?))
            })?,
            ranges: reader.list(VMAS_MAX, 18, Field::Vma, |reader| {
                Ok((Span { start: reader.u64()?, end: reader.u64()? }, Policy::decode(reader)?))
            })?,
        })
    }
}
