//! Finds the processes of a tree, and takes their snapshots.

use alloc::{boxed::Box, vec::Vec};

use ckpt::{
    limits::MEMBERS_MAX,
    tree::{ProcessIds, INIT},
};
use kapi::{
    alloc::{boxed, collected},
    task::{
        relatives::{self, Relative},
        Shared, Task,
    },
    Errno, Result,
};
use netproto::{release, GlobalPid, Pid, Slot};
use sched_migrate::eligible::Fact;

use super::snapshot;
use crate::{
    job,
    proc::{
        object::{fd, usage, vfork},
        runtime::rpc::lowest_version,
        surrogate::record::RECORDS,
        types::{
            cause::{Cause, ROOT},
            copies::OpenFiles,
            file::writable_holonfs_file,
            sharing::Sharing,
            terminals::Terminals,
            tree::{Member, ProcessTree, SocketRules},
        },
    },
};

/// Tells whether a process runs on another node or is leaving for one.
type IsAway = fn(GlobalPid) -> Result<bool>;

/// Inspects the tree without stopping it; `init` has the job's namespaces.
///
/// The result is boxed, because each caller would otherwise have copies of it on the stack during
/// the next inspection, which can send requests to the home.
#[inline(never)]
pub(crate) fn snapshot(
    root: GlobalPid,
    task: &Task,
    init: &Task,
    cause: Cause,
    is_away: IsAway,
) -> Result<Box<ProcessTree>> {
    let (home, is_at_home, is_balanced, user) =
        job::lock()?.jobs.get(root.job).map(|it| (it.home, !it.is_away(), it.balance, it.user))?;
    let must_return = cause == Cause::Homeward && is_balanced;
    let requester = match cause {
        Cause::Requested { by, .. }
        | Cause::Balancing { owner: by, .. }
        | Cause::Relocation { by, .. } => Some(by),
        // The balancer has moved the tree with these rights, whichever users it has by now.
        Cause::Homeward => (must_return && user == ROOT).then_some(ROOT),
    };
    let is_automatic = matches!(cause, Cause::Balancing { .. });
    let is_relocation = matches!(cause, Cause::Relocation { .. });
    let copies_state = matches!(cause, Cause::Relocation { copies_state: true, .. });
    let record = job::lock()?[&RECORDS].get(root).cloned();
    let former_group = record.and_then(|it| it.state.lock().group).map(Pid);
    let target = target_of(cause, home).filter(|slot| !is_at_home || *slot != home);
    let mut members = boxed(ProcessTree {
        init: is_relocation.then(|| init.clone()),
        requester,
        former_group,
        is_automatic,
        must_return,
        takes_vforks: cause == Cause::Homeward && vfork::can_return(root.job),
        returns_home: target == Some(home),
        is_relocation,
        is_in_group: matches!(cause, Cause::Relocation { is_in_group: true, .. }),
        is_at_home,
        reader_version: lowest_version(target),
        has_surrogate: former_group.is_some(),
        ..ProcessTree::default()
    })?;
    let scope = if is_relocation { init } else { task };
    match add_all(&mut members, root, scope, init, is_away) {
        Err(Errno::E2BIG) if members.all.is_empty() => {
            members.structural_blocker = Some((Fact::TooManyTasks, 0));
            return Ok(members);
        }
        other => other?,
    }
    note_address(&mut members, root, scope, cause);
    // One in the tree may adopt a child that could not return with it.
    let has_subreaper = || members.all.iter().any(|it| it.task.attributes().subreaper != 0);
    if is_automatic && is_at_home && (has_subreaper() || has_subreaper_above(task)) {
        members.structural_blocker.get_or_insert((Fact::BelowSubreaper, 0));
    }
    if is_automatic && task.has_outside_pidfd() {
        members.structural_blocker.get_or_insert((Fact::ChildWatched, 0));
    }
    // A group or session keeps its leader's PID in use, and only the root leaves a surrogate.
    if is_automatic && is_at_home && task.has_outside_followers() {
        members.structural_blocker.get_or_insert((Fact::ChildLeads, 0));
    }
    if copies_state {
        (members.copies_state, members.sockets) = (true, socket_rules(root, cause)?);
    }
    members.takes_stores = cause == Cause::Homeward && !stores_beside_others(&members)?;
    members.queues.has_files = fd::socket::has_files_in_flight(&members);
    note_users(&mut members)?;
    Ok(members)
}

