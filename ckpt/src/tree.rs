//! A process tree: a process, the *root*, with its descendants. Its image has a manifest for each
//! member, parents before their children, and later a freeze image for each in the same order.

use alloc::{collections::TryReserveError, vec::Vec};

use crate::error::{DecodeError, Field};
use crate::id::Pid;
use crate::image::{header, record::PartReader, Kind, Part};
use crate::limits::{MEMBERS_MAX, THREADS_MAX};
use crate::manifest::Manifest;
use crate::object::{pagemap, subject::Subject};

/// The parent of a member that is an orphan. A root has it if it leaves no surrogate.
pub const INIT: Pid = Pid(1);

/// The bytes of each member's part.
pub fn parts(mut image: &[u8]) -> Result<Vec<&[u8]>, DecodeError> {
    let mut parts = Vec::new();
    while parts.is_empty() || !image.is_empty() {
        if parts.len() == MEMBERS_MAX {
            return Err(DecodeError::Bound(Field::Tree));
        }
        let (part, rest) =
            image.split_at_checked(header::length(image)?).ok_or(DecodeError::Truncated)?;
        parts.try_reserve(1)?;
        parts.push(part);
        image = rest;
    }
    Ok(parts)
}

/// Counts the ranges of all pagemaps without decoding them, which can take eight times their length
/// in memory. A tree has at least as many pages.
pub fn count_ranges(image: &[u8], part: Part) -> Result<usize, DecodeError> {
    let mut count = 0;
    for bytes in parts(image)? {
        let payload = PartReader::new(bytes, part)?.payload_of(Kind::Pagemap)?;
        count += payload.map_or(Ok(0), pagemap::count_ranges)?;
    }
    Ok(count)
}

/// Reads the manifests, and checks that they form one tree.
pub fn decode(image: &[u8]) -> Result<Vec<Manifest>, DecodeError> {
    let (mut members, mut threads, mut processes) = (Vec::new(), 0, 0);
    for part in parts(image)? {
        members.try_reserve(1)?;
        let member = Manifest::decode(part)?;
        threads += 1 + member.memory().map_or(0, |memory| memory.process_state.threads.len());
        processes += 1 + member.memory().map_or(0, |memory| memory.process_state.zombies.len());
        let is_too_big = threads > THREADS_MAX || processes > MEMBERS_MAX;
        if is_too_big || !descends(&member, &members) {
            return Err(DecodeError::Bound(Field::Tree));
        }
        members.push(member);
    }
    Ok(members)
}

fn descends(member: &Manifest, before: &[Manifest]) -> bool {
    let Subject { process, parent_pid, .. } = member.subject;
    let has = |pid| before.iter().any(|earlier| earlier.subject.process.pid == pid);
    let vforked = member.memory().filter(|it| it.vfork.is_some());
    if vforked.is_some_and(|it| !has(parent_pid) || it.is_borrowed() && !it.vmas.0.is_empty()) {
        return false;
    }
    let Some(root) = before.first() else { return [Pid(0), INIT].contains(&parent_pid) };
    let both_run = root.memory().is_some() && member.memory().is_some();
    let has_parent = has(parent_pid) || parent_pid == INIT;
    both_run && process.job == root.subject.process.job && has_parent && !has(process.pid)
}

/// The parent, process group and session of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessIds {
    /// Its PID.
    pub pid: Pid,
    /// Its parent's PID.
    pub parent: Pid,
    /// Its process group.
    pub group: Pid,
    /// Its session.
    pub session: Pid,
}

impl ProcessIds {
    /// Whether it gets its group without joining one, which a zombie can't.
    pub fn is_born_in_group(&self, all: &[Self]) -> bool {
        let line =
            core::iter::successors(Some(self), |it| all.iter().find(|up| up.pid == it.parent));
        let mut within = line.take(all.len()).take_while(|it| it.group == self.group);
        within.any(|it| it.pid == it.group || Some(it) == all.first())
    }

    /// Whether its parent can put it into its group once all processes exist, even as a zombie.
    pub fn can_be_put_in_group(&self, all: &[Self]) -> bool {
        let find = |pid| all.iter().find(|other| other.pid == pid);
        let has_leader =
            find(self.group).is_some_and(|it| it.group == self.group && it.parent != LOST);
        find(self.parent).is_some_and(|it| it.session == self.session)
            && (has_leader || self.is_in_leaderless_group(all))
    }

    /// Whether a restore can recreate a descendant's group and session. `all` begins with the root.
    ///
    /// Each process creates its own session or group before it forks, and joins another's group
    /// once all exist. The root's group may have another ID on the target, so it can only be
    /// inherited.
    pub fn can_be_rebuilt(&self, all: &[Self]) -> bool {
        let find = |pid| all.iter().find(|other| other.pid == pid);
        let (Some(root), Some(parent)) = (all.first(), find(self.parent)) else { return false };
        let has_group = match self.group == root.group {
            true => parent.group == root.group && self.group != self.pid,
            false => find(self.group).is_some_and(|leader| leader.group == self.group),
        };
        has_group && [self.pid, parent.session].contains(&self.session)
    }

