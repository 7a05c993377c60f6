//! A look at a process tree: its members, and what keeps it here.

use alloc::vec::Vec;

use ckpt::{
    limits::{MEMBERS_MAX, THREADS_MAX},
    object::belongings::Zombie,
    tree::{Standing, INIT},
};
use kapi::{
    alloc::collected,
    relatives::{self, Relative},
    task::Task,
    tree, Errno, Result,
};
use netproto::{GlobalPid, Pid};
use sched_migrate::eligible::Reasons;

use super::{
    facts::{self, Besides, InTree},
    files,
    leaving::Cause,
    sharing::Sharing,
    state,
    survey::{self, Survey},
};

/// A process of the tree.
pub(crate) struct Member {
    pub(crate) process: GlobalPid,
    /// 0 for the head.
    pub(crate) parent: Pid,
    pub(crate) task: Task,
    /// All of them, by ascending number.
    pub(crate) threads: Vec<(Pid, Task)>,
    pub(crate) zombies: Vec<Zombie>,
    pub(crate) survey: Survey,
}

/// What keeps a tree here.
#[derive(Clone, Copy, Default)]
pub(crate) struct Trouble {
    pub(crate) reasons: Reasons,
    /// The descendant that they are about, by its number in the caller's namespace; else 0.
    pub(crate) culprit: i32,
}

#[derive(Default)]
pub(crate) struct Members {
    /// The head first, parents before their children.
    pub(crate) all: Vec<Member>,
    pub(crate) sharing: Sharing,
    /// Descendants that began, executed or ended just then are missing, or not as they will be.
    pub(crate) is_partial: bool,
    /// What is wrong with the tree's shape.
    shape: Option<(InTree, i32)>,
    cause: Cause,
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
    /// Looks without disturbing anybody; `init` has the job's namespaces.
    #[inline(never)]
    pub(crate) fn of(head: GlobalPid, task: &Task, init: &Task, cause: Cause) -> Result<Self> {
        let mut members = Self { cause, ..Self::default() };
        let relatives = match task.relatives(THREADS_MAX) {
            Err(Errno::E2BIG) => return Ok(Self { shape: Some((InTree::TooMany, 0)), ..members }),
            other => other?,
        };
        let processes = || relatives.chunk_by(|one, next| one.is.pid == next.is.pid);
        let standings = collected(processes().map(|threads| Ok(standing(head, &threads[0]))))?;
        if standings.len() > MEMBERS_MAX {
            return Ok(Self { shape: Some((InTree::TooMany, 0)), ..members });
        }
        for threads in processes() {
            match members.add(head, threads, &standings, init) {
                Err(errno) if members.all.is_empty() || errno == Errno::ENOMEM => {
                    return Err(errno)
                }
                added => members.is_partial |= added.is_err(),
            }
        }
        if members.all.is_empty() && members.shape.is_none() {
            return Err(Errno::ESRCH);
        }
        members.sharing = Sharing::of(&members.all)?;
        if cause == Cause::Homeward && members.stores_beside_others(task)? {
            members.cause = Cause::Asked;
        }
        Ok(members)
    }

