//! Seccomp filters. They move if all threads of a process have the same ones, because the restorer
//! installs them before it creates the threads.

use alloc::vec::Vec;

use ckpt::{object::seccomp::Filter, Bytes};
use kapi::{task::Task, Errno, Result};
use sched_migrate::eligible::{Fact, Object};

use crate::proc::types::{
    outcome::Obstacles,
    tree::{Member, ProcessTree},
};

const CAP_SYS_ADMIN: u64 = 1 << 21;

/// The filters of a process, oldest first.
pub(crate) fn dump(task: &Task) -> Result<Vec<Filter>> {
    let mut filters = Vec::new();
    while let Some((program, logs)) = task.seccomp_filter(filters.len() as u32)? {
        filters.try_reserve(1)?;
        filters.push(Filter { program: Bytes::from(program), logs });
    }
    filters.reverse();
    Ok(filters)
}

/// Adds a blocker if the filters of a process cannot move.
#[inline(never)]
pub(crate) fn check(tree: &ProcessTree, member: &Member, obstacles: &mut Obstacles) {
    let facts = &member.snapshot.outline.facts;
    let may_install = facts.no_new_privs != 0 || facts.cap_effective & CAP_SYS_ADMIN != 0;
    let fact = match () {
        () if facts.seccomp == 0 => return,
        () if tree.is_automatic => Fact::SeccompBalanced,
        () if facts.thread_seccomp != 0 => Fact::SeccompThreads,
        () if !may_install || dump(&member.task) == Err(Errno::EOPNOTSUPP) => Fact::SeccompKind,
        () => return,
    };
    obstacles.add(fact.about(Object::Process));
}
