//! The eligibility rules: from the inspected state of a process to the blockers that prevent its
//! migration or the placement of its exec.

mod descriptors;
mod mappings;

use kapi::task::{control, Facts};
use sched_migrate::eligible::{Fact, Object, Purpose, Reasons};

use crate::proc::object::directory;
use crate::proc::types::{
    cause::ROOT,
    file::is_openable_path,
    outcome::Obstacles,
    process::{Outline, ProcessSnapshot},
    tree::{Member, ProcessTree},
};

/// Collects the facts that matter for one operation.
struct Findings<'a> {
    purpose: Purpose,
    returns_home: bool,
    /// `None` for an exec.
    tree: Option<&'a ProcessTree>,
    obstacles: &'a mut Obstacles,
}

impl Findings<'_> {
    /// Records each of these facts that holds.
    #[inline(never)]
    fn note(&mut self, object: Object, facts: &[(Fact, bool)]) {
        for (fact, holds) in facts {
            if *holds && fact.blocks(self.purpose) {
                self.obstacles.add(fact.about(object));
            }
        }
    }
}

/// The conditions of a move that cannot be read from the process itself.
#[derive(Clone, Copy)]
pub(crate) struct Context<'a> {
    pub(crate) tree: &'a ProcessTree,
    pub(crate) member: &'a Member,
    /// It has been in uninterruptible sleep for [`STUCK_US`].
    pub(crate) is_stuck: bool,
}

/// How long an uninterruptible sleep must last to count, since most are brief.
pub(crate) const STUCK_US: u32 = 250_000;

/// The trouble of a process that is already being moved. Nothing else is reported, because an
/// inspection would take file references while the migration is counting them.
pub(crate) fn being_moved() -> Obstacles {
    Obstacles::of(Fact::BeingMoved, 0)
}

/// Why the user `requester` may not move a process.
///
/// A move freezes the process and continues it on another machine, so the rule is that of ptrace
/// rather than of kill: a set-user-ID program can be signalled by the user who started it, but
/// its privileges must not take effect on a node of that user's choice.
pub(crate) fn privilege(seen: &Facts, has_foreign_group: bool, requester: u32) -> Option<Fact> {
    if requester == ROOT {
        None
    } else if [seen.uid, seen.euid, seen.suid, seen.fsuid] != [requester; 4] {
        Some(Fact::OtherUser)
    } else if has_foreign_group || [seen.egid, seen.sgid, seen.fsgid] != [seen.gid; 3] {
        Some(Fact::SetGid)
    } else {
        // Capabilities in a user namespace are no privilege, and have a reason of their own.
        (seen.cap_permitted != 0 && seen.user_ns_other == 0).then_some(Fact::Capabilities)
    }
}

/// Adds what prevents a running process from moving.
pub(crate) fn check_move(
    snapshot: &ProcessSnapshot,
    context: Context<'_>,
    obstacles: &mut Obstacles,
) {
    let (returns_home, tree) = (context.tree.returns_home, Some(context.tree));
    let mut findings = Findings { purpose: Purpose::Move, returns_home, tree, obstacles };
    check_outline(&snapshot.outline, context.is_stuck, &mut findings);
    if !directory::is_carried(context.tree, context.member) {
        check_directory(&snapshot.outline, &mut findings);
    }
    let is_stopped = context.tree.is_automatic && snapshot.outline.facts.stopped != 0;
    findings.note(Object::Process, &[(Fact::StoppedBalanced, is_stopped)]);
    // The home serves the segments that are attached, and every other use of a System V object
    // takes a process there.
    let (tree, seen) = (context.tree, &snapshot.outline.facts);
    let keeps_all = tree.is_at_home && !tree.is_relocation;
    check_job(seen, keeps_all || tree.copies_state, &mut findings);
    // The exit of the old task would apply the adjustments, and so release a lock that is held.
    let keeps_task = context.member.parent.0 == 0
        && tree.leaves_surrogate_at_home()
        && seen.thread_sem_undo == 0;
    let may_undo = keeps_all && seen.sysv_semaphores != 0 && seen.sem_undo != 0;
    findings.note(Object::Process, &[(Fact::SysvUndo, may_undo && !keeps_task)]);
    mappings::check(snapshot, context, &mut findings);
}

/// Why a process that is about to execute a program must do so on this node.
///
/// A set-ID program can only run at home, so for it the state of the job's namespaces does not
/// count: otherwise one leftover message queue would make every `sudo` in the job fail.
#[inline(never)]
pub(crate) fn reasons_at_exec(
    outline: &Outline,
    privilege: Option<Fact>,
    is_set_id: bool,
) -> Reasons {
    let mut obstacles = privilege.map(|fact| Obstacles::of(fact, 0)).unwrap_or_default();
    let mut findings = Findings {
        purpose: Purpose::Exec,
        returns_home: is_set_id,
        tree: None,
        obstacles: &mut obstacles,
    };
    check_outline(outline, false, &mut findings);
    check_directory(outline, &mut findings);
    if !is_set_id {
        check_job(&outline.facts, false, &mut findings);
    }
    obstacles.reasons
}

