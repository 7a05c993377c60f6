//! A specific obstacle to a migration, and the list of them that the module hands to the daemon.

use super::{
    define::Blocks,
    table::{Fact, Reason},
};

/// The operation that a process is inspected for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Migrating the running process.
    Move,
    /// Running the program that it is about to execute on another node.
    Exec,
}

impl Fact {
    /// Whether this fact prevents the operation.
    pub fn blocks(self, purpose: Purpose) -> bool {
        match self.scope() {
            Blocks::Both => true,
            Blocks::Move => purpose == Purpose::Move,
            Blocks::Exec => purpose == Purpose::Exec,
        }
    }

    /// This fact as an obstacle that concerns `object`.
    pub const fn about(self, object: Object) -> Blocker {
        Blocker { fact: self, object }
    }
}

/// The part of a process that a fact applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Object {
    /// The process as a whole.
    Process,
    /// State that all processes of its job share on this node.
    Job,
    /// The thread with this ID in the job's PID namespace.
    Thread(u32),
    /// The descriptor with this number.
    Descriptor(u32),
    /// The mapping with this index. An address would reveal the layout in the public event log.
    Mapping(u32),
    /// The working directory.
    Directory,
    /// The executable.
    Executable,
}

impl Object {
    const fn encode(self) -> (u8, u32) {
        match self {
            Self::Process => (1, 0),
            Self::Job => (2, 0),
            Self::Thread(id) => (3, id),
            Self::Descriptor(fd) => (4, fd),
            Self::Mapping(index) => (5, index),
            Self::Directory => (6, 0),
            Self::Executable => (7, 0),
        }
    }

    const fn decode(kind: u8, number: u32) -> Option<Self> {
        Some(match kind {
            1 => Self::Process,
            2 => Self::Job,
            3 => Self::Thread(number),
            4 => Self::Descriptor(number),
            5 => Self::Mapping(number),
            6 => Self::Directory,
            7 => Self::Executable,
            _ => return None,
        })
    }
}

/// A fact together with the object that it applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Blocker {
    /// The cause.
    pub fact: Fact,
    /// The affected object.
    pub object: Object,
}

impl Blocker {
    /// Never 0, since no kind of object is.
    fn encode(self) -> u64 {
        let fact: u64 = Fact::ALL.iter().map(|other| u64::from(*other < self.fact)).sum();
        let (kind, number) = self.object.encode();
        fact << 40 | u64::from(kind) << 32 | u64::from(number)
    }

    fn decode(word: u64) -> Option<Self> {
        let [a, b, c, d, kind, low, high, _] = word.to_le_bytes();
        let fact = *Fact::ALL.get(usize::from(u16::from_le_bytes([low, high])))?;
        Some(fact.about(Object::decode(kind, u32::from_le_bytes([a, b, c, d]))?))
    }
}

/// The first blocker found for each reason, for up to [`Blockers::CAPACITY`] reasons.
///
/// The size is fixed so that the module can report it without allocating. It only adds detail to a
/// set of [`super::Reasons`], which is always complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Blockers([u64; Self::CAPACITY]);

impl Blockers {
    /// The number of blockers that it holds.
    pub const CAPACITY: usize = 8;

    /// Adds a blocker, unless its reason already has one or the list is full.
    pub fn add(&mut self, blocker: Blocker) {
        if self.iter().any(|other| other.fact.reason() == blocker.fact.reason()) {
            return;
        }
        if let Some(free) = self.0.iter_mut().find(|word| **word == 0) {
            *free = blocker.encode();
        }
    }

