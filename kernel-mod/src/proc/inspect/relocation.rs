//! The additional eligibility rules for moving a job's home, which must leave nothing behind.

use kapi::fd::{
    file_ref::{self, FileRef},
    pty,
};
use sched_migrate::eligible::{Fact, Object};

use crate::proc::{
    object::fd::{self, copied, handle, io_uring, node_socket, path, replaced, terminal},
    types::{
        outcome::Obstacles,
        sharing,
        terminals::Inner,
        tree::{Member, ProcessTree},
    },
};

/// Adds a blocker for each file of a process that would remain on this node.
#[inline(never)]
pub(crate) fn check(tree: &ProcessTree, member: &Member, obstacles: &mut Obstacles) {
    let snapshot = &member.snapshot;
    for fd in &snapshot.outline.fds {
        if tree.sharing.is_first_holder(member, &fd.file) {
            // These are opened when the restored process is in its Landlock sandbox again.
            let is_opened_late =
                || fd.file.fifo().is_some() || terminal::is_carried(tree, &fd.file);
            let is_denied = snapshot.outline.facts.sandboxed != 0 && is_opened_late()
                || terminal::is_out_of_reach(tree, member, &fd.file);
            let fact = match tree.terminals.find(&fd.file) {
                Some(inner) => inner_terminal(tree, member, &fd.file, inner),
                None => descriptor(tree, &fd.file).or(is_denied.then_some(Fact::HomeFile)),
            };
            fact.into_iter().for_each(|it| obstacles.add(it.about(Object::Descriptor(fd.fd))));
        }
    }
    if is_deleted(&snapshot.exe) && !replaced::is_copied(tree, &snapshot.exe) {
        obstacles.add(Fact::HomeDeleted.about(Object::Executable));
    }
    for (index, mapping) in (0..).zip(&snapshot.mappings) {
        let is_carried = sharing::segment(mapping, &tree.sharing).is_some()
            || io_uring::mapping(snapshot, mapping).is_some()
            || mapping.file.as_ref().is_some_and(|file| {
                replaced::is_copied(tree, file) || copied::applies_to(tree, file)
            });
        let fact = match &mapping.file {
            Some(file) if !is_carried && is_deleted(file) => Fact::HomeDeleted,
            Some(_) if !is_carried && handle::is_mapped_by_id(mapping) => Fact::HomeMapping,
            _ => continue,
        };
        obstacles.add(fact.about(Object::Mapping(index)));
    }
}

/// Finds a blocker that concerns the whole job instead of one process.
pub(crate) fn check_tree(tree: &ProcessTree) -> Option<Fact> {
    // The old home's cleanup would kill whatever has stayed behind.
    if tree.scope()?.has_others_in_job() {
        return Some(Fact::HomeSplit);
    }
    (tree.is_frozen && terminal::has_empty_foreground(tree)).then_some(Fact::HomeForeground)
}

/// Why an end of a terminal whose master is in the job cannot be recreated.
#[inline(never)]
fn inner_terminal(
    tree: &ProcessTree,
    member: &Member,
    file: &FileRef,
    Inner { state, files }: &Inner,
) -> Option<Fact> {
    // The root's helper opens the files, when it is in its Landlock sandbox again.
    let is_sandboxed = |it: &Member| it.snapshot.outline.facts.sandboxed != 0;
    // Only `/dev/tty` is opened by its own process, and by its path.
    let can_reopen = || {
        member.snapshot.outline.facts.sid.unsigned_abs() == state.session
            && tree.terminals.controls(member)
            && state.modes & (pty::EXCLUSIVE | pty::LOCKED) == 0
            && !is_sandboxed(member)
            && file.path().is_ok_and(|path| path == b"/dev/tty")
    };
    let has_others = tree.is_frozen && *files != state.open_files;
    Some(match () {
        () if file.info().tty_has_owner != 0 => Fact::HomeSignals,
        () if state.has_foreign_session || has_others => Fact::HomeTerminal,
        () if tree.is_used_outside(file) => Fact::HomeTerminal,
        () if state.lacks_scratch => Fact::HomeTerminalScratch,
        () if !state.is_supported => Fact::HomeTerminalMode,
        () if tree.is_frozen && state.has_pending_echo => Fact::HomeTerminalEcho,
        () if is_sandboxed(tree.all.first()?) => Fact::HomeFile,
        () if file.pty()?.role == pty::CONTROLLING && !can_reopen() => Fact::HomeFile,
        () => return None,
    })
}

/// This includes an open file that NFS has renamed instead of deleting it.
fn is_deleted(file: &FileRef) -> bool {
    let info = file.info();
    info.nameless == 0 && info.unlinked != 0
}

fn descriptor(tree: &ProcessTree, file: &FileRef) -> Option<Fact> {
    let info = file.info();
    // The system calls of a running tree hold references too, so they cannot be counted.
    let is_shared = tree.is_frozen && !tree.sharing.is_private(file);
    let is_copied = replaced::is_copied(tree, file);
    match info.kind {
        _ if info.tty_has_owner != 0 && terminal::is_carried(tree, file) => Some(Fact::HomeSignals),
        _ if fd::is_recreated(tree, file) => None,
        _ if info.is_tty != 0 && tree.copies_state => Some(Fact::HomeTerminal),
        _ if file.pipe().is_some() => tree.is_frozen.then_some(Fact::HomeFile),
        file_ref::KIND_SOCKET if tree.address.as_ref().is_some_and(|it| it.has(file)) => None,
        _ if node_socket::applies_to(tree, file) => node_socket::blocker(tree, file),
        file_ref::KIND_SOCKET => Some(Fact::HomeSocket),
        _ if is_deleted(file) && !is_copied => Some(Fact::HomeDeleted),
        _ if tree.sharing.is_pinned(file) => Some(Fact::HomeLock),
        _ if !path::applies_to(file, &info) && !is_copied => Some(Fact::HomeFile),
        _ if path::is_being_listed(&info) => {
            let has_ended = tree.copies_state && info.by_program == 0 && file.is_at_directory_end();
            (!has_ended).then_some(Fact::HomeDirectory)
        }
        file_ref::KIND_REGULAR if is_shared && !path::is_required(&info) => Some(Fact::HomeFile),
        _ => None,
    }
}
