//! The state of a process tree that is being restored on this node: its images, the restore helpers
//! that become its processes, and the phase that they all wait on. Either all of them are released
//! to run, or all are discarded.

mod member;
pub(super) mod vfork;

use alloc::{boxed::Box, sync::Arc, vec::Vec};

use ckpt::{object::fs::HomeFile, Manifest};
use kapi::{
    alloc::{collected, shared},
    clock,
    fd::file_ref::FileRef,
    keyed::Keyed,
    lock_class,
    task::{
        current::CurrentTask,
        park::{self, AfterPark, Parked},
        Task,
    },
    wait::Mode,
    Errno, Mutex, Result, SpinLock, WaitQueue,
};
use netproto::{AttemptId, Epoch, GlobalPid, Slot};
use sched_migrate::{effect::Arrival, table::Table, Failure};

pub(crate) use self::member::Member;
use super::checkpoint::Checkpoint;
use crate::{
    job::{self, list::Relocation, Tables},
    pager::pool,
    proc::{
        object::{
            fd::{dump::Exported, handle},
            group_stop,
        },
        runtime::{self, pulse::Pulse, residents::WITHOUT_SURROGATE, underway::Underway, Input},
        surrogate::{
            self,
            record::{Record, RECORDS},
        },
        types::{ids::is_local, outcome::StepResult},
    },
};

/// The restores in progress.
pub(crate) static INCOMING: Keyed<Table<AttemptId, Arc<Incoming>>> = Keyed::new(Table::new());

/// Names the failures of a restore that has run out of room.
fn map_out_of_memory(failure: Failure) -> Failure {
    let Failure::Helper { errno, .. } = failure else { return failure };
    let is = |other: Errno| -i32::from(errno) == other.code();
    match () {
        () if is(pool::FULL) => Failure::PoolFull,
        () if is(Errno::ENOMEM) => Failure::Full,
        () => failure,
    }
}

/// The step of a restore that the driver has most recently ordered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    #[default]
    Restore,
    Apply,
    Release,
    Discard,
}

#[derive(Default)]
struct State {
    phase: Phase,
    /// The number of threads that have yet to park. `unapplied` is the number of processes that
    /// have yet to apply their freeze image.
    unready: usize,
    unapplied: usize,
    /// The surrogate's task was lent `CAP_CHECKPOINT_RESTORE`, to choose PIDs.
    has_lent: bool,
    /// The root's helper has to turn back into the surrogate. `has_reverted` is set once it has.
    must_revert: bool,
    has_reverted: bool,
}

/// A process tree that is being restored on this node.
pub(crate) struct Incoming {
    pub(crate) attempt: AttemptId,
    /// The root of the tree.
    pub(crate) process: GlobalPid,
    pub(crate) source: Slot,
    pub(crate) epoch: Epoch,
    pub(crate) arrival: Arrival,
    /// When its manifests were accepted.
    pub(crate) began_ns: u64,
    /// The processes of the tree, root first. Never empty.
    pub(crate) members: Vec<Arc<Member>>,
    pub(crate) manifest_bytes: Vec<u8>,
    /// If the tree returns to its origin, the surrogate whose task becomes the root again.
    pub(crate) record: Option<Arc<Record>>,
    /// Set if the images come from a file, and not from a peer.
    pub(crate) checkpoint: Option<Box<Checkpoint>>,
    /// The shared memory segments, once the root has created them.
    pub(crate) segments: Mutex<Vec<FileRef>>,
    pub(crate) adopted: handle::Adopted,
    /// The io_uring instances that the first process to run enables. It may have inherited them.
    pub(crate) disabled_rings: Mutex<Vec<FileRef>>,
    /// Files that stay available until the helper has them.
    files: Mutex<Vec<Exported>>,
    state: SpinLock<State>,
    pulse: Pulse,
    _underway: Underway,
}

/// The arguments of [`Incoming::new`].
pub(crate) struct IncomingParams {
    pub(crate) attempt: AttemptId,
    pub(crate) source: Slot,
    pub(crate) arrival: Arrival,
    pub(crate) manifests: Vec<Manifest>,
    pub(crate) manifest_bytes: Vec<u8>,
    pub(crate) record: Option<Arc<Record>>,
    pub(crate) checkpoint: Option<Box<Checkpoint>>,
}

