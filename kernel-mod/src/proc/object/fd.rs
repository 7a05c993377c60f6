//! Open files: how each kind is recognized, refused, dumped and restored.
//!
//! A file gets to the target in one of three ways. A file of the job's file system is opened again
//! ([`path`], [`handle`]). A kernel object that only the tree uses is created anew with the same
//! state ([`pipe`], [`fifo`], [`socket`], [`terminal`], [`pty`] and the kinds in [`OBJECTS`]). Any
//! other file stays on its node, and is used through a proxy ([`remote`]).

pub(crate) mod connection;
pub(crate) mod copied;
pub(crate) mod dump;
pub(crate) mod epoll;
mod eventfd;
pub(crate) mod fifo;
pub(crate) mod handle;
pub(crate) mod inotify;
pub(crate) mod io_uring;
pub(crate) mod kernel_file;
pub(crate) mod node_socket;
pub(crate) mod opener;
pub(crate) mod own_memory;
pub(crate) mod path;
pub(crate) mod pidfd;
pub(crate) mod pipe;
pub(crate) mod pty;
pub(crate) mod remote;
pub(crate) mod replaced;
pub(crate) mod sigio;
mod signalfd;
pub(crate) mod socket;
pub(crate) mod terminal;
pub(crate) mod timerfd;
mod unix;
pub(crate) mod unix_restore;

use ckpt::object::fd::FileKind;
use kapi::{
    fd::file_ref::{self, FileInfo, FileRef},
    Errno,
};
use sched_migrate::eligible::{Fact, Object};

use crate::proc::types::{
    outcome::Obstacles,
    tree::{Member, ProcessTree},
};

pub(crate) const O_PATH: u32 = 0o10_000_000;

/// Why an object cannot be dumped.
enum Refusal {
    Blocked(Fact),
    Failed(Errno),
}

impl From<Errno> for Refusal {
    fn from(errno: Errno) -> Self {
        Self::Failed(errno)
    }
}

/// The first process of a tree that has an object open.
#[derive(Clone, Copy)]
struct Holder<'a> {
    member: &'a Member,
    tree: &'a ProcessTree,
}

/// A kind of kernel object that no proxy can stand for.
struct ObjectKind {
    matches: fn(&FileRef, &FileInfo) -> bool,
    /// The blocker if a process that stays behind has it open too.
    shared: Fact,
    describe: fn(Holder<'_>, &FileRef) -> Result<FileKind, Refusal>,
}

static OBJECTS: [&ObjectKind; 7] = [
    &kernel_file::ABSENT_KIND,
    &epoll::KIND,
    &eventfd::KIND,
    &io_uring::KIND,
    &pidfd::KIND,
    &signalfd::KIND,
    &timerfd::KIND,
];

fn kind_of(file: &FileRef, info: &FileInfo) -> Option<&'static ObjectKind> {
    // An `O_PATH` descriptor from `/proc/PID/fd` has the object's name, but none of its state.
    OBJECTS.into_iter().find(|kind| info.flags & O_PATH == 0 && (kind.matches)(file, info))
}

/// Like [`kind_of`], with the objects that stay on the job's home unless that moves.
fn kind_in(tree: &ProcessTree, file: &FileRef, info: &FileInfo) -> Option<&'static ObjectKind> {
    let of_home = || match info.kind {
        file_ref::KIND_SOCKET => Some(&unix::KIND).filter(|_| !socket::is_private_pair(tree, file)),
        _ => Some(&inotify::KIND),
    };
    let of_home = tree.copies_state.then(of_home).flatten();
    of_home.filter(|kind| (kind.matches)(file, info)).or_else(|| kind_of(file, info))
}

/// Whether it is an anonymous inode of this name.
fn is_named(file: &FileRef, info: &FileInfo, name: &[u8]) -> bool {
    info.kind == file_ref::KIND_ANON && file.name().starts_with(name)
}

/// If the file is an object that moves only with all of its users, the blocker for sharing it.
pub(crate) fn blocker_if_shared(file: &FileRef, info: &FileInfo) -> Option<Fact> {
    let is_of_kernel =
        || kernel_file::needs_all_users(file, info) || own_memory::applies_to(file, info);
    kind_of(file, info)
        .map(|kind| kind.shared)
        .or_else(|| is_of_kernel().then_some(Fact::NodeLocalFile))
}

/// Whether the target creates the file anew, provided that the tree can move at all.
pub(crate) fn is_recreated(tree: &ProcessTree, file: &FileRef) -> bool {
    let info = file.info();
    kind_in(tree, file, &info).is_some()
        || tree.sharing.is_private_pipe(file)
        || fifo::is_carried(tree, file)
        || kernel_file::is_carried(tree, file)
        || terminal::is_carried(tree, file)
        || terminal::is_hung_up(tree, file)
        || tree.terminals.find(file).is_some()
        || info.kind == file_ref::KIND_SOCKET && socket::is_private_pair(tree, file)
}

/// Whether it is a kind of object that needs nothing from a file system.
pub(crate) fn is_self_contained(file: &FileRef) -> bool {
    file.pipe().is_some() || kind_of(file, &file.info()).is_some()
}

/// Whether the process has an epoll instance.
pub(crate) fn has_epoll(member: &Member) -> bool {
    member.snapshot.outline.fds.iter().any(|fd| (epoll::KIND.matches)(&fd.file, &fd.file.info()))
}

/// Adds a blocker for each object of a process that cannot move.
#[inline(never)]
pub(crate) fn check(tree: &ProcessTree, member: &Member, obstacles: &mut Obstacles) {
    if let Some(fact) = io_uring::stray_use(tree, member) {
        obstacles.add(fact.about(Object::Process));
    }
    for fd in &member.snapshot.outline.fds {
        if !tree.sharing.is_first_holder(member, &fd.file) {
            continue;
        }
        let info = fd.file.info();
        if info.kind == file_ref::KIND_SOCKET && info.flags & O_PATH == 0 {
            let fact = socket::blocker(tree, &fd.file);
            fact.into_iter().for_each(|it| obstacles.add(it.about(Object::Descriptor(fd.fd))));
        }
        if let Some(fact) = sigio::blocker(tree, &fd.file, &info) {
            obstacles.add(fact.about(Object::Descriptor(fd.fd)));
        }
        let holder = Holder { member, tree };
        if kernel_file::must_stay(holder, &fd.file, &info)
            || own_memory::must_stay(holder, fd, &info)
        {
            obstacles.add(Fact::NodeLocalFile.about(Object::Descriptor(fd.fd)));
        }
        // An inotify instance stays where it is, and a process returns there to change it.
        if fd.file.is_inotify() && !tree.is_at_home {
            obstacles.add(Fact::InotifyAway.about(Object::Descriptor(fd.fd)));
        }
        let Some(kind) = kind_in(tree, &fd.file, &info) else { continue };
        let fact = match () {
            () if tree.is_used_outside(&fd.file) => kind.shared,
            () if fd.file.is_polled() && !tree.all.iter().any(has_epoll) => kind.shared,
            () => match (kind.describe)(holder, &fd.file) {
                Err(Refusal::Blocked(fact)) => fact,
                // The dump reports any other failure.
                Ok(_) | Err(Refusal::Failed(_)) => continue,
            },
        };
        obstacles.add(fact.about(Object::Descriptor(fd.fd)));
    }
}
