//! The terminal of a job whose home moves. The new home's daemon has created a terminal with the
//! same name and state, so its descriptors are opened there by path. In any other move a terminal
//! stays on its node, and is used through a proxy. For the terminals that the job has created
//! itself, see [`super::pty`].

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
        && tree.terminals.find(file).is_none()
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

/// Describes a file that is opened by its path.
#[inline(never)]
pub(super) fn describe(file: &FileRef) -> Result<FileKind> {
    let (path, flags) = (Bytes::from(file.path()?), file.info().flags);
    Ok(FileKind::Device(Device { path, flags: flags & super::path::FLAGS_KEPT }))
}

/// A process whose terminal is neither the root's nor an inner one cannot move at all.
pub(crate) fn role(tree: &ProcessTree, member: &Member) -> TerminalRole {
    match member.task.terminal().filter(|_| tree.is_relocation) {
        None => TerminalRole::None,
        Some(_) if tree.terminals.controls(member) => TerminalRole::Inner,
        Some(it) if it.foreground == member.task.group() => TerminalRole::Foreground,
        Some(_) => TerminalRole::Background,
    }
}

/// Whether a terminal's foreground process group has no member. The restore would then leave the
/// leader's group in the foreground.
pub(crate) fn has_empty_foreground(tree: &ProcessTree) -> bool {
    let has = |wanted| tree.all.iter().any(|member| role(tree, member) == wanted);
    let exists = |group: u32| {
        tree.all.iter().any(|it| {
            it.task.group() == group || it.zombies.iter().any(|z| z.leads_group && z.pid.0 == group)
        })
    };
    has(TerminalRole::Background) && !has(TerminalRole::Foreground)
        || tree.terminals.iter().any(|it| it.state.session != 0 && !exists(it.state.foreground))
}

/// Puts the group of a restored process into the foreground, if it was there. The restore helper
/// has acquired the terminal, but the process joins its group only during the freeze.
pub(crate) fn restore_foreground(task: &Task, subject: &Subject) -> Result {
    match subject.terminal {
        TerminalRole::Foreground => task.set_foreground(subject.group_pid.0),
        TerminalRole::None | TerminalRole::Background | TerminalRole::Inner => Ok(()),
    }
}