impl Incoming {
    #[inline(never)]
    pub(crate) fn new(parts: IncomingParams) -> Result<Arc<Self>> {
        let members = collected(parts.manifests.into_iter().map(Member::new))?;
        let root = &members.first().ok_or(Errno::EINVAL)?.manifest.subject;
        let further =
            members.iter().flat_map(|it| it.memory()).map(|it| it.process_state.threads.len());
        let unready = members.len() + further.sum::<usize>();
        let state = State { unready, unapplied: members.len(), ..State::default() };
        shared(Self {
            attempt: parts.attempt,
            process: root.process,
            source: parts.source,
            epoch: root.epoch,
            arrival: parts.arrival,
            began_ns: clock::now_ns(),
            members,
            manifest_bytes: parts.manifest_bytes,
            record: parts.record,
            checkpoint: parts.checkpoint,
            adopted: Mutex::new(lock_class!(c"holon-adopted"), Default::default())?,
            segments: Mutex::new(lock_class!(c"holon-segments"), Vec::new())?,
            disabled_rings: Mutex::new(lock_class!(c"holon-disabled-rings"), Vec::new())?,
            files: Mutex::new(lock_class!(c"holon-incoming-files"), Vec::new())?,
            state: SpinLock::new(lock_class!(c"holon-incoming"), state)?,
            pulse: Pulse::starting_now(),
            _underway: Underway::new()?,
        })
    }

    pub(crate) fn root(&self) -> &Member {
        &self.members[0]
    }

    pub(crate) fn member(&self, process: GlobalPid) -> Option<&Arc<Member>> {
        self.members.iter().find(|member| member.process() == process)
    }

    /// The process whose restore helper has the caller as its main thread.
    pub(crate) fn current_member(&self) -> Option<&Arc<Member>> {
        self.members.iter().find(|member| member.task().is_ok_and(|task| task.is_this_thread()))
    }

    /// The surrogate, if it is this member's helper.
    pub(crate) fn surrogate_of(&self, member: &Member) -> Option<&Arc<Record>> {
        self.record.as_ref().filter(|_| member.process() == self.process)
    }

    /// Whether this is a placed exec and not a running tree.
    pub(crate) fn is_exec(&self) -> bool {
        self.root().manifest.exec().is_some()
    }

    /// Whether the images are untrusted.
    pub(crate) fn is_confined(&self) -> bool {
        self.checkpoint.as_ref().is_some_and(|it| it.is_confined)
    }

    /// The number of private pages of all processes.
    pub(crate) fn pages(&self) -> u64 {
        if let Some(checkpoint) = &self.checkpoint {
            return checkpoint.pages;
        }
        self.members.iter().flat_map(|it| it.memory()).map(|it| it.pagemap.pages()).sum()
    }

    pub(crate) fn phase(&self) -> Phase {
        self.state.lock().phase
    }

    /// Whether the tree may be restored in the namespaces of a job that is in this state.
    pub(crate) fn is_allowed_during(&self, relocation: Relocation) -> bool {
        let is_adopted = self.root().manifest.subject.parent_pid == ckpt::tree::INIT;
        match relocation {
            Relocation::Idle | Relocation::Outgoing => true,
            Relocation::Left => false,
            // The source knows another node as the home, so only a relocation is adopted here.
            Relocation::Arriving => is_adopted && !self.is_exec(),
        }
    }

    /// Whether this node is the job's home, and the tree comes from one that has used its files.
    pub(super) fn is_returning(&self) -> bool {
        let is_home = |tables: &Tables| {
            let job = tables.jobs.get(self.process.job);
            job.is_ok_and(|it| !it.is_away() && !it.is_relocating())
        };
        self.checkpoint.is_none() && job::lock().is_ok_and(|tables| is_home(&tables))
    }

    pub(super) fn open_home_file(&self, wanted: HomeFile) -> Result<FileRef> {
        handle::open(self.process.job, &self.adopted, wanted)
    }

    /// Purges the job's address, unless another tree of the job is being restored too, which may
    /// have its connections already.
    pub(super) fn purge_address(&self) {
        let id = self.process.job;
        let is_alone = || {
            job::lock().is_ok_and(|tables| {
                tables[&INCOMING].iter().filter(|(_, it)| it.process.job == id).count() == 1
            })
        };
        if let Some(address) = job::address_of(id).filter(|_| is_alone()) {
            address.purge();
        }
    }

    /// Registers `task` as the restore helper of a process.
    pub(crate) fn attach(&self, member: &Member, task: Task) -> Result {
        let mut helper = member.helper.lock();
        if helper.is_some() || self.phase() == Phase::Discard {
            return Err(Errno::ESTALE);
        }
        *helper = Some(task);
        Ok(())
    }