/// Finds out who uses the files of the snapshots. It is repeated when these gain descriptors.
#[inline(never)]
pub(super) fn note_users(tree: &mut ProcessTree) -> Result {
    // The references of an earlier result would be counted.
    tree.sharing = Sharing::default();
    tree.sharing = Sharing::of(&tree.all, &tree.queues.repeated, tree.copies_state)?;
    if tree.copies_state {
        (tree.open_files, tree.terminals) = (OpenFiles::of(&tree.all)?, Terminals::of(&tree.all)?);
        tree.sharing.unpin_all();
    }
    // Only a frozen process's epoll entries can be checked.
    tree.sharing.is_uncertain |= tree.all.iter().any(fd::has_epoll);
    if tree.takes_stores {
        tree.sharing.unpin_writers();
    }
    Ok(())
}

/// Whether a process of the job would adopt the tree's orphans, which it cannot on another node.
pub(crate) fn has_subreaper_above(root: &Task) -> bool {
    let above = |it: &Task| it.parent().ok().filter(|_| !it.is_orphan());
    let ancestors = core::iter::successors(above(root), above);
    ancestors.take(MEMBERS_MAX).any(|it| it.attributes().subreaper != 0)
}

fn socket_rules(root: GlobalPid, cause: Cause) -> Result<SocketRules> {
    let are_roots = job::lock()?.jobs.get(root.job)?.user == 0;
    let resets_connections = matches!(cause, Cause::Relocation { resets_connections: true, .. });
    Ok(SocketRules { resets_connections, are_roots })
}

/// Adds the processes in the tree of `scope`. `E2BIG` if they are too many.
#[inline(never)]
fn add_all(
    tree: &mut ProcessTree,
    root: GlobalPid,
    scope: &Task,
    init: &Task,
    is_away: IsAway,
) -> Result {
    let relatives = vfork::threads_of(scope, tree.takes_vforks)?;
    let listed = || relatives.chunk_by(|one, next| one.is.pid == next.is.pid);
    // The other trees of a job may be older than the root.
    let first = listed().find(|it| it[0].is.pid == root.pid.0).ok_or(Errno::ESRCH)?;
    let others = listed().filter(|it| it[0].is.pid != root.pid.0);
    let processes = collected([first].into_iter().chain(others).map(Ok))?;
    if processes.len() > MEMBERS_MAX {
        return Err(Errno::E2BIG);
    }
    let mut standings = collected(processes.iter().map(|it| Ok(actual_ids(&it[0]))))?;
    ckpt::tree::adopt_orphans(&mut standings)?;
    let shared = Task::shared_by(&collected(processes.iter().map(|it| Ok(it[0].task.clone())))?)?;
    for (threads, shared) in processes.iter().zip(shared) {
        match add(tree, root, (threads, shared), &standings, init, is_away) {
            Err(errno) if tree.all.is_empty() || errno == Errno::ENOMEM => return Err(errno),
            added => tree.is_partial |= added.is_err(),
        }
    }
    if tree.all.is_empty() && tree.structural_blocker.is_none() {
        return Err(Errno::ESRCH);
    }
    if tree.is_relocation {
        check_sessions(tree, &processes)?;
    }
    Ok(())
}

