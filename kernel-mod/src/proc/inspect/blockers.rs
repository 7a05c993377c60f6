//! Applies all eligibility rules to the snapshot of a process tree.

use super::{
    facts::{self, Context},
    job_control, relocation,
};
use crate::proc::{
    object::{copied_locks, fd, locks, memory_policy, seccomp},
    types::{
        outcome::Obstacles,
        tree::{Member, ProcessTree},
    },
};

/// Why the requester may not move this process. No other blocker of it is then revealed.
pub(crate) fn forbidden(tree: &ProcessTree, member: &Member) -> Option<Obstacles> {
    // A process may always send itself home, but takes along only those of its own user.
    let requester = match (tree.requester, tree.all.first()) {
        (Some(user), _) => user,
        (None, Some(root)) if root.process != member.process => root.snapshot.outline.facts.euid,
        (None, _) => return None,
    };
    let fact =
        facts::privilege(&member.snapshot.outline.facts, member.has_foreign_group, requester)?;
    Some(Obstacles::of(fact, member.culprit()))
}

/// Adds the blockers in the state of one process.
pub(crate) fn check(
    tree: &ProcessTree,
    member: &Member,
    is_stuck: bool,
    obstacles: &mut Obstacles,
) {
    facts::check_move(&member.snapshot, Context { tree, member, is_stuck }, obstacles);
    fd::check(tree, member, obstacles);
    if tree.copies_state {
        copied_locks::check(tree, member, obstacles);
    } else {
        locks::check(tree, member, obstacles);
    }
    memory_policy::check(member, obstacles);
    seccomp::check(tree, member, obstacles);
    job_control::check(tree, member, obstacles);
    if tree.is_relocation {
        relocation::check(tree, member, obstacles);
    }
}

/// Why the tree cannot move even though each process could.
pub(crate) fn shape(tree: &ProcessTree) -> Option<Obstacles> {
    let of_job = || tree.is_relocation.then(|| relocation::check_tree(tree)).flatten();
    let found = tree.structural_blocker.or_else(|| of_job().map(|fact| (fact, 0)));
    found.map(|(fact, culprit)| Obstacles::of(fact, culprit))
}

/// The blockers of the first process that has any. Does not look up paths.
pub(crate) fn first(tree: &ProcessTree) -> Option<Obstacles> {
    let own = |member: &Member| {
        let mut obstacles = Obstacles { culprit: member.culprit(), ..Obstacles::default() };
        check(tree, member, false, &mut obstacles);
        (!obstacles.reasons.is_empty()).then_some(obstacles)
    };
    let first = tree.all.iter().find_map(|it| forbidden(tree, it).or_else(|| own(it)));
    first.or_else(|| shape(tree))
}
