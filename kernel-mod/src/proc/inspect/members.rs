//! Inspecting a process tree: which processes belong to it, and what prevents it from migrating.

use alloc::{sync::Arc, vec::Vec};

use ckpt::{
    limits::{MEMBERS_MAX, THREADS_MAX},
    object::process_state::Zombie,
    tree::{Standing, INIT},
};
use kapi::{
    alloc::collected,
    fd::file_ref::FileRef,
    fs::client,
    task::{
        relatives::{self, Relative},
        Shared, Task,
    },
    Errno, Result,
};
use netproto::{GlobalPid, Pid};
use sched_migrate::eligible::Fact;

pub(crate) use super::facts::Trouble;
use super::{
    facts::{self, Context},
    sharing::Sharing,
    survey::{self, Survey},
};
use crate::proc::{
    jobs,
    migrate::{leaving::Cause, relocation},
    object::{address::JobAddress, fd, locks, seccomp},
    state, terminal,
};

/// One process of a tree, with its threads and its zombie children.
pub(crate) struct Member {
    pub(crate) process: GlobalPid,
    /// 0 for the root of the tree.
    pub(crate) parent: Pid,
    pub(crate) task: Task,
    /// All its threads, by ascending ID.
    pub(crate) threads: Vec<(Pid, Task)>,
    pub(crate) zombies: Vec<Zombie>,
    pub(crate) survey: Survey,
    /// Its process group lies within the tree, and the leader has exited.
    pub(crate) is_group_leaderless: bool,
    /// Its GID is none of the groups of the job's user.
    has_foreign_group: bool,
}

/// A snapshot of a process tree.
#[derive(Default)]
pub(crate) struct Members {
    /// The root comes first, and parents come before their children.
    pub(crate) all: Vec<Member>,
    pub(crate) sharing: Sharing,
    /// A descendant was forking, executing or exiting, so it is missing or incomplete.
    pub(crate) is_partial: bool,
    /// All threads were parked, so that they held no references and changed nothing.
    pub(crate) is_frozen: bool,
    /// An earlier freeze of this move has found no other writer of the files that the tree maps.
    pub(crate) were_writers_counted: bool,
    /// Nobody has asked for the move, so the processes must not notice it.
    pub(crate) is_automatic: bool,
    /// The target becomes the job's home, so nothing may stay behind.
    pub(crate) is_relocation: bool,
    /// A problem with the structure of the tree, and the descendant that it concerns.
    shape: Option<(Fact, i32)>,
    /// The user who asked for the move. None if the root of the tree itself needs to go home.
    requester: Option<u32>,
    /// It has to go home, where its writable mappings can follow it despite other writers.
    pub(crate) takes_stores: bool,
    /// This node is the job's home.
    pub(crate) is_at_home: bool,
    /// The job is balanced.
    pub(crate) is_balanced: bool,
    /// The root has come from another node, and has its surrogate there.
    pub(crate) has_surrogate: bool,
    /// The job's own IP address, and whether that moves with the tree.
    pub(crate) address: Option<Arc<JobAddress>>,
    pub(crate) takes_address: bool,
    /// Away from home, the process group that stands for that of the root's surrogate.
    former_group: Option<Pid>,
}

impl Member {
    /// For [`Trouble::culprit`].
    pub(crate) fn culprit(&self) -> i32 {
        if self.parent == Pid(0) {
            0
        } else {
            self.task.pid_here()
        }
    }
}

impl Members {
    /// Inspects the tree without stopping it; `init` has the job's namespaces.
    #[inline(never)]
    pub(crate) fn of(head: GlobalPid, task: &Task, init: &Task, cause: Cause) -> Result<Self> {
        let requester = match cause {
            Cause::Asked { by } | Cause::Balancing { owner: by } | Cause::Relocation { by } => {
                Some(by)
            }
            Cause::Homeward => None,
        };
        let is_automatic = matches!(cause, Cause::Balancing { .. });
        let is_relocation = matches!(cause, Cause::Relocation { .. });
        let record = state::get()?.tables.lock().records.get(head).cloned();
        let former_group = record.and_then(|it| it.state.lock().group).map(Pid);
        let (is_at_home, is_balanced) =
            state::get()?.tables.lock().jobs.get(head.job).map(|it| (!it.is_away(), it.balance))?;
        let mut members = Self {
            requester,
            former_group,
            is_automatic,
            is_relocation,
            is_at_home,
            is_balanced,
            has_surrogate: former_group.is_some(),
            ..Self::default()
        };
        let relatives = match task.relatives(THREADS_MAX) {
            Err(Errno::E2BIG) => {
                return Ok(Self { shape: Some((Fact::TooManyTasks, 0)), ..members })
            }
            other => other?,
        };
        let processes = || relatives.chunk_by(|one, next| one.is.pid == next.is.pid);
        let standings = collected(processes().map(|threads| Ok(standing(head, &threads[0]))))?;
        if standings.len() > MEMBERS_MAX {
            return Ok(Self { shape: Some((Fact::TooManyTasks, 0)), ..members });
        }
        let shared = Task::shared_by(&collected(processes().map(|it| Ok(it[0].task.clone())))?)?;
        for (threads, shared) in processes().zip(shared) {
            match members.add(head, (threads, shared), &standings, init) {
                Err(errno) if members.all.is_empty() || errno == Errno::ENOMEM => {
                    return Err(errno)
                }
                added => members.is_partial |= added.is_err(),
            }
        }
        if members.all.is_empty() && members.shape.is_none() {
            return Err(Errno::ESRCH);
        }
        members.note_address(head, task, cause);
        members.sharing = Sharing::of(&members.all)?;
        members.takes_stores = cause == Cause::Homeward && !members.stores_beside_others()?;
        if members.takes_stores {
            members.sharing.unpin_writers();
        }
        Ok(members)
    }