    /// The blockers, in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = Blocker> + '_ {
        self.0.iter().copied().filter_map(Blocker::decode)
    }

    /// The blocker for a reason, with its position in [`Blockers::iter`].
    pub fn find(&self, reason: Reason) -> Option<(usize, Blocker)> {
        self.iter().enumerate().find(|(_, blocker)| blocker.fact.reason() == reason)
    }

    /// The encoding for ioctls and events. It is valid only within one version.
    pub const fn words(self) -> [u64; Self::CAPACITY] {
        self.0
    }

    /// The inverse of [`Blockers::words`]. Words that encode nothing are ignored.
    pub const fn from_words(words: [u64; Self::CAPACITY]) -> Self {
        Self(words)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::{format, vec::Vec};

    #[test]
    fn every_blocker_survives_its_encoding() {
        use Object::{Descriptor, Directory, Executable, Job, Mapping, Process, Thread};
        let objects =
            [Process, Job, Thread(u32::MAX), Descriptor(0), Mapping(7), Directory, Executable];
        for fact in Fact::ALL {
            for blocker in objects.map(|object| fact.about(object)) {
                assert_eq!(Blocker::decode(blocker.encode()), Some(blocker));
            }
        }
        assert_eq!(Blockers::from_words([u64::MAX; Blockers::CAPACITY]).iter().count(), 0);
    }

    #[test]
    fn the_first_blocker_of_each_reason_is_kept() {
        let mut blockers = Blockers::default();
        blockers.add(Fact::Socket.about(Object::Descriptor(3)));
        blockers.add(Fact::Socket.about(Object::Descriptor(4)));
        Fact::ALL.iter().for_each(|fact| blockers.add(fact.about(Object::Process)));
        let socket = Fact::Socket.about(Object::Descriptor(3));
        assert_eq!(blockers.find(Reason::Socket), Some((0, socket)));
        let mut reasons: Vec<_> = blockers.iter().map(|it| it.fact.reason()).collect();
        reasons.sort();
        reasons.dedup();
        assert_eq!(reasons.len(), Blockers::CAPACITY);
    }

    #[test]
    fn the_module_or_the_daemon_reports_every_fact() {
        let sources = concat!(
            include_str!("../../../kernel-mod/src/proc/inspect/facts.rs"),
            include_str!("../../../kernel-mod/src/proc/inspect/facts/descriptors.rs"),
            include_str!("../../../kernel-mod/src/proc/inspect/facts/mappings.rs"),
            include_str!("../../../kernel-mod/src/proc/inspect/members.rs"),
            include_str!("../../../kernel-mod/src/proc/migrate/start.rs"),
            include_str!("../../../kernel-mod/src/proc/dump/gate.rs"),
            include_str!("../../../kernel-mod/src/proc/dump/image.rs"),
            include_str!("../../../kernel-mod/src/proc/object/fd/opener.rs"),
            include_str!("../../../kernel-mod/src/proc/inspect/relocation.rs"),
            include_str!("../../../kernel-mod/src/proc/object/address.rs"),
            include_str!("../../../kernel-mod/src/proc/object/fd.rs"),
            include_str!("../../../kernel-mod/src/proc/inspect/job_control.rs"),
            include_str!("../../../kernel-mod/src/proc/object/seccomp.rs"),
            include_str!("../../../kernel-mod/src/proc/object/fd/epoll.rs"),
            include_str!("../../../kernel-mod/src/proc/object/fd/eventfd.rs"),
            include_str!("../../../kernel-mod/src/proc/object/fd/io_uring.rs"),
            include_str!("../../../kernel-mod/src/proc/object/fd/pidfd.rs"),
            include_str!("../../../kernel-mod/src/proc/object/fd/sigio.rs"),
            include_str!("../../../kernel-mod/src/proc/object/fd/signalfd.rs"),
            include_str!("../../../kernel-mod/src/proc/object/fd/socket.rs"),
            include_str!("../../../kernel-mod/src/proc/object/fd/timerfd.rs"),
            include_str!("../../../kernel-mod/src/proc/object/fd/inotify.rs"),
            include_str!("../../../kernel-mod/src/proc/object/fd/unix.rs"),
            include_str!("../../../kernel-mod/src/proc/object/copied_locks.rs"),
            include_str!("../../../kernel-mod/src/proc/object/locks.rs"),
            include_str!("../../../kernel-mod/src/proc/object/stores.rs"),
            include_str!("../../../kernel-mod/src/proc/object/memory_policy.rs"),
            include_str!("../../../kernel-mod/src/proc/object/fd/node_socket.rs"),
            include_str!("../../../tools/holond/src/kernel/blockers/mounts.rs"),
        );
        let names = sources.split("Fact::").skip(1);
        let used: Vec<_> =
            names.filter_map(|rest| rest.split(|c: char| !c.is_alphanumeric()).next()).collect();
        for fact in Fact::ALL {
            assert!(used.contains(&&*format!("{fact:?}")), "nothing reports Fact::{fact:?}");
            assert!(fact.why().ends_with('.') && fact.help().ends_with('.'), "{fact:?}");
        }
    }

    #[test]
    fn a_child_between_vfork_and_exec_can_be_placed() {
        for fact in [Fact::Vfork, Fact::MemoryShared] {
            assert!(fact.blocks(Purpose::Move) && !fact.blocks(Purpose::Exec), "{fact:?}");
        }
    }

    /// The pairs follow execve(2).
    #[test]
    fn only_state_that_survives_an_exec_prevents_its_placement() {
        let pairs = [
            (Fact::IntervalTimer, Fact::OddTimer),
            (Fact::UserFaultFd, Fact::UserFaultMapping),
            (Fact::FileLock, Fact::MappedFileLock),
            (Fact::MemoryPolicy, Fact::BoundMapping),
            (Fact::SysvSemaphores, Fact::HugePages),
            (Fact::FileSignals, Fact::IoUringContext),
        ];
        for (survives, discarded) in pairs {
            assert!(survives.blocks(Purpose::Exec), "{survives:?}");
            assert!(discarded.blocks(Purpose::Move), "{discarded:?}");
            assert!(!discarded.blocks(Purpose::Exec), "{discarded:?}");
        }
    }
}
