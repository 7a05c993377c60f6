//! Sets of facts and of reasons.

use core::{fmt, ops::BitOr};

use super::{
    define::AtExec,
    table::{Fact, Reason},
};

const _: () = assert!(Reason::ALL.len() <= 64 && Fact::ALL.len() <= 64);

/// What is so of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Facts(u64);

impl Facts {
    fn bit(fact: Fact) -> u64 {
        let index: u32 = Fact::ALL.iter().map(|other| u32::from(*other < fact)).sum();
        1 << index
    }

    fn iter(self) -> impl Iterator<Item = Fact> {
        Fact::ALL.iter().copied().filter(move |fact| self.0 & Self::bit(*fact) != 0)
    }
}

impl FromIterator<Fact> for Facts {
    fn from_iter<I: IntoIterator<Item = Fact>>(facts: I) -> Self {
        Self(facts.into_iter().fold(0, |bits, fact| bits | Self::bit(fact)))
    }
}

impl BitOr for Facts {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// A set of reasons; empty if the process can move, or execute elsewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Reasons(u64);

impl Reasons {
    /// None.
    pub const NONE: Self = Self(0);

    /// Those against moving a process.
    pub fn for_move(facts: Facts) -> Self {
        Self::all_but(facts, AtExec::Only)
    }

    /// Those against having a process, which is about to execute a file, do so elsewhere: what the
    /// exec puts an end to is none.
    pub fn for_exec(facts: Facts) -> Self {
        Self::all_but(facts, AtExec::Ends)
    }

    fn all_but(facts: Facts, harmless: AtExec) -> Self {
        let meanings = facts.iter().map(Fact::meaning);
        let counting = meanings.filter(|(_, at_exec)| *at_exec != harmless);
        Self::from_iter(counting.map(|(of, _)| of))
    }

    /// The set with these bits, as [`Reasons::bits`] gives them.
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// One bit for each reason, at its index: for the ABI and for messages.
    pub const fn bits(self) -> u64 {
        self.0
    }

    /// Whether there are none.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Adds one.
    pub fn add(&mut self, reason: Reason) {
        self.0 |= 1 << reason.index();
    }

    /// Whether it is among them.
    pub fn contains(self, reason: Reason) -> bool {
        self.0 & (1 << reason.index()) != 0
    }

    /// All of them, in the order of their codes.
    pub fn iter(self) -> impl Iterator<Item = Reason> {
        Reason::all().filter(move |reason| self.contains(*reason))
    }
}

impl FromIterator<Reason> for Reasons {
    fn from_iter<I: IntoIterator<Item = Reason>>(reasons: I) -> Self {
        reasons.into_iter().fold(Self::NONE, |mut all, reason| {
            all.add(reason);
            all
        })
    }
}

impl BitOr for Reasons {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl fmt::Display for Reasons {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, reason) in self.iter().enumerate() {
            if index > 0 {
                f.write_str(", ")?;
            }
            write!(f, "{reason}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::{format, string::ToString, vec::Vec};

    #[test]
    fn sets() {
        let mut reasons = Reasons::NONE;
        assert!(reasons.is_empty());
        reasons.add(Reason::Vfork);
        reasons.add(Reason::Socket);
        assert_eq!(reasons.iter().collect::<Vec<_>>(), [Reason::Socket, Reason::Vfork]);
        assert_eq!(reasons.to_string(), "socket (R08), vfork (R17)");
        assert_eq!(Reasons::from_bits(reasons.bits()), reasons);
        assert_eq!(Reasons::from_bits(1 << 63).iter().count(), 0);
    }

    /// The module looks for each fact, and the shim sets what the module looks at.
    #[test]
    fn every_reason_can_come() {
        let module = include_str!("../../../kernel-mod/src/proc/facts.rs");
        let shim = include_str!("../../../kernel-mod/shim/linux/inspect.c");
        let begins_with_name = |text: &str, name: &str| {
            let rest = text.strip_prefix(name);
            rest.is_some_and(|rest| !rest.starts_with(|c: char| c.is_alphanumeric() || c == '_'))
        };
        for fact in Fact::ALL {
            let name = format!("{fact:?}");
            let found = module.split("Fact::").skip(1).any(|text| begins_with_name(text, &name));
            assert!(found, "kernel-mod/src/proc/facts.rs does not look for Fact::{name}");
        }
        for field in module.split("seen.").skip(1) {
            let name = field.split(|c: char| !c.is_alphanumeric() && c != '_').next();
            let name = name.expect("a field");
            let mut set = shim.split("f->").chain(shim.split("out->"));
            let found = set.any(|text| begins_with_name(text, name));
            assert!(found, "kernel-mod/shim/linux/inspect.c does not set {name}");
        }
    }

    #[test]
    fn a_compiler_of_make_executes_elsewhere() {
        // Between vfork and exec it lives in make's memory.
        let child = Facts::from_iter([Fact::Vfork, Fact::MemoryShared]);
        assert!(Reasons::for_exec(child).is_empty());
        assert_eq!(Reasons::for_move(child).to_string(), "vfork (R17), memory-shared (R29)");
    }

    /// As execve(2) has it.
    #[test]
    fn what_outlives_an_exec_counts() {
        let outlive = [
            (Fact::IntervalTimer, Fact::OddTimer),
            (Fact::UserFaultFd, Fact::UserFaultMapping),
            (Fact::FileLock, Fact::MappedFileLock),
            (Fact::Bound, Fact::BoundMapping),
            (Fact::SemaphoreUndo, Fact::HugePages),
            (Fact::FileSignals, Fact::IoUringContext),
        ];
        for (outlives, ends) in outlive {
            let both = Facts::from_iter([outlives]) | Facts::from_iter([ends]);
            let reason = outlives.meaning().0;
            assert_eq!(Reasons::for_exec(both), Reasons::from_iter([reason]), "{outlives:?}");
            assert!(Reasons::for_move(both).contains(ends.meaning().0), "{ends:?}");
            assert!(Reasons::for_exec(Facts::from_iter([ends])).is_empty(), "{ends:?}");
        }
    }
}
