//! The eligibility rules for open file descriptors.

use kapi::fd::{
    file_locks::Locks,
    file_ref::{self, FileInfo, FileRef},
};
use sched_migrate::{
    eligible::{Fact, Object, Purpose},
    guard::O_ASYNC,
};

use super::Findings;
use crate::proc::{
    object::{
        fd::{self, dump, handle, kernel_file, path, sigio},
        held,
    },
    types::{
        file::{has_sigio, is_proxy},
        process::Outline,
    },
};

pub(super) fn check(outline: &Outline, findings: &mut Findings<'_>) {
    findings.note(Object::Process, &[(Fact::TooManyFiles, outline.too_many_files)]);
    for (object, _) in &outline.locks {
        // For a tree, see `locks::check`.
        findings.note(*object, &[(Fact::FileLock, true)]);
    }
    let moves_home = findings.returns_home && findings.purpose == Purpose::Move;
    for fd in &outline.fds {
        let (object, info) = (Object::Descriptor(fd.fd), fd.file.info());
        if info.kind == file_ref::KIND_SOCKET && info.flags & fd::O_PATH == 0 {
            // For a tree, see `fd::check`. A set-ID program cannot run here instead, so it takes a
            // forwarded socket along as it does a pipe.
            let can_follow = findings.returns_home && is_proxy(&fd.file) && !has_sigio(&info);
            findings.note(object, &[(Fact::Socket, !can_follow)]);
            continue;
        }
        // An exec usually shares its objects with its parent. For a tree, see `fd::check`.
        let fact = match fd::blocker_if_shared(&fd.file, &info) {
            Some(fact) => Some(fact).filter(|_| findings.purpose == Purpose::Exec),
            None if moves_home && handle::is_directory_of_home(&fd.file) => None,
            None if moves_home && held::is_bare_path(&fd.file) => None,
            None if findings.tree.is_some_and(|it| kernel_file::is_carried(it, &fd.file)) => None,
            None => unsupported(&fd.file, &info),
        };
        if let Some(fact) = fact {
            findings.note(object, &[(fact, true)]);
        }
        if findings.purpose == Purpose::Move && sigio::applies_to(&fd.file, &info) {
            continue;
        }
        // A lease sets an owner too, and is reported as a lease.
        let is_leased = |(it, locks): &(Object, Locks)| *it == object && locks.has(Locks::LEASE);
        let has_owner = info.has_owner != 0 && !outline.locks.iter().any(is_leased);
        let is_directory = info.kind == file_ref::KIND_DIR;
        let signals = [
            (Fact::FileSignals, info.flags & O_ASYNC != 0),
            (Fact::Dnotify, has_owner && is_directory),
            (Fact::FileOwner, has_owner && !is_directory),
        ];
        findings.note(object, &signals);
    }
}

/// Why the file cannot be used from another node, as far as that is known without a lookup.
fn unsupported(file: &FileRef, info: &FileInfo) -> Option<Fact> {
    match info.kind {
        _ if is_proxy(file) => None,
        file_ref::KIND_ANON => Some(anonymous(&file.name())),
        _ if kernel_file::applies_to(file, info) => None,
        _ if kernel_file::is_in_view(info) && !kernel_file::can_serve(file) => {
            Some(Fact::NodeLocalFile)
        }
        _ if path::is_node_local(info) && file.is_polled() => Some(Fact::NodeLocalFile),
        _ if dump::can_export(file, info) => path::blocker(file, info),
        _ if info.by_program != 0 => Some(Fact::FuseFile),
        _ if path::is_node_local(info) => Some(Fact::NodeLocalFile),
        _ => path::blocker(file, info).or(Some(Fact::FileKind)),
    }
}

fn anonymous(name: &[u8; 64]) -> Fact {
    const KINDS: [(&[u8], Fact); 3] = [
        (b"inotify", Fact::Inotify),
        (b"[fanotify]", Fact::Fanotify),
        (b"[userfaultfd]", Fact::UserFaultFd),
    ];
    let known = KINDS.iter().find(|(prefix, _)| name.starts_with(prefix));
    known.map_or(Fact::FileKind, |(_, kind)| *kind)
}
