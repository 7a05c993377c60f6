//! Forks one restore helper for each process of a tree, with its original PID, session and process
//! group.

use super::helper::Place;
use super::orphans::Orphans;
use super::terminal;
use crate::host::sys;
use crate::kernel::Device;
use ckpt::object::process_state::Zombie;
use ckpt::object::subject::Subject;
use ckpt::tree::INIT;
use ckpt::Manifest;
use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::signal::{kill, SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::{waitid, waitpid, Id, WaitPidFlag, WaitStatus};
use nix::unistd::{getpgrp, getsid, setpgid, setsid, ForkResult, Pid};
use std::collections::BTreeSet;

/// Forks the helpers of all processes. Returns in each helper, with the index of its process.
pub(super) fn fork_all(
    device: &Device,
    image: u64,
    members: &[Manifest],
    place: Place,
) -> nix::Result<usize> {
    let root = &members[0].subject;
    let is_early = |subject: &Subject| {
        subject.parent_pid == root.process.pid && ckpt::tree::is_in_former_group(subject, members)
    };
    let mut own = 0;
    // Children that have stayed in the group which the root has left can only inherit it.
    if members.iter().any(|member| is_early(&member.subject)) {
        // After a failed return the surrogate has left that group too.
        if place == Place::Fresh || getpgrp() == Pid::this() {
            join_new_group()?;
        }
        for (index, Manifest { subject, .. }) in members.iter().enumerate() {
            if is_early(subject) && fork_member(device, image, subject)? {
                own = index;
                break;
            }
        }
    }
    if own == 0 {
        // Otherwise the root would adopt the orphans.
        prctl::set_child_subreaper(false)?;
        place_root(root, place)?;
        terminal::acquire(root)?;
    }
    let fork_children = |parent: usize| {
        for (index, Manifest { subject, .. }) in members.iter().enumerate() {
            if subject.parent_pid != members[parent].subject.process.pid || is_early(subject) {
                continue;
            }
            // Orphans are forked before the children that share their group.
            let is_first_of_group = || {
                let others = members.iter().enumerate().map(|(at, it)| (at, &it.subject));
                let mut earlier = others.filter(|(at, it)| *at < index || it.parent_pid == INIT);
                earlier.all(|(_, it)| it.group_pid != subject.group_pid)
            };
            let is_child = match subject.is_group_leaderless && is_first_of_group() {
                true => fork_with_group(device, image, subject)?,
                false => fork_member(device, image, subject)?,
            };
            if is_child {
                return Ok(Some(index));
            }
        }
        nix::Result::Ok(None)
    };
    let orphans = Orphans { device, image, members };
    while let Some(child) =
        orphans.fork_for(own)?.map_or_else(|| fork_children(own), |it| Ok(Some(it)))?
    {
        own = child;
    }
    terminal::drop_if_given_up(root, &members[own].subject)?;
    Ok(own)
}

/// Like [`fork_member`], for the first member of a group whose leader has exited. A temporary child
/// with the leader's PID creates the group.
fn fork_with_group(device: &Device, image: u64, subject: &Subject) -> nix::Result<bool> {
    let ForkResult::Parent { child: leader } = fork(device, image, subject.group_pid.0)? else {
        std::process::exit(0)
    };
    setpgid(leader, leader)?;
    if fork_member(device, image, subject)? {
        return Ok(true);
    }
    // The member joins by itself too, and has done so if it is past its exec.
    match setpgid(Pid::from_raw(subject.process.pid.0.cast_signed()), leader) {
        Ok(()) | Err(Errno::EACCES) => waitpid(leader, None).map(|_| false),
        Err(errno) => Err(errno),
    }
}

/// Forks the helper of a child, and returns whether this is the child.
fn fork_member(device: &Device, image: u64, subject: &Subject) -> nix::Result<bool> {
    // A child records at its fork whether an ancestor may be a subreaper. The flag also keeps the
    // exits of a discarded tree from being reported outside it. The module later restores the
    // original value.
    prctl::set_child_subreaper(true)?;
    if fork(device, image, subject.process.pid.0)?.is_parent() {
        return Ok(false);
    }
    device.image_attach(image)?;
    if subject.group_pid == subject.process.pid {
        lead(subject)?;
    } else if subject.is_group_leaderless {
        setpgid(Pid::this(), Pid::from_raw(subject.group_pid.0.cast_signed()))?;
    }
    Ok(true)
}

/// Puts the root of the tree into its process group and session. It leads one only if it did
/// before: `setsid` fails for a leader, and the next move must find out what the program has done.
fn place_root(subject: &Subject, place: Place) -> nix::Result<()> {
    let (own, pid) = (Pid::this(), subject.process.pid);
    match place {
        Place::Fresh if subject.group_pid == pid => lead(subject),
        Place::Fresh => join_new_group(),
        // The surrogate follows what its process has done elsewhere. That stays true even if this
        // move fails.
        Place::Home if subject.session_pid == pid && getsid(None)? != own => setsid().map(drop),
        Place::Home if subject.group_pid == pid && getpgrp() != own => lead_group(),
        Place::Home => Ok(()),
    }
}

/// Leaves the group of the job's init, which unrelated trees would share, for a new one without a
/// leader. A child lends the group its ID; it is a member until it is reaped.
fn join_new_group() -> nix::Result<()> {
    let child = sys::exited_child()?;
    let joined = setpgid(child, child).and_then(|()| setpgid(Pid::this(), child));
    waitpid(child, None).and(joined)
}

/// Removes the `SIGCHLD` that the helper's own children have caused. Any other pending signal was
/// sent to the surrogate and is meant for the process.
pub(super) fn drop_child_signal() -> nix::Result<()> {
    let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
    match SignalFd::with_flags(&SigSet::from(Signal::SIGCHLD), flags)?.read_signal()? {
        Some(taken) if taken.ssi_code <= libc::SI_USER => kill(Pid::this(), Signal::SIGCHLD),
        _ => Ok(()),
    }
}

/// Makes the helper the leader of a session if the process was one, and otherwise of a group.
pub(super) fn lead(subject: &Subject) -> nix::Result<()> {
    match subject.session_pid == subject.process.pid {
        true => setsid().map(drop),
        false => lead_group(),
    }
}

pub(super) fn lead_group() -> nix::Result<()> {
    setpgid(Pid::from_raw(0), Pid::from_raw(0))
}

/// Forks a child that exits as the zombie did.
pub(super) fn make_zombie(
    device: &Device,
    image: u64,
    zombie: &Zombie,
    is_whole_job: bool,
) -> nix::Result<()> {
    let is_awaited = || !is_whole_job && device.has_image(image);
    let ForkResult::Parent { child } = super::pid::fork(zombie.pid.0, is_awaited)? else {
        zombie.leads_group.then(lead_group).transpose()?;
        // The module makes the task exit during this call.
        return device.image_attach(image).and(Err(Errno::EINVAL));
    };
    wait_for_zombie(child, zombie)
}

/// Creates the groups whose only members are zombies of the caller. A temporary child has the PID
/// of the leader. The restorer puts zombies into all other groups.
pub(super) fn group_zombies(
    device: &Device,
    image: u64,
    zombies: &[Zombie],
    members: &[Manifest],
) -> nix::Result<()> {
    let groups: BTreeSet<_> = zombies.iter().map(|it| it.joins).filter(|it| it.0 != 0).collect();
    for group in groups.into_iter().filter(|it| ckpt::tree::is_group_of_zombies(members, *it)) {
        let ForkResult::Parent { child: leader } = fork(device, image, group.0)? else {
            std::process::exit(0)
        };
        setpgid(leader, leader)?;
        for zombie in zombies.iter().filter(|it| it.joins == group) {
            setpgid(Pid::from_raw(zombie.pid.0.cast_signed()), leader)?;
        }
        waitpid(leader, None)?;
    }
    Ok(())
}

/// Waits until a child has exited as the zombie did, without reaping it.
pub(super) fn wait_for_zombie(child: Pid, zombie: &Zombie) -> nix::Result<()> {
    let status = i32::from(zombie.status);
    let ended = waitid(Id::Pid(child), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT);
    match ended == WaitStatus::from_raw(child, status) {
        true => Ok(()),
        false => Err(Errno::ECHILD),
    }
}

pub(super) fn fork(device: &Device, image: u64, pid: u32) -> nix::Result<ForkResult> {
    super::pid::fork(pid, || device.has_image(image))
}