    /// Whether the restore of a whole job can recreate its group and session, which may have lost
    /// their leaders. `all` begins with the root, and includes the `zombies`. Those are forked
    /// last, so only living processes other than the root can join their groups.
    pub fn can_be_rebuilt_with_job(&self, all: &[Self], zombies: &[Pid]) -> bool {
        let find = |pid| all.iter().find(|other| other.pid == pid);
        let has_zombie_leader = zombies.contains(&self.group);
        if zombies.contains(&self.pid) {
            let inherits = find(self.parent).is_some_and(|it| it.group == self.group);
            return self.group == self.pid || inherits && !has_zombie_leader;
        }
        let has_session = self.session == self.pid
            || find(self.parent).is_none_or(|parent| parent.session == self.session);
        let has_group = find(self.group).is_none_or(|leader| leader.group == self.group)
            && !(has_zombie_leader && all.first() == Some(self));
        has_session && has_group && !zombies.contains(&self.session)
    }

    /// Whether a descendant is in a group without a leader that one parent can create for its
    /// children, like a pipeline whose first command has exited.
    pub fn is_in_leaderless_group(&self, all: &[Self]) -> bool {
        let find = |pid| all.iter().find(|other| other.pid == pid);
        if all.first().is_none_or(|root| root.group == self.group) || find(self.group).is_some() {
            return false;
        }
        let members = all.iter().filter(|it| it.group == self.group);
        let mut creators =
            members.filter_map(|it| find(it.parent)).filter(|it| it.group != self.group);
        creators
            .next()
            .is_some_and(|first| first.session == self.session && creators.all(|it| it == first))
    }

    /// Whether it is in the group of a session leader for which [`adopt_orphans`] has added an
    /// entry, as a daemon is that has forked twice.
    pub fn is_in_group_of_lost_leader(&self, all: &[Self]) -> bool {
        all.iter().skip(1).any(|it| it.pid == self.group && it.parent == LOST)
    }

    /// Whether a descendant is still in the group `former`, which the root has left to lead its own
    /// group or session. It gets there again if the root forks its line before it leaves.
    pub fn has_stayed_in(&self, former: Pid, all: &[Self]) -> bool {
        let find = |pid| all.iter().find(|other| other.pid == pid);
        let (Some(root), Some(parent)) = (all.first(), find(self.parent)) else { return false };
        let has_left = root.group == root.pid && find(former).is_none();
        has_left && self.group == former && (parent == root || parent.group == former)
    }
}

/// The parent in the entry for a session leader that has been reaped.
const LOST: Pid = Pid(0);

/// Gives each orphan the parent from which it inherits its session in a restore. That is the root,
/// which comes first, or the session's leader. One that was reaped gets an entry at the end, for
/// the temporary process that takes its place. An orphan whose session cannot be recreated keeps
/// [`INIT`].
pub fn adopt_orphans(all: &mut Vec<ProcessIds>) -> Result<(), TryReserveError> {
    for index in 1..all.len() {
        let (Some(&root), Some(own)) = (all.first(), all.get(index)) else { break };
        let ProcessIds { pid, parent, session, .. } = *own;
        let is_of_root = [pid, root.session].contains(&session);
        if parent != INIT || !is_of_root && session <= INIT {
            continue;
        }
        if let Some(own) = all.get_mut(index) {
            own.parent = if is_of_root { root.pid } else { session };
        }
        if !is_of_root && all.iter().all(|it| it.pid != session) {
            all.try_reserve(1)?;
            all.push(ProcessIds { pid: session, parent: LOST, group: session, session });
        }
    }
    Ok(())
}

/// Whether a member is in the group that the root has left: see [`ProcessIds::has_stayed_in`].
pub fn is_in_former_group<'a>(
    member: &Subject,
    all: impl IntoIterator<Item = &'a Manifest>,
) -> bool {
    let (mut all, group) = (all.into_iter().peekable(), member.group_pid);
    !member.is_group_leaderless
        && all.peek().is_some_and(|root| root.subject.group_pid != group)
        && !has_process(all, group)
}

/// The process group that a member joins when all are there. `all` begins with the root.
pub fn group_to_join<'a>(
    member: &Subject,
    all: impl IntoIterator<Item = &'a Manifest>,
) -> Option<Pid> {
    let (mut all, group) = (all.into_iter().peekable(), member.group_pid);
    let is_other = ![all.peek()?.subject.group_pid, member.process.pid].contains(&group);
    (is_other && has_process(all, group)).then_some(group)
}

/// Whether only zombies are in a group, and none of them leads it.
pub fn is_group_of_zombies(all: &[Manifest], group: Pid) -> bool {
    !has_process(all.iter(), group) && all.iter().all(|it| it.subject.group_pid != group)
}

/// Whether a member or one of their zombies has this PID.
fn has_process<'a>(mut all: impl Iterator<Item = &'a Manifest>, pid: Pid) -> bool {
    all.any(|member| {
        let mut zombies = member.memory().into_iter().flat_map(|it| &it.process_state.zombies);
        member.subject.process.pid == pid || zombies.any(|zombie| zombie.pid == pid)
    })
}
