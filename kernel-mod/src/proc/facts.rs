//! From a look at a process to the facts that are reasons against its move or exec.

use kapi::{
    fileref,
    task::{Fd, Mapping, Task},
    vm,
};
use sched_migrate::eligible::{Fact, Facts, Reasons};

use super::{
    files,
    leaving::Cause,
    sharing::Sharing,
    survey::{Outline, Survey},
};

/// File systems of each node's own: proc, sysfs, cgroup2, debugfs, tracefs.
const NODE_LOCAL: [u64; 5] = [0x9fa0, 0x6265_6572, 0x6367_7270, 0x6462_6720, 0x7472_6163];

/// The descriptor's owner gets a signal when it is ready.
const O_ASYNC: u32 = 0o20_000;

/// Mappings that can't be made again elsewhere. Not among them is memory that the kernel may drop:
/// libc keeps the state of `getrandom` in such, and as ordinary memory it is just never dropped.
const STRANGE: u64 = vm::PKEY | vm::SHADOW_STACK | vm::SEALED;

/// NFS tells of so many groups of a caller, and of no more.
const NFS_GROUPS_MAX: u32 = 16;

/// What a look at the process alone does not tell.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Besides {
    /// Nothing.
    Nothing,
    /// It sleeps where no signal wakes it, and does not seem to wake by itself.
    Stuck,
}

/// What only a look at its whole tree tells.
#[derive(Clone, Copy)]
pub(crate) enum InTree {
    TooMany,
    Outlived,
    OddChild,
    Away,
}

impl InTree {
    pub(crate) fn reasons(self) -> Reasons {
        Reasons::for_move(Facts::from_iter([match self {
            Self::TooMany => Fact::TooManyTasks,
            Self::Outlived => Fact::OddThreads,
            Self::OddChild => Fact::OddChild,
            Self::Away => Fact::DescendantAway,
        }]))
    }
}

/// How long an uninterruptible sleep is looked at before it counts: most last a moment.
const STUCK_US: u32 = 250_000;

/// Looks at a process that is not being moved: one that is parked sleeps uninterruptibly too.
pub(crate) fn besides(task: &Task) -> Besides {
    if task.is_stuck(STUCK_US) {
        Besides::Stuck
    } else {
        Besides::Nothing
    }
}

/// Of a process that is being moved no more is told: a second look at its files would hold them
/// while the move counts who does.
pub(crate) fn being_moved() -> Reasons {
    Reasons::for_move(those([(Fact::BeingMoved, true)]))
}

/// Why a process can't move; none, if it can.
pub(crate) fn reasons(
    survey: &Survey,
    sharing: &Sharing,
    besides: Besides,
    cause: Cause,
) -> Reasons {
    Reasons::for_move(of_outline(&survey.outline, besides) | of_memory(survey, sharing, cause))
}

/// Why a process that is about to execute a file must do so here; none, if another node may.
pub(crate) fn reasons_at_exec(outline: &Outline) -> Reasons {
    Reasons::for_exec(of_outline(outline, Besides::Nothing))
}

/// Those facts that are so.
fn those(all: impl IntoIterator<Item = (Fact, bool)>) -> Facts {
    Facts::from_iter(all.into_iter().filter(|(_, is_so)| *is_so).map(|(fact, _)| fact))
}

fn of_outline(outline: &Outline, besides: Besides) -> Facts {
    let seen = &outline.facts;
    let is_traced = seen.traced != 0;
    let has_place = outline.cwd.path().is_ok_and(|path| is_plain(&path));
    let files = Facts::from_iter(outline.fds.iter().filter_map(of_file));
    let sends_signals = |fd: &Fd| fd.file.info().flags & O_ASYNC != 0;
    files
        | those([
            (Fact::KernelThread, seen.kernel != 0),
            (Fact::Exiting, seen.exiting != 0),
            (Fact::Threads, seen.threads > 1),
            (Fact::OddThreads, seen.odd_threads != 0),
            (Fact::Children, seen.children > 0),
            (Fact::Traced, is_traced),
            (Fact::Tracer, seen.tracing != 0),
            (Fact::Vfork, seen.vforked != 0 || seen.vforking != 0 && besides == Besides::Stuck),
            (Fact::IntervalTimer, seen.itimers != 0),
            (Fact::OddTimer, seen.odd_timers != 0),
            (Fact::Seccomp, seen.seccomp != 0),
            (Fact::Namespaces, seen.other_namespaces != 0 || seen.user_ns_other != 0),
            (Fact::Root, outline.root != outline.init_root),
            (Fact::Uninterruptible, besides == Besides::Stuck),
            // A tracer stops it in the same way.
            (Fact::Stopped, seen.stopped != 0 && !is_traced),
            (Fact::FilesShared, seen.files_shared != 0),
            (Fact::DirectoryShared, seen.fs_shared != 0),
            (Fact::MemoryShared, seen.mm_shared != 0),
            (Fact::FileLock, outline.locks),
            (Fact::FileSignals, outline.fds.iter().any(sends_signals)),
            (Fact::IoUringContext, seen.io_uring != 0),
            (Fact::Architecture, seen.compat != 0),
            (Fact::SemaphoreUndo, seen.sysv_undo != 0),
            (Fact::Realtime, seen.real_time != 0),
            (Fact::TooManyFiles, outline.too_many_files),
            (Fact::NoPath, !has_place),
            (Fact::Keyed, seen.keyed != 0),
            (Fact::Confined, seen.confined != 0),
            (Fact::Sandbox, seen.sandboxed != 0),
            (Fact::Affinity, seen.affinity != 0),
            (Fact::Bound, seen.bound != 0),
            (Fact::Controls, seen.controls != 0),
            (Fact::ManyGroups, has_too_many_groups(seen)),
        ])
}

