//! Forks the restore helpers of a whole job, which may consist of several process trees.
//!
//! Nothing else runs in the job's PID namespace yet, so every session and process group can get its
//! original ID. A *stand-in* with the PID of a leader that has exited creates the session or group,
//! and exits when all members have joined.

mod plan;

use self::plan::Node;
use super::terminal;
use crate::host::sys;
use ckpt::id::Pid;
use ckpt::tree::{ProcessIds, INIT};
use ckpt::Manifest;
use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::wait::{waitpid, WaitStatus};
use nix::unistd::{self, pipe, read, setpgid, setsid, ForkResult};
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;

/// Runs in the first helper, which has the root's PID. Returns in each helper, with the index of
/// its process. None has attached to the image yet.
pub(super) fn fork_all(members: &[Manifest]) -> nix::Result<usize> {
    let zombies = zombies_of(members);
    let ids: Vec<ProcessIds> = members.iter().map(ids_of).collect();
    let nodes = plan::nodes(&ids, &zombies).ok_or(Errno::EBADMSG)?;
    let (all_forked, all_joined) = (Barrier::new()?, Barrier::new()?);
    let Node { ids: own, member } = fork_nodes(&nodes, members)?;
    all_forked.wait()?;
    // Zombies do not exist yet. The restorer joins their groups.
    if ![own.pid, Pid(0)].contains(&own.group) && !zombies.contains(&own.group) {
        join(own.group)?;
    }
    all_joined.wait()?;
    let Some(index) = member else { std::process::exit(0) };
    // The module may make this process the peer of a Unix socket. `SO_PEERPIDFD` works after its
    // exit only if pidfs knows its PID, and a module cannot register one.
    drop(sys::pidfd_open(own.pid.0.cast_signed())?);
    // This marks the descendants as having a subreaper, in case the module restores that flag. It
    // comes last, because the orphans would have been adopted.
    if ids.iter().any(|it| it.parent == own.pid) {
        prctl::set_child_subreaper(true)?;
    }
    terminal::drop_if_given_up(&members[0].subject, &members[index].subject)?;
    Ok(index)
}

/// Whether [`fork_all`] can give these processes their sessions and groups.
pub(crate) fn can_fork_all(members: &[Manifest]) -> bool {
    plan::nodes(&members.iter().map(ids_of).collect::<Vec<_>>(), &zombies_of(members)).is_some()
}

fn zombies_of(members: &[Manifest]) -> BTreeSet<Pid> {
    let states = members.iter().flat_map(Manifest::memory).map(|it| &it.process_state);
    states.flat_map(|it| &it.zombies).map(|it| it.pid).collect()
}

fn ids_of(Manifest { subject, .. }: &Manifest) -> ProcessIds {
    let (group, session) = (subject.group_pid, subject.session_pid);
    ProcessIds { pid: subject.process.pid, parent: subject.parent_pid, group, session }
}

/// Returns in each process of the plan, when it has forked those that it creates.
fn fork_nodes(nodes: &[Node], members: &[Manifest]) -> nix::Result<Node> {
    // The kernel could choose a PID for a temporary parent that another process needs.
    let used: BTreeSet<u32> = nodes.iter().map(|it| it.ids.pid.0).collect();
    let spare_pids = || (INIT.0 + 1..).filter(|pid| !used.contains(pid));
    let fork_from = |creator: Pid| -> nix::Result<Option<Node>> {
        for (node, spare_pid) in nodes.iter().zip(spare_pids()) {
            let is_first_helper = creator == INIT && node.member == Some(0);
            let is_child = match node.ids.parent {
                _ if node.creator() != creator || is_first_helper => false,
                INIT => fork_orphan(node.ids.pid, spare_pid)?,
                _ => fork(node.ids.pid.0)?.is_child(),
            };
            if is_child {
                return Ok(Some(*node));
            }
        }
        Ok(None)
    };
    let mut own = match fork_from(INIT)? {
        Some(node) => node,
        None if nodes[0].creator() == INIT => nodes[0],
        // The leader of the root's session needs this PID, to fork the root again.
        None => std::process::exit(0),
    };
    loop {
        if own.ids.session == own.ids.pid {
            setsid()?;
        } else if own.ids.group == own.ids.pid {
            join(own.ids.pid)?;
        }
        if own.member == Some(0) {
            terminal::acquire(&members[0].subject)?;
        }
        match fork_from(own.ids.pid)? {
            Some(child) => own = child,
            None => return Ok(own),
        }
    }
}

fn join(group: Pid) -> nix::Result<()> {
    setpgid(unistd::Pid::this(), unistd::Pid::from_raw(group.0.cast_signed()))
}

/// Forks a child of the init through a temporary parent, and returns whether this is that child.
fn fork_orphan(pid: Pid, spare_pid: u32) -> nix::Result<bool> {
    let ForkResult::Parent { child } = fork(spare_pid)? else {
        return match fork(pid.0) {
            Ok(ForkResult::Child) => Ok(true),
            other => std::process::exit(other.map_or_else(|errno| errno as i32, |_| 0)),
        };
    };
    match waitpid(child, None)? {
        WaitStatus::Exited(_, 0) => Ok(false),
        WaitStatus::Exited(_, errno) => Err(Errno::from_raw(errno)),
        _ => Err(Errno::ECHILD),
    }
}

/// Holds the processes that have inherited it back until each has arrived or failed.
struct Barrier {
    reader: OwnedFd,
    writer: OwnedFd,
}

impl Barrier {
    fn new() -> nix::Result<Self> {
        pipe().map(|(reader, writer)| Self { reader, writer })
    }

    fn wait(self) -> nix::Result<()> {
        drop(self.writer);
        read(&self.reader, &mut [0]).map(drop)
    }
}

/// A whole job arrives in a PID namespace without proxies, so there is no task to wait for.
fn fork(pid: u32) -> nix::Result<ForkResult> {
    super::pid::fork(pid, || false)
}
