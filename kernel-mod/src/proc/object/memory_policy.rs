//! The NUMA memory policies of threads and mappings. The restorer sets them with system calls.

use ckpt::object::{
    change::Span,
    memory_policy::{MemoryPolicies, Policy},
};
use kapi::{
    alloc::collected,
    mm::memory_policy::{self, MemoryPolicy},
    task::Mapping,
    Errno, Result,
};
use netproto::Pid;
use sched_migrate::eligible::{Fact, Object};

use crate::proc::types::{outcome::Obstacles, tree::Member};

fn portable(seen: &MemoryPolicy) -> Option<Policy> {
    Policy::portable(seen.mode, seen.nodes, seen.allowed).filter(|_| seen.has_home_node == 0)
}

/// The threads that have a policy.
fn threads(member: &Member) -> impl Iterator<Item = (Pid, MemoryPolicy)> + '_ {
    let all = member.threads.iter().map(|(id, thread)| (*id, memory_policy::of_thread(thread)));
    all.filter(|(_, seen)| seen.mode != 0)
}

/// The mappings that have one, with their indices. The target provides the kernel's own mappings.
fn mappings(member: &Member) -> impl Iterator<Item = (u32, &Mapping)> {
    (0..).zip(&member.snapshot.mappings).filter(|(_, it)| it.policy.mode != 0 && !it.special)
}

/// Adds a blocker if a policy of a process cannot move.
#[inline(never)]
pub(crate) fn check(member: &Member, obstacles: &mut Obstacles) {
    let of_threads = threads(member).map(|(id, seen)| {
        let is_main = id == member.process.pid;
        (seen, Fact::Bound, if is_main { Object::Process } else { Object::Thread(id.0) })
    });
    let of_mappings =
        mappings(member).map(|(index, it)| (it.policy, Fact::BoundMapping, Object::Mapping(index)));
    for (seen, fact, object) in of_threads.chain(of_mappings) {
        if portable(&seen).is_none() {
            obstacles.add(fact.about(object));
        }
    }
}

/// The policies of a frozen process that has passed [`check`].
#[inline(never)]
pub(crate) fn dump(member: &Member) -> Result<MemoryPolicies> {
    let policy = |seen: &MemoryPolicy| portable(seen).ok_or(Errno::EOPNOTSUPP);
    let range = |it: &Mapping| Ok((Span { start: it.start, end: it.end }, policy(&it.policy)?));
    Ok(MemoryPolicies {
        threads: collected(threads(member).map(|(id, seen)| Ok((id, policy(&seen)?))))?,
        ranges: collected(mappings(member).map(|(_, it)| range(it)))?,
    })
}