fn check_outline(outline: &Outline, is_stuck: bool, findings: &mut Findings<'_>) {
    let seen = &outline.facts;
    check_state(seen, is_stuck, findings);
    check_threads(seen, findings);
    check_confinement(seen, findings);
    check_cpu(seen, findings);
    descriptors::check(outline, findings);
    findings.note(Object::Process, &[(Fact::Root, outline.root != outline.init_root)]);
}

fn check_directory(outline: &Outline, findings: &mut Findings<'_>) {
    let has_path = outline.cwd.path().is_ok_and(|path| is_openable_path(&path));
    let is_deleted = outline.cwd.info().unlinked != 0;
    findings
        .note(Object::Directory, &[(Fact::PathDeleted, is_deleted), (Fact::PathHidden, !has_path)]);
}

fn check_state(seen: &Facts, is_stuck: bool, findings: &mut Findings<'_>) {
    let facts = [
        (Fact::KernelThread, seen.kernel != 0),
        (Fact::Exiting, seen.exiting != 0),
        (Fact::Children, seen.children != 0),
        (Fact::Traced, seen.traced != 0),
        (Fact::Tracer, seen.tracing != 0),
        (Fact::Vfork, seen.vforked != 0 || seen.shared.vforking != 0 && is_stuck),
        (Fact::IntervalTimer, seen.itimers != 0),
        (Fact::OddTimer, seen.odd_timers != 0),
        (Fact::Uninterruptible, is_stuck),
        (Fact::Stopped, seen.stopped_in_vdso != 0),
        (Fact::FilesShared, seen.shared.files != 0),
        (Fact::DirectoryShared, seen.shared.fs != 0),
        (Fact::MemoryShared, seen.shared.mm != 0),
    ];
    findings.note(Object::Process, &facts);
}

fn check_threads(seen: &Facts, findings: &mut Findings<'_>) {
    findings.note(Object::Process, &[(Fact::Threads, seen.threads > 1)]);
    // Unsharing a mount namespace also unshares the directory, so namespaces come first.
    for (fact, thread) in [
        (Fact::ThreadNamespaces, seen.thread_namespaces),
        (Fact::ThreadCredentials, seen.thread_creds),
        (Fact::ThreadFiles, seen.thread_files),
        (Fact::ThreadDirectory, seen.thread_fs),
        (Fact::Realtime, seen.real_time),
    ] {
        findings.note(Object::Thread(thread), &[(fact, thread != 0)]);
    }
}

fn check_confinement(seen: &Facts, findings: &mut Findings<'_>) {
    let facts = [
        (Fact::Seccomp, seen.seccomp != 0),
        (Fact::IoUringFilter, seen.io_uring_filter != 0),
        (Fact::UserNamespace, seen.user_ns_other != 0),
        (Fact::Namespaces, seen.other_namespaces != 0),
        (Fact::Cgroup, seen.other_cgroup != 0),
        (Fact::Keyed, seen.keyed != 0),
        (Fact::Confined, seen.confined != 0),
        (Fact::SandboxShared, seen.sandbox_shared != 0),
        (Fact::Sandbox, seen.sandboxed != 0),
        (Fact::ManyGroups, seen.groups_count as usize > netproto::msg::fs::GROUPS_MAX),
    ];
    findings.note(Object::Process, &facts);
}

fn check_cpu(seen: &Facts, findings: &mut Findings<'_>) {
    let has = |bit: u32| seen.controls & bit != 0;
    let facts = [
        (Fact::Compat, seen.compat != 0),
        (Fact::Ldt, seen.ldt != 0),
        (Fact::IoPorts, seen.io_ports != 0),
        (Fact::Affinity, seen.affinity != 0),
        (Fact::MemoryPolicy, seen.bound != 0),
        (Fact::Perf, has(control::PERF)),
        (Fact::Speculation, has(control::SPECULATION)),
        (Fact::TrappedInstructions, has(control::TRAPS)),
        (Fact::SyscallDispatch, has(control::DISPATCH)),
        (Fact::MachineCheck, has(control::MACHINE_CHECK)),
        (Fact::IoFlusher, has(control::IO_FLUSHER)),
        (Fact::CoreScheduling, has(control::CORE_COOKIE)),
        (Fact::UtilizationClamp, has(control::CLAMP)),
        (Fact::TaggedAddresses, has(control::TAGGED)),
    ];
    findings.note(Object::Process, &facts);
}

/// Any process of the job may use this state later, so it blocks all of them. With `keeps_sysv`,
/// the System V objects stay behind on the home, or the target gets copies of them.
fn check_job(seen: &Facts, keeps_sysv: bool, findings: &mut Findings<'_>) {
    let facts = [
        (Fact::SysvSemaphores, seen.sysv_semaphores != 0 && !keeps_sysv),
        (Fact::SysvQueues, seen.sysv_queues != 0 && !keeps_sysv),
        (Fact::SysvMemory, seen.sysv_memory != 0 && !keeps_sysv),
        (Fact::PosixQueues, seen.posix_queues != 0),
        (Fact::Hostname, seen.hostname_changed != 0),
        (Fact::NamespaceSysctl, seen.sysctl_changed != 0),
    ];
    findings.note(Object::Job, &facts);
}