    /// A process that has to go home may leave the address behind. Any other would be cut off from
    /// the network without a need.
    fn note_address(&mut self, head: GlobalPid, task: &Task, cause: Cause) {
        self.address = JobAddress::of(head.job);
        if self.address.as_ref().is_some_and(|it| it.is_here()) {
            self.takes_address = !task.has_others_in_job();
            if !self.takes_address && cause != Cause::Homeward {
                self.shape.get_or_insert((Fact::AddressSplit, 0));
            }
        }
    }

    /// Marks the snapshot as that of a frozen tree.
    pub(crate) fn frozen(self) -> Self {
        Self { is_frozen: true, ..self }
    }

    /// Whether anything outside the tree uses an open file. While the tree runs, its own system
    /// calls hold references too, so only the descriptors of the job's other processes count.
    pub(crate) fn is_used_outside(&self, file: &FileRef) -> bool {
        let is_found = || self.all.first().is_some_and(|head| file.is_open_outside(&head.task));
        !self.sharing.is_alone(file) && (self.is_frozen || is_found())
    }

    #[inline(never)]
    fn add(
        &mut self,
        head: GlobalPid,
        (threads, shared): (&[Relative], Shared),
        all: &[Standing],
        init: &Task,
    ) -> Result {
        let first @ Relative { task, is } = &threads[0];
        let process = GlobalPid::new(head.job.0, is.pid);
        let parent = if process == head { Pid(0) } else { Pid(is.parent) };
        if is.life == relatives::OUTLIVED {
            self.shape =
                Some((Fact::MainThreadExited, if process == head { 0 } else { task.pid_here() }));
            return Ok(());
        }
        let place = standing(head, first);
        let is_group_leaderless = self.is_group_leaderless(&place, all);
        if process != head {
            let forker = place.parent;
            let has_stayed = self.former_group.is_some_and(|it| place.has_stayed_in(it, all));
            let Some(parent) = self.all.iter_mut().find(|it| it.process.pid == forker) else {
                return self.shape.map(drop).ok_or(Errno::ESRCH);
            };
            if is.life == relatives::ZOMBIE {
                // The root forks its zombies when it has left its former group.
                let has_group = place.is_born_in_group(all)
                    || has_stayed && forker != head.pid
                    || is_group_leaderless && parent.task.group() == is.group;
                if let Some(fact) = odd_child(threads, has_group) {
                    self.shape = Some((fact, task.pid_here()));
                }
                parent.zombies.try_reserve(1)?;
                parent.zombies.push(crate::proc::object::usage::zombie(first));
                return Ok(());
            }
            if is_away(process)? {
                self.shape.get_or_insert((Fact::DescendantAway, task.pid_here()));
                return Ok(());
            }
            if matches!(is.life, relatives::VFORKED | relatives::ENDING) {
                return Err(Errno::ESRCH);
            }
            let has_group = has_stayed || is_group_leaderless || place.can_be_rebuilt(all);
            if let Some(fact) = odd_child(threads, has_group) {
                self.shape = Some((fact, task.pid_here()));
            }
        }
        let survey = survey::survey(task, init, shared)?;
        // In the middle of an exec, the address space is incomplete.
        self.is_partial |= survey.outline.facts.executing != 0 || survey.mm_info.end_code == 0;
        // On its return it would inherit the flag from the root's surrogate.
        let inherited = self.all.first().map_or(0, |head| head.survey.outline.facts.no_new_privs);
        if survey.outline.facts.no_new_privs < inherited {
            self.shape = Some((Fact::ChildNoNewPrivs, task.pid_here()));
        }
        self.all.try_reserve(1)?;
        self.all.push(Member {
            process,
            parent,
            task: task.clone(),
            threads: living(threads)?,
            zombies: Vec::new(),
            is_group_leaderless,
            has_foreign_group: jobs::is_foreign_group(head.job, survey.outline.facts.gid)?,
            survey,
        });
        Ok(())
    }

