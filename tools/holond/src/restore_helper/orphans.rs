//! Forks the restore helpers of a tree's orphans, through temporary parents. These also stand in
//! for the leaders of sessions and process groups that have exited.

use super::descendants::{fork, lead, lead_group, wait_for_zombie};
use crate::host::sys;
use crate::kernel::Device;
use ckpt::object::process_state::Zombie;
use ckpt::object::subject::Subject;
use ckpt::tree::INIT;
use ckpt::Manifest;
use netproto::Pid;
use nix::errno::Errno;
use nix::sys::wait::{waitpid, WaitStatus};
use nix::unistd::{pipe, read, setsid, write, ForkResult};
use std::collections::BTreeMap;

/// In a new helper, the index of its process. `None` in the caller.
type Forked = nix::Result<Option<usize>>;

pub(super) struct Orphans<'a> {
    pub(super) device: &'a Device,
    pub(super) image: u64,
    pub(super) members: &'a [Manifest],
}

impl Orphans<'_> {
    /// Forks the orphans that get their session from the helper of this process.
    pub(super) fn fork_for(&self, own: usize) -> Forked {
        let all = (1..self.members.len()).filter(|it| self.subject(*it).parent_pid == INIT);
        let all: Vec<_> = all.filter(|it| self.leader_of(*it).unwrap_or(0) == own).collect();
        let lost_session = |index| {
            let Subject { session_pid, process, .. } = *self.subject(index);
            let has_leader = [process.pid, self.subject(own).session_pid].contains(&session_pid);
            (!has_leader).then_some(session_pid)
        };
        each_set(&all, lost_session, |session, set| match session {
            None => self.fork_groups(set),
            Some(leader) => {
                let body = || setsid().and_then(|_| self.fork_groups(set));
                match zombies(&self.members[own]).find(|it| it.pid == leader) {
                    Some(zombie) => self.through_zombie(zombie, body),
                    None => self.through(session, body),
                }
            }
        })
    }

    fn subject(&self, index: usize) -> &Subject {
        &self.members[index].subject
    }

    /// The other process of the tree that leads the session of this one, or whose zombie does.
    fn leader_of(&self, index: usize) -> Option<usize> {
        let session = self.subject(index).session_pid;
        let leads = |it: &Manifest| {
            it.subject.process.pid == session || zombies(it).any(|zombie| zombie.pid == session)
        };
        self.members.iter().position(leads).filter(|it| *it != index)
    }

    fn fork_groups(&self, all: &[usize]) -> Forked {
        let lost_group = |index| {
            let Subject { is_group_leaderless, group_pid, session_pid, .. } = *self.subject(index);
            (is_group_leaderless && group_pid != session_pid).then_some(group_pid)
        };
        each_set(all, lost_group, |group, set| {
            self.through(group, || {
                group.map(|_| lead_group()).transpose()?;
                set.iter().find_map(|it| self.fork_one(*it).transpose()).transpose()
            })
        })
    }

    /// The caller waits until the helper has attached, because the module checks its ancestry.
    fn fork_one(&self, index: usize) -> Forked {
        let (subject, (heard, tell)) = (self.subject(index), pipe()?);
        if fork(self.device, self.image, subject.process.pid.0)?.is_parent() {
            drop(tell);
            return (read(&heard, &mut [0])? == 1).then_some(None).ok_or(Errno::ECHILD);
        }
        self.device.image_attach(self.image)?;
        if subject.group_pid == subject.process.pid {
            lead(subject)?;
        }
        write(&tell, b".").map(|_| Some(index))
    }

    /// Like [`Self::through`], but the child remains as this zombie.
    fn through_zombie(&self, zombie: &Zombie, body: impl FnOnce() -> Forked) -> Forked {
        match fork(self.device, self.image, zombie.pid.0)? {
            ForkResult::Parent { child } => wait_for_zombie(child, zombie).map(|()| None),
            ForkResult::Child => match body() {
                helper @ Ok(Some(_)) => helper,
                // The module makes the task exit during this call.
                Ok(None) => self.device.image_attach(self.image).and(Err(Errno::EINVAL)),
                Err(errno) => Err(errno),
            },
        }
    }

    /// Runs `body` in a temporary child, which has this PID if one is given.
    fn through(&self, pid: Option<Pid>, body: impl FnOnce() -> Forked) -> Forked {
        let forked = match pid {
            Some(pid) => fork(self.device, self.image, pid.0)?,
            None => sys::fork_single_threaded()?,
        };
        if let ForkResult::Parent { child } = forked {
            return match waitpid(child, None)? {
                WaitStatus::Exited(_, 0) => Ok(None),
                WaitStatus::Exited(_, errno) => Err(Errno::from_raw(errno)),
                _ => Err(Errno::ECHILD),
            };
        }
        match body() {
            helper @ Ok(Some(_)) => helper,
            other => std::process::exit(other.map_or_else(|errno| errno as i32, |_| 0)),
        }
    }
}

fn zombies(member: &Manifest) -> impl Iterator<Item = &Zombie> {
    member.memory().into_iter().flat_map(|memory| &memory.process_state.zombies)
}

/// Whether a zombie leads the session of an orphan, and so has been forked together with that.
pub(super) fn has_forked(members: &[Manifest], zombie: &Zombie) -> bool {
    let mut others = members.iter().skip(1).map(|it| &it.subject);
    others.any(|it| it.parent_pid == INIT && it.session_pid == zombie.pid)
}

/// Calls `fork` for each set of processes with the same key, until it returns in a new helper.
fn each_set(
    all: &[usize],
    key: impl Fn(usize) -> Option<Pid>,
    fork: impl Fn(Option<Pid>, &[usize]) -> Forked,
) -> Forked {
    let mut sets = BTreeMap::<_, Vec<_>>::new();
    for index in all {
        sets.entry(key(*index)).or_default().push(*index);
    }
    sets.iter().find_map(|(key, set)| fork(*key, set).transpose()).transpose()
}
