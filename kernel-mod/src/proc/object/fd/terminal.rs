//! The terminal of a job whose home moves. The new home's daemon has created a terminal with the
//! same name and state, so its descriptors are opened there by path. In any other move a terminal
//! stays on its node, and is used through a proxy.

use ckpt::{
    object::{
        fd::{path::Device, FileKind},
        subject::{Subject, TerminalRole},
    },
    Bytes,
};
use holon_uapi::relocate::TERMINAL_PATH;
use kapi::{fd::file_ref::FileRef, task::Task, Result};

use crate::proc::types::tree::{Member, ProcessTree};

/// Whether the file is the controlling terminal of the tree's root, under one of its usual names.
#[inline(never)]
pub(crate) fn is_carried(tree: &ProcessTree, file: &FileRef) -> bool {
    let is_usual = |path: &[u8]| path == TERMINAL_PATH.as_bytes() || path == b"/dev/tty";
    tree.is_relocation
        && tree.all.first().is_some_and(|root| root.task.is_controlled_by(file))
        && file.path().is_ok_and(|path| is_usual(&path))
}

/// Whether the file belongs to a terminal that has been hung up, and the target creates another.
/// A process in a Landlock sandbox could not open that.
pub(super) fn is_hung_up(tree: &ProcessTree, file: &FileRef) -> bool {
    let is_denied = |it: &Member| {
        it.snapshot.outline.facts.sandboxed != 0 && tree.sharing.is_first_holder(it, file)
    };
    tree.copies_state && file.is_hung_up() && !tree.all.iter().any(is_denied)
}

/// Whether it is `/dev/tty`, and the process could not open that again for lack of a controlling
/// terminal.
pub(crate) fn is_out_of_reach(tree: &ProcessTree, member: &Member, file: &FileRef) -> bool {
    is_carried(tree, file)
        && member.task.terminal().is_none()
        && file.path().is_ok_and(|path| path == b"/dev/tty")
}

/// Describes a file for which [`is_carried`] holds.
#[inline(never)]
pub(super) fn describe(file: &FileRef) -> Result<FileKind> {
    let (path, flags) = (Bytes::from(file.path()?), file.info().flags);
    Ok(FileKind::Device(Device { path, flags: flags & super::path::FLAGS_KEPT }))
}

/// A process that has a terminal other than the root's cannot move at all.
pub(crate) fn role(tree: &ProcessTree, member: &Member) -> TerminalRole {
    match member.task.terminal().filter(|_| tree.is_relocation) {
        None => TerminalRole::None,
        Some(it) if it.foreground == member.task.group() => TerminalRole::Foreground,
        Some(_) => TerminalRole::Background,
    }
}

/// Whether the terminal's foreground process group has no living member. The restore would then
/// leave the root's group in the foreground.
pub(crate) fn has_empty_foreground(tree: &ProcessTree) -> bool {
    let has = |wanted| tree.all.iter().any(|member| role(tree, member) == wanted);
    has(TerminalRole::Background) && !has(TerminalRole::Foreground)
}

/// Puts the group of a restored process into the foreground, if it was there. The restore helper
/// has acquired the terminal, but the process joins its group only during the freeze.
pub(crate) fn restore_foreground(task: &Task, subject: &Subject) -> Result {
    match subject.terminal {
        TerminalRole::Foreground => task.set_foreground(subject.group_pid.0),
        TerminalRole::None | TerminalRole::Background => Ok(()),
    }
}