    /// Lets a helper without root's credentials choose thread IDs and PIDs, until its next exec.
    pub(crate) fn lend_capability(&self, current: &CurrentTask) -> Result {
        let is_unprivileged = self.arrival == Arrival::Home || self.is_confined();
        if is_unprivileged && !self.is_exec() && current.may_choose_pids(true)? {
            self.state.lock().has_lent |= current.id() == self.process.pid.0;
        }
        Ok(())
    }

    /// Keeps files available until the helper has them.
    pub(crate) fn keep_files(&self, files: Vec<Exported>) {
        *self.files.lock() = files;
    }

    pub(crate) fn report(&self, outcome: core::result::Result<StepResult, Failure>) {
        if let Ok(proc) = runtime::get() {
            let outcome = outcome.map_err(map_out_of_memory);
            proc.push(Input::Target(self.attempt, outcome));
        }
    }

    /// Notes that a helper has completed a part of the current step. May sleep.
    #[inline(never)]
    pub(crate) fn note_progress(&self) {
        self.pulse.beat(|| Input::RestoreProgressed(self.attempt));
    }

    /// Counts a parked thread. After the last one in the manifests, the restore is reported as
    /// done.
    pub(crate) fn ready(&self) {
        if count_down(&mut self.state.lock().unready) {
            self.report(Ok(StepResult::Restored));
        } else {
            self.note_progress();
        }
    }

    /// Counts a process that has applied its freeze image, and reports when all have.
    pub(crate) fn applied(&self) {
        if count_down(&mut self.state.lock().unapplied) {
            let away = |it: &Arc<Member>| it.space.lock().as_ref().map(|it| it.stat().outstanding);
            self.report(Ok(StepResult::Applied(
                self.members.iter().filter_map(away).sum::<u64>() * 4096,
            )));
        } else {
            self.note_progress();
        }
    }

    /// Waits in a helper until `condition` holds. Fails if the tree is discarded or the task is
    /// killed.
    pub(crate) fn wait(&self, queue: &WaitQueue, condition: impl Fn() -> bool) -> Result {
        queue.wait(Mode::Killable, None, || self.phase() == Phase::Discard || condition())?;
        if self.phase() == Phase::Discard {
            Err(Errno::ESTALE)
        } else {
            Ok(())
        }
    }

    /// Like [`Self::wait`], until the driver has ordered `phase`.
    pub(crate) fn wait_for(&self, member: &Member, phase: Phase) -> Result {
        self.wait(&member.wake, || self.phase() >= phase)
    }

    fn enter(&self, phase: Phase) {
        self.state.lock().phase = phase;
        self.members.iter().for_each(|member| member.wake.wake_all());
    }

    /// Orders the helpers to apply their freeze images. Called by the driver.
    pub(crate) fn begin_apply(&self) {
        if self.is_exec() {
            self.applied()
        } else {
            self.enter(Phase::Apply)
        }
    }

    /// Lets all processes run. Called by the driver.
    pub(crate) fn release(&self) {
        self.segments.lock().clear();
        self.adopted.lock().retain(|_, _| false);
        self.enter(Phase::Release);
    }

    /// Holds a released descendant back until a surrogate has become the root. Until then that is
    /// a subreaper with the helper's credentials, which would adopt orphans and refuse signals.
    pub(crate) fn let_surrogate_run(&self, member: &Member) {
        if self.record.is_some() && member.process() != self.process {
            self.root().wait_until_it_runs();
        }
    }

    /// Ends all helpers. Called by the driver, which gets [`Input::Discarded`] when the last is
    /// gone.
    pub(crate) fn discard(self: &Arc<Self>) {
        let at_work = self.record.as_ref().filter(|record| {
            record.state.lock().helper.is_some_and(|it| it.attempt == self.attempt)
        });
        self.state.lock().must_revert = at_work.is_some();
        self.enter(Phase::Discard);
        for member in &self.members {
            member.threads.wake_all();
            if self.surrogate_of(member).is_none() {
                member.task().iter().for_each(Task::kill);
            }
        }
        // The helper may be in user mode, where it would exit on finding that its image is gone.
        if let Some(Err(errno)) = at_work.map(|record| park::request(&record.task, self.clone())) {
            log::warn!("{}: cannot interrupt the restore helper: {errno}", self.process);
            self.state.lock().must_revert = false;
        }
        // If this fails, a helper that `SIGSTOP` has stopped turns back when it is continued.
        let _ = at_work.map(|record| record.task.run_work_despite_stop());
        self.report_if_discarded();
    }