/// Checks that the restore of a whole job can give each process its session and group.
#[inline(never)]
fn check_sessions(tree: &mut ProcessTree, processes: &[&[Relative]]) -> Result {
    let leaders = || processes.iter().map(|it| &it[0]).filter(|it| it.is.life != relatives::ENDING);
    let zombies = leaders().filter(|it| it.is.life == relatives::ZOMBIE);
    let zombies = collected(zombies.map(|it| Ok(Pid(it.is.pid))))?;
    let all = collected(leaders().map(|it| Ok(actual_ids(it))))?;
    let odd = leaders().find(|it| !actual_ids(it).can_be_rebuilt_with_job(&all, &zombies));
    let blocker = odd.map(|it| (Fact::ChildGroup, it.task.pid_here()));
    tree.structural_blocker = tree.structural_blocker.or(blocker);
    Ok(())
}

/// An inspection assumes the home, since that is where a drain sends a guest.
pub(crate) fn target_of(cause: Cause, home: Slot) -> Option<Slot> {
    match cause {
        Cause::Requested { target, .. } | Cause::Balancing { target, .. } => target.or(Some(home)),
        Cause::Homeward => Some(home),
        Cause::Relocation { .. } => None,
    }
}

/// A process that has to go home may leave the address behind. Any other would be cut off from
/// the network without a need.
fn note_address(tree: &mut ProcessTree, root: GlobalPid, task: &Task, cause: Cause) {
    tree.address = job::address_of(root.job);
    if tree.address.as_ref().is_some_and(|it| it.is_here()) {
        tree.takes_address = !task.has_others_in_job();
        if !tree.takes_address && cause != Cause::Homeward {
            tree.structural_blocker.get_or_insert((Fact::AddressSplit, 0));
        }
    }
}

/// The groups and sessions of a whole job are left to [`check_sessions`].
#[inline(never)]
fn add(
    tree: &mut ProcessTree,
    root: GlobalPid,
    (threads, shared): (&[Relative], Shared),
    all: &[ProcessIds],
    init: &Task,
    is_away: IsAway,
) -> Result {
    let first @ Relative { task, is } = &threads[0];
    let (process, is_whole_job) = (GlobalPid::new(root.job.0, is.pid), tree.is_relocation);
    let parent = if process == root { Pid(0) } else { Pid(is.parent) };
    if is.life == relatives::OUTLIVED {
        let culprit = if process == root { 0 } else { task.pid_here() };
        tree.structural_blocker = Some((Fact::MainThreadExited, culprit));
        return Ok(());
    }
    let place = *all.iter().find(|it| it.pid == process.pid).ok_or(Errno::ESRCH)?;
    let is_group_leaderless = !is_whole_job && is_group_leaderless(tree, &place, all);
    if process != root {
        let forker = if parent == INIT { root.pid } else { parent };
        let culpable = |fact| (fact, task.pid_here());
        let (former, keeps_thread) = (tree.former_group, !tree.must_return);
        let has_stayed = parent != INIT && former.is_some_and(|it| place.has_stayed_in(it, all));
        let can_join = is.life == relatives::ZOMBIE && can_zombie_join(tree, &place, all);
        let Some(parent) = tree.all.iter_mut().find(|it| it.process.pid == forker) else {
            return tree.structural_blocker.map(drop).ok_or(Errno::ESRCH);
        };
        if is.life == relatives::ZOMBIE {
            // The root forks its zombies when it has left its former group.
            let has_group = place.is_born_in_group(all)
                || has_stayed && forker != root.pid
                || is_group_leaderless && parent.task.group() == is.group;
            let fact = child_blocker(threads, has_group || can_join || is_whole_job, keeps_thread);
            tree.structural_blocker = fact.map(culpable).or(tree.structural_blocker);
            let zombie = usage::zombie(first, can_join && !has_group);
            return Ok(parent.zombies.try_reserve(1).map(|()| parent.zombies.push(zombie))?);
        }
        if is_away(process)? {
            tree.structural_blocker.get_or_insert((Fact::DescendantAway, task.pid_here()));
            return Ok(());
        }
        if matches!(is.life, relatives::VFORKED | relatives::ENDING) {
            return Err(Errno::ESRCH);
        }
        let has_group = has_stayed || is_group_leaderless || place.can_be_rebuilt(all);
        let fact = child_blocker(threads, has_group || is_whole_job, keeps_thread);
        tree.structural_blocker = fact.map(culpable).or(tree.structural_blocker);
    }
    let mut snapshot = snapshot::of_process(task, init, shared)?;
    // In the middle of an exec, the address space is incomplete.
    tree.is_partial |= snapshot.outline.facts.executing != 0 || snapshot.mm_info.end_code == 0;
    // On its return it would inherit the flag from the root's surrogate.
    let inherited = tree.all.first().map_or(0, |root| root.snapshot.outline.facts.no_new_privs);
    if snapshot.outline.facts.no_new_privs < inherited && !is_whole_job {
        tree.structural_blocker = Some((Fact::ChildNoNewPrivs, task.pid_here()));
    }
    tree.all.try_reserve(1)?;
    tree.all.push(Member {
        process,
        parent,
        task: task.clone(),
        threads: live_threads(threads)?,
        zombies: Vec::new(),
        is_group_leaderless,
        has_foreign_group: job::is_foreign_group(root.job, snapshot.outline.facts.gid)?,
        vfork: vfork::dump(&tree.all, first, &mut snapshot),
        snapshot,
    });
    Ok(())
}

