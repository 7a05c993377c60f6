//! Restores a `vfork` that has not completed.
//!
//! A child that shares its parent's memory is a *borrower*, and the parent its *lender*. The child
//! has a restore helper like any other, which joins the lender's address space when it executes its
//! image. Both restorers are mapped wherever there is room, so the borrower's must not be mapped or
//! unmapped while the lender changes the layout. [`Stage`] orders these steps.

use kapi::{
    task::{binfmt::Bprm, current::CurrentTask, vfork},
    Errno, Result,
};
use netproto::{GlobalPid, Pid};

use super::{Incoming, Member};

/// How far a process has come with its address space.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    #[default]
    Empty,
    /// It has everything in the manifest, including the vDSO.
    Prepared,
    /// The restorers of the process and its borrowers are unmapped.
    Cleared,
    /// It has the changes of the freeze image.
    Applied,
    /// These restorers are mapped again.
    Mapped,
}

fn lender<'a>(incoming: &'a Incoming, member: &Member) -> Option<&'a Member> {
    let subject = member.is_borrower().then_some(&member.manifest.subject)?;
    incoming.member(GlobalPid { pid: subject.parent_pid, ..subject.process }).map(|it| &**it)
}

fn children<'a>(incoming: &'a Incoming, member: &Member) -> impl Iterator<Item = &'a Member> {
    let pid = member.process().pid;
    incoming.members.iter().map(|it| &**it).filter(move |it| it.manifest.subject.parent_pid == pid)
}

fn wait(incoming: &Incoming, other: &Member, stage: Stage) -> Result {
    incoming.wait(&other.wake, || other.progress.lock().stage >= stage)
}

/// Announces that a process has reached a stage.
pub(crate) fn reach(member: &Member, stage: Stage) {
    member.progress.lock().stage = stage;
    member.wake.wake_all();
}

/// Like [`reach`], once its borrowers have.
pub(crate) fn reach_with_borrowers(incoming: &Incoming, member: &Member, stage: Stage) -> Result {
    let mut borrowers = children(incoming, member).filter(|it| it.is_borrower());
    borrowers.try_for_each(|it| wait(incoming, it, stage)).map(|()| reach(member, stage))
}

/// Waits until the lender, if there is one, has reached a stage.
pub(crate) fn follow_lender(incoming: &Incoming, member: &Member, stage: Stage) -> Result {
    lender(incoming, member).map_or(Ok(()), |it| wait(incoming, it, stage))
}

/// Takes the exec of a borrower past its point of no return, and into the lender's address space.
#[inline(never)]
pub(crate) fn borrow(bprm: &Bprm<'_>, incoming: &Incoming, member: &Member) -> Result {
    let lender = lender(incoming, member).ok_or(Errno::EINVAL)?;
    wait(incoming, lender, Stage::Prepared)?;
    bprm.set_nondumpable();
    bprm.begin_in(member.manifest.task.personality, &lender.task()?)
}

/// Has the calling thread wait for its child before it runs, if it was in a `vfork`. Every thread
/// calls this before the commit.
#[inline(never)]
pub(crate) fn resume_wait(current: &CurrentTask, incoming: &Incoming, member: &Member) -> Result {
    if member.memory().is_ok_and(|it| it.vfork.is_some()) {
        vfork::ignore_parent_exec(current);
    }
    let is_awaited = |child: &&Member| {
        child.memory().is_ok_and(|it| it.vfork.is_some_and(|it| it.waiter == Pid(current.id())))
    };
    let child = children(incoming, member).find(is_awaited);
    child.map_or(Ok(()), |child| vfork::wait_for(current, &child.task()?))
}

/// Completes a process after the commit. A lender resumes before its borrower, and sets a dumpable
/// flag that they share. Either could otherwise undo the other's change of user.
pub(crate) fn release(current: &CurrentTask, incoming: &Incoming, member: &Member) {
    if let Some(state) = member.memory().ok().and_then(|it| it.vfork) {
        vfork::set_exit_signal(current, state.exit_signal);
    }
    let lender = lender(incoming, member);
    lender.into_iter().for_each(Member::wait_until_it_runs);
    if lender.is_none() || !vfork::shares_dumpable() {
        current.set_dumpable(member.manifest.creds.dumpable.into());
    }
}

/// Waits for the borrowers of a discarded tree, which could unmap the code of its surrogate.
pub(super) fn outlive_borrowers(incoming: &Incoming) {
    incoming.members.iter().filter(|it| it.is_borrower()).for_each(|it| it.outlast(|| false));
}
