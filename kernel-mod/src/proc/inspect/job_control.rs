//! The eligibility rules for controlling terminals and job control.

use sched_migrate::eligible::{Fact, Object};

use crate::proc::{
    surrogate::delegation::can_delegate,
    types::{
        outcome::Obstacles,
        tree::{Member, ProcessTree},
    },
};

/// Adds a blocker if a process could not keep its job control on another node.
#[inline(never)]
pub(crate) fn check(tree: &ProcessTree, member: &Member, obstacles: &mut Obstacles) {
    let Some(root) = tree.all.first() else { return };
    let (its, roots) = (&member.snapshot.outline.facts, &root.snapshot.outline.facts);
    let has_own_group = its.has_tty != 0 && its.pgid != roots.pgid;
    // The surrogate of a tree that is split off away from home has no terminal to delegate.
    let is_split_off = !tree.is_at_home && !tree.has_surrogate && its.leader_of_session == 0;
    let is_shell = its.job_control != 0 && (its.has_tty != 0 || is_split_off);
    let is_group_split = || root.task.members_of_group(member.task.group()).outside_tree;
    let fact = match () {
        () if tree.terminals.controls(member) => return,
        () if its.has_tty != 0 && its.sid != roots.sid => match tree.copies_state {
            true => Fact::HomeTerminal,
            false => Fact::ChildTerminal,
        },
        // The terminal moves too, so job control stays local.
        () if tree.is_relocation => return,
        () if !is_shell && !has_own_group => return,
        () if !tree.is_automatic && can_delegate(&root.task) && !is_group_split() => return,
        () if !is_shell => Fact::ChildJobControl,
        () if tree.is_automatic => Fact::JobControlBalanced,
        () => Fact::JobControl,
    };
    obstacles.add(fact.about(Object::Process));
}