fn can_zombie_join(tree: &ProcessTree, place: &ProcessIds, all: &[ProcessIds]) -> bool {
    !tree.is_relocation
        && tree.reader_version >= release::ZOMBIE_GROUPS
        && place.can_be_put_in_group(all)
        && (!place.is_in_leaderless_group(all) || is_group_leaderless(tree, place, all))
}

fn is_group_leaderless(tree: &ProcessTree, place: &ProcessIds, all: &[ProcessIds]) -> bool {
    let is_within = |root: &Member| !root.task.members_of_group(place.group.0).outside_tree;
    tree.former_group != Some(place.group)
        && (place.is_in_leaderless_group(all) || place.is_in_group_of_lost_leader(all))
        && tree.all.first().is_some_and(is_within)
}

/// Whether a process that stays behind would lose write access to a file that both map.
fn stores_beside_others(tree: &ProcessTree) -> Result<bool> {
    let mappings = tree.all.iter().flat_map(|it| &it.snapshot.mappings);
    let mut seen = sched_migrate::table::Table::new();
    for file in mappings.filter_map(writable_holonfs_file) {
        if seen.get(file.inode_identity()).is_some() {
            continue;
        }
        seen.insert(file.inode_identity(), ())?;
        if tree.has_outside_storer(file)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The threads that are not exiting, by ascending ID.
fn live_threads(threads: &[Relative]) -> Result<Vec<(Pid, Task)>> {
    let living = threads.iter().filter(|it| it.is.life != relatives::ENDING);
    let mut threads = collected(living.map(|it| Ok((Pid(it.is.tid), it.task.clone()))))?;
    netproto::sort::by_key(&mut threads, |(id, _)| *id);
    Ok(threads)
}

/// Why a restore could not recreate a child's relation to its parent and its process group. The
/// restore makes it a child of the main thread, to which a parent-death signal is then tied.
fn child_blocker(threads: &[Relative], has_group: bool, keeps_thread: bool) -> Option<Fact> {
    if threads.iter().any(|it| it.is.odd_exit_signal != 0) {
        Some(Fact::ChildExitSignal)
    } else if keeps_thread && threads.iter().any(|it| it.is.odd_death_signal != 0) {
        Some(Fact::ChildDeathSignal)
    } else {
        (!has_group).then_some(Fact::ChildGroup)
    }
}

fn actual_ids(Relative { is, .. }: &Relative) -> ProcessIds {
    let [pid, parent, group, session] = [is.pid, is.parent, is.group, is.session].map(Pid);
    ProcessIds { pid, parent, group, session }
}