    /// Forgets a helper that has exited or is the surrogate again. Returns whether there was one.
    pub(crate) fn forget_helper(&self, member: &Member) -> bool {
        let had = member.helper.lock().take().is_some();
        member.prepared.lock().clear();
        if self.surrogate_of(member).is_some() {
            self.state.lock().has_reverted = true;
        }
        self.report_if_discarded();
        had
    }

    fn report_if_discarded(&self) {
        let is_due = {
            let state = self.state.lock();
            state.phase == Phase::Discard && (state.has_reverted || !state.must_revert)
        };
        if is_due && self.members.iter().all(|member| member.task().is_err()) {
            self.members.iter().for_each(|member| drop(member.space.lock().take()));
            runtime::get().iter().for_each(|proc| proc.push(Input::Discarded(self.attempt)));
        }
    }

    /// Makes a discarded helper exit, or turn back into the surrogate. Called by its main thread.
    #[inline(never)]
    pub(crate) fn leave(&self, current: &CurrentTask, member: &Member) {
        if kapi::thread::fatal_signal_pending() {
            return;
        }
        // The driver learns of the exit from its watch.
        let Some(record) = self.surrogate_of(member) else { return current.exit(0) };
        if self.phase() == Phase::Discard {
            vfork::outlive_borrowers(self);
        }
        // With `SO_LINGER`, closing a connection behind the closed gate would block.
        self.purge_address();
        // The surrogate can leave only a sandbox that is known.
        member.adopt_sandbox(current);
        let has_lent = self.state.lock().has_lent;
        // The user can trace the surrogate, so the lent capability must be revoked first.
        let back = surrogate::wait_for_other_threads(current, record)
            .and_then(|()| has_lent.then(|| current.may_choose_pids(false)).transpose())
            .and_then(|_| surrogate::enter(current, record));
        if let Err(errno) = back {
            log::error!(
                "{}: killed, because it cannot become a surrogate again: {errno}",
                self.process
            );
            current.exit(9);
        }
        self.forget_helper(member);
    }

    /// Turns a helper that has failed in user mode back into the surrogate when its ioctl returns.
    /// If this waited for the driver, the helper could exit first, which would kill the body.
    pub(crate) fn revert_to_surrogate(self: &Arc<Self>) -> Result {
        match self.record.as_ref().filter(|_| !is_local(self.attempt)) {
            Some(record) => park::request(&record.task, self.clone()),
            None => Ok(()),
        }
    }

    /// Waits in the helper of a placed exec until the driver releases or discards it.
    pub(crate) fn wait_exec(&self, current: &CurrentTask) -> Result {
        self.ready();
        if self.wait_for(self.root(), Phase::Release).is_err() {
            self.leave(current, self.root());
            return Err(Errno::ERESTARTNOINTR);
        }
        self.files.lock().clear();
        // After a restart on this node, the task is no longer a surrogate.
        if is_local(self.attempt) {
            let mut tables = job::lock()?;
            tables[&INCOMING].remove(self.attempt);
            if let Some(record) = tables[&RECORDS].remove(self.process) {
                group_stop::restore(current, record.state.lock().hidden_stop);
            }
            if tables[&WITHOUT_SURROGATE].try_reserve(1).is_ok() {
                tables[&WITHOUT_SURROGATE].push(self.process);
            }
        }
        Ok(())
    }
}

/// Decrements a counter, and returns whether it has just reached zero.
pub(crate) fn count_down(left: &mut usize) -> bool {
    core::mem::replace(left, left.saturating_sub(1)) == 1
}

/// Interrupts a helper in user mode, and turns it back into the surrogate.
impl Parked for Incoming {
    fn parked(self: Arc<Self>, current: &CurrentTask) -> AfterPark {
        if !current.exiting() && !self.state.lock().has_reverted {
            self.leave(current, self.root());
        }
        AfterPark::Resume
    }
}

/// The incoming trees that include a process.
pub(crate) fn restores_of(
    tables: &Tables,
    process: GlobalPid,
) -> impl Iterator<Item = &Arc<Incoming>> + '_ {
    let mine =
        tables[&INCOMING].iter().filter(move |(_, incoming)| incoming.member(process).is_some());
    mine.map(|(_, incoming)| incoming)
}

/// Frees this module's tables at unload.
pub(crate) fn clear(tables: &mut Tables) {
    tables[&INCOMING] = Table::new();
}