    #[inline(never)]
    fn add(
        &mut self,
        head: GlobalPid,
        threads: &[Relative],
        all: &[Standing],
        init: &Task,
    ) -> Result {
        let first @ Relative { task, is } = &threads[0];
        let process = GlobalPid::new(head.job.0, is.pid);
        let parent = if process == head { Pid(0) } else { Pid(is.parent) };
        if is.life == relatives::OUTLIVED {
            self.shape =
                Some((InTree::Outlived, if process == head { 0 } else { task.pid_here() }));
            return Ok(());
        }
        if process != head {
            let forker = standing(head, first).parent;
            let Some(parent) = self.all.iter_mut().find(|it| it.process.pid == forker) else {
                return self.shape.map(drop).ok_or(Errno::ESRCH);
            };
            if is.life == relatives::ZOMBIE {
                if is.odd_tie != 0 || !standing(head, first).is_born_in_group(all) {
                    self.shape = Some((InTree::OddChild, task.pid_here()));
                }
                parent.zombies.try_reserve(1)?;
                parent.zombies.push(zombie(first));
                return Ok(());
            }
            if is_away(process)? {
                self.shape.get_or_insert((InTree::Away, task.pid_here()));
                return Ok(());
            }
            if matches!(is.life, relatives::VFORKED | relatives::ENDING) {
                return Err(Errno::ESRCH);
            }
            if threads.iter().any(|it| it.is.odd_tie != 0)
                || !standing(head, first).can_be_rebuilt(all)
            {
                self.shape = Some((InTree::OddChild, task.pid_here()));
            }
        }
        let survey = survey::survey(task, init)?;
        // In the middle of an exec its address space is half made.
        self.is_partial |= survey.outline.facts.executing != 0 || survey.mm_info.end_code == 0;
        // The terminal stays, and would send its signals to a group that has nobody here.
        let is_controlled = survey.outline.facts.has_tty != 0 && Pid(is.group) != all[0].group;
        // On the way home it would inherit that from the surrogate.
        let bound = self.all.first().map_or(0, |head| head.survey.outline.facts.no_new_privs);
        if is_controlled || survey.outline.facts.no_new_privs < bound {
            self.shape = Some((InTree::OddChild, task.pid_here()));
        }
        let living = threads.iter().filter(|it| it.is.life != relatives::ENDING);
        let mut threads = collected(living.map(|it| Ok((Pid(it.is.tid), it.task.clone()))))?;
        threads.sort_unstable_by_key(|(id, _)| *id);
        self.all.try_reserve(1)?;
        self.all.push(Member {
            process,
            parent,
            task: task.clone(),
            threads,
            zombies: Vec::new(),
            survey,
        });
        Ok(())
    }

    /// Whether a process that stays would lose its right to store to a file that they map too.
    fn stores_beside_others(&self, head: &Task) -> Result<bool> {
        let mappings = self.all.iter().flat_map(|it| &it.survey.mappings);
        for open in mappings.filter_map(files::stored_to).filter_map(tree::open_of) {
            if open.sole_storers()?.iter().any(|other| !other.goes_with(head)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Why a member can't move, by what it has itself.
    pub(crate) fn reasons(&self, member: &Member, besides: Besides) -> Reasons {
        facts::reasons(&member.survey, &self.sharing, besides, self.cause)
    }

    /// Why the tree can't, though each member could.
    pub(crate) fn shape(&self) -> Option<Trouble> {
        self.shape.map(|(what, culprit)| Trouble { reasons: what.reasons(), culprit })
    }

    /// The first that is in the way.
    pub(crate) fn trouble(&self) -> Option<Trouble> {
        let mut each = self.all.iter().map(|it| (it, self.reasons(it, Besides::Nothing)));
        let first = each.find(|(_, reasons)| !reasons.is_empty());
        first.map(|(it, reasons)| Trouble { reasons, culprit: it.culprit() }).or(self.shape())
    }
}

/// An orphan gets its group and session as a child of the head would.
fn standing(head: GlobalPid, Relative { is, .. }: &Relative) -> Standing {
    let [pid, parent, group, session] = [is.pid, is.parent, is.group, is.session].map(Pid);
    let parent = if parent == INIT && pid != head.pid { head.pid } else { parent };
    Standing { pid, parent, group, session }
}

fn zombie(Relative { task, is }: &Relative) -> Zombie {
    let used = task.times();
    Zombie {
        pid: Pid(is.pid),
        name: task.comm(),
        leads_group: is.group == is.pid,
        status: is.status as u16,
        user_ns: used.user_ns + used.children_user_ns,
        system_ns: used.system_ns + used.children_system_ns,
    }
}

fn is_away(process: GlobalPid) -> Result<bool> {
    let tables = state::get()?.tables.lock();
    Ok(tables.records.get(process).is_some() || tables.leaving.get(process).is_some())
}
