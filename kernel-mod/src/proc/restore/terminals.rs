//! Creates the inner terminals of a job.
//!
//! The root's helper does that for all processes, because a master can come after its slaves in the
//! image, and because the numbers have to be allocated together. It leaves each open file with the
//! process whose table describes it.

use alloc::{sync::Arc, vec::Vec};

use ckpt::{
    object::{
        fd::{pty::Master, FileKind},
        subject::TerminalRole,
    },
    FreezeImage,
};
use kapi::{
    alloc::collected,
    task::{current::CurrentTask, Task},
    Errno, Result,
};

use super::incoming::{Incoming, Member};
use crate::proc::object::{creds, fd::pty};

/// Returns when the terminals exist, if this process depends on them. That includes one which is
/// going to create a hung-up terminal, and would use up a number.
#[inline(never)]
pub(super) fn provide(current: &CurrentTask, incoming: &Incoming, member: &Member) -> Result {
    let root = incoming.root();
    if member.process() == root.process() {
        create_all(current, incoming)?;
        root.progress.lock().has_terminals = true;
        root.wake.wake_all();
        return Ok(());
    }
    let is_terminal = |kind: &FileKind| {
        matches!(kind, FileKind::PtyMaster(_) | FileKind::PtySlave(_) | FileKind::HungUpTerminal(_))
    };
    let depends = member.manifest.subject.terminal == TerminalRole::Inner
        || member.freeze_image()?.files.descriptions.iter().any(is_terminal);
    incoming.wait(&root.wake, || !depends || root.progress.lock().has_terminals)
}

/// Each description, with its process and its index there.
fn descriptions<'a>(
    incoming: &'a Incoming,
    images: &'a [Arc<FreezeImage>],
) -> impl Iterator<Item = (&'a Member, u32, &'a FileKind)> {
    incoming.members.iter().zip(images).flat_map(|(member, image)| {
        (0..).zip(&image.files.descriptions).map(move |(index, kind)| (&**member, index, kind))
    })
}

fn create_all(current: &CurrentTask, incoming: &Incoming) -> Result {
    let images = collected(incoming.members.iter().map(|it| it.freeze_image()))?;
    let saved = collected(descriptions(incoming, &images).filter_map(|(member, index, kind)| {
        let FileKind::PtyMaster(master) = kind else { return None };
        Some(Ok((member, index, master)))
    }))?;
    if saved.is_empty() {
        return Ok(());
    }
    let numbers = collected(saved.iter().map(|(.., master)| Ok(master.number)))?;
    let creds = creds::prepare(current, &incoming.root().manifest.creds)?;
    let masters = current.with_creds(creds, || pty::open_masters(current, &numbers))?;
    for (member, index, kind) in descriptions(incoming, &images) {
        let FileKind::PtySlave(slave) = kind else { continue };
        let master = numbers.iter().zip(&masters).find(|(number, _)| **number == slave.number);
        let file = current.open_pty_slave(master.ok_or(Errno::EINVAL)?.1, slave.flags)?;
        member.second_ends.lock().insert(index, file)?;
    }
    for ((member, index, state), master) in saved.into_iter().zip(masters) {
        pty::restore(&master, state, &session_of(incoming, state)?)?;
        member.second_ends.lock().insert(index, master)?;
    }
    Ok(())
}

/// The helpers of the processes that a terminal controls, beginning with their leader.
fn session_of(incoming: &Incoming, terminal: &Master) -> Result<Vec<Task>> {
    let members = incoming.members.iter().filter(|it| {
        let subject = &it.manifest.subject;
        subject.terminal == TerminalRole::Inner && subject.session_pid == terminal.session
    });
    let leader = members.clone().filter(|it| it.process().pid == terminal.session);
    let others = members.filter(|it| it.process().pid != terminal.session);
    collected(leader.chain(others).map(|it| it.task()))
}