fn has_too_many_groups(seen: &kapi::task::Facts) -> bool {
    seen.groups_count as usize > netproto::msg::tree::GROUPS_MAX
        || seen.groups_count > NFS_GROUPS_MAX && seen.fsuid != 0 && !crate::tree::is_in_use()
}

/// Whether a path can be given to `open` elsewhere.
pub(crate) fn is_plain(path: &[u8]) -> bool {
    path.first() == Some(&b'/') && !path.ends_with(b" (deleted)")
}

fn of_memory(survey: &Survey, sharing: &Sharing, cause: Cause) -> Facts {
    let whole = those([
        (Fact::TooManyMappings, survey.too_many_mappings),
        (Fact::MappedFileLock, survey.locks),
        (Fact::NoPath, survey.exe.info().unlinked != 0),
    ]);
    let plain = survey.mappings.iter().filter(|mapping| !mapping.special);
    plain.fold(whole, |all, mapping| all | of_mapping(mapping, sharing, cause))
}

fn of_mapping(mapping: &Mapping, sharing: &Sharing, cause: Cause) -> Facts {
    let has = |bits: u64| mapping.flags & bits != 0;
    let is_odd = mapping.file.is_none() && !mapping.anon;
    let goes_along = super::manifest::segment(mapping, sharing).is_some()
        || cause == Cause::Homeward && files::stored_to(mapping).is_some();
    let stays = mapping.file.as_ref().filter(|_| !goes_along);
    let has_no_name = stays.is_some_and(|file| {
        let info = file.info();
        info.unlinked != 0 || info.nameless != 0 || info.kind != fileref::KIND_REGULAR
    });
    those([
        (Fact::SharedMapping, stays.is_some() && has(vm::SHARED) && has(vm::WRITE | vm::MAYWRITE)),
        (Fact::DeletedMapping, has_no_name),
        (Fact::MappingKind, is_odd || has(STRANGE)),
        (Fact::BoundMapping, has(vm::POLICY)),
        (Fact::HugePages, has(vm::HUGETLB)),
        (Fact::UserFaultMapping, has(vm::UFFD)),
        (Fact::DeviceMapping, has(vm::PFNMAP | vm::IO | vm::MIXEDMAP)),
    ])
}

/// What an open file is, if it can't be used from another node.
fn of_file(fd: &Fd) -> Option<Fact> {
    let info = fd.file.info();
    match info.kind {
        fileref::KIND_SOCKET => Some(Fact::Socket),
        _ if files::is_ours(&fd.file) => None,
        fileref::KIND_ANON => Some(of_anonymous(&fd.file.name())),
        _ if files::can_describe(&fd.file, &info) => None,
        _ if info.by_program != 0 || NODE_LOCAL.contains(&info.magic) => Some(Fact::NodeLocalFile),
        _ => Some(Fact::FileKind),
    }
}

fn of_anonymous(name: &[u8; 64]) -> Fact {
    const KINDS: [(&[u8], Fact); 8] = [
        (b"[eventpoll]", Fact::Epoll),
        (b"inotify", Fact::Notify),
        (b"[fanotify]", Fact::Notify),
        (b"[timerfd]", Fact::TimerFd),
        (b"[signalfd]", Fact::SignalFd),
        (b"[eventfd", Fact::EventFd),
        (b"[userfaultfd]", Fact::UserFaultFd),
        (b"[io_uring]", Fact::IoUring),
    ];
    let known = KINDS.iter().find(|(prefix, _)| name.starts_with(prefix));
    known.map_or(Fact::FileKind, |(_, kind)| *kind)
}