    /// Whether the root's task stays on the job's home, where it keeps its PID and its System V
    /// semaphore adjustments, and becomes the process again after a return.
    pub(crate) fn leaves_surrogate_at_home(&self) -> bool {
        self.is_at_home && !self.is_relocation && !self.has_surrogate
    }

    fn is_group_leaderless(&self, place: &Standing, all: &[Standing]) -> bool {
        let is_within = |root: &Member| !root.task.members_of_group(place.group.0).outside_tree;
        self.former_group != Some(place.group)
            && place.is_in_leaderless_group(all)
            && self.all.first().is_some_and(is_within)
    }

    /// Whether a process that stays behind would lose write access to a file that both map.
    fn stores_beside_others(&self) -> Result<bool> {
        let mappings = self.all.iter().flat_map(|it| &it.survey.mappings);
        let mut seen = sched_migrate::table::Table::new();
        for file in mappings.filter_map(facts::stored_to) {
            if seen.get(file.inode_identity()).is_some() {
                continue;
            }
            seen.insert(file.inode_identity(), ())?;
            if self.has_outside_storer(file)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether this node alone may store to a file of holonfs, and a process outside the tree does.
    pub(crate) fn has_outside_storer(&self, file: &FileRef) -> Result<bool> {
        let (Some(open), Some(head)) = (client::open_of(file), self.all.first()) else {
            return Ok(false);
        };
        Ok(open.sole_storers()?.iter().any(|other| !other.goes_with(&head.task)))
    }

    /// Why the requester may not move this process. No other blocker of it is then revealed.
    pub(crate) fn forbidden(&self, member: &Member) -> Option<Trouble> {
        // A process may always send itself home, but takes along only those of its own user.
        let requester = match (self.requester, self.all.first()) {
            (Some(user), _) => user,
            (None, Some(root)) if root.process != member.process => root.survey.outline.facts.euid,
            (None, _) => return None,
        };
        let fact =
            facts::privilege(&member.survey.outline.facts, member.has_foreign_group, requester)?;
        Some(Trouble::of(fact, member.culprit()))
    }

    /// Adds the blockers in the state of one process.
    pub(crate) fn check(&self, member: &Member, is_stuck: bool, trouble: &mut Trouble) {
        facts::check_move(&member.survey, Context { tree: self, member, is_stuck }, trouble);
        fd::check(self, member, trouble);
        locks::check(self, member, trouble);
        seccomp::check(self, member, trouble);
        terminal::origin::check(self, member, trouble);
        if self.is_relocation {
            relocation::check(self, member, trouble);
        }
    }

    /// Why the tree cannot move even though each process could.
    pub(crate) fn shape(&self) -> Option<Trouble> {
        let of_job = || self.is_relocation.then(|| relocation::check_tree(self)).flatten();
        let found = self.shape.or_else(|| of_job().map(|fact| (fact, 0)));
        found.map(|(fact, culprit)| Trouble::of(fact, culprit))
    }

    /// The blockers of the first process that has any. Does not look up paths.
    pub(crate) fn trouble(&self) -> Option<Trouble> {
        let own = |member: &Member| {
            let mut trouble = Trouble { culprit: member.culprit(), ..Trouble::default() };
            self.check(member, false, &mut trouble);
            (!trouble.reasons.is_empty()).then_some(trouble)
        };
        let first = self.all.iter().find_map(|it| self.forbidden(it).or_else(|| own(it)));
        first.or_else(|| self.shape())
    }
}

/// The threads that are not exiting, by ascending ID.
fn living(threads: &[Relative]) -> Result<Vec<(Pid, Task)>> {
    let living = threads.iter().filter(|it| it.is.life != relatives::ENDING);
    let mut threads = collected(living.map(|it| Ok((Pid(it.is.tid), it.task.clone()))))?;
    netproto::sort::by_key(&mut threads, |(id, _)| *id);
    Ok(threads)
}

/// Why a restore could not recreate a child's relation to its parent and its process group.
fn odd_child(threads: &[Relative], has_group: bool) -> Option<Fact> {
    if threads.iter().any(|it| it.is.odd_exit_signal != 0) {
        Some(Fact::ChildExitSignal)
    } else if threads.iter().any(|it| it.is.odd_death_signal != 0) {
        Some(Fact::ChildDeathSignal)
    } else {
        (!has_group).then_some(Fact::ChildGroup)
    }
}

/// An orphan gets its process group and session as if it were a child of the root.
fn standing(head: GlobalPid, Relative { is, .. }: &Relative) -> Standing {
    let [pid, parent, group, session] = [is.pid, is.parent, is.group, is.session].map(Pid);
    let parent = if parent == INIT && pid != head.pid { head.pid } else { parent };
    Standing { pid, parent, group, session }
}

fn is_away(process: GlobalPid) -> Result<bool> {
    let tables = state::get()?.tables.lock();
    Ok(tables.records.get(process).is_some() || tables.leaving.get(process).is_some())
}
