//! Freezes a job for a checkpoint. This is a relocation without a target: the daemon reads the
//! images and the memory, and the migration protocol takes no part.

use alloc::{sync::Arc, vec::Vec};
use core::time::Duration;

use kapi::{
    alloc::{collected, shared},
    clock, lock_class,
    task::Task,
    Errno, Mutex, Result,
};
use netproto::{AttemptId, Epoch, GlobalPid, JobId};
use sched_migrate::Failure;

use super::{
    exclusion::wait_for_inspections,
    finish::remove_outgoing,
    relocation,
    start::{check_movable, Blocked},
};
use crate::{
    job::{self, address::JobAddress, list::Relocation},
    net,
    proc::{
        dump::{
            freeze::Command,
            frozen,
            image::{self, Plan},
            memory::Memory,
            outgoing::{is_moving, Outgoing, OutgoingKind, OUTGOING},
        },
        runtime::Runtime,
        surrogate::record::RECORDS,
        types::{
            cause::Cause,
            outcome::{dump_failure, StepResult},
        },
    },
};

/// How long building the images may take, times the time scale. It can wait for a file server.
const DUMP_TIME: Duration = Duration::from_secs(60);

/// Keeps a job's processes from leaving its home, as long as it exists.
pub(crate) struct Confinement {
    pub(crate) job: JobId,
    /// Distinguishes the job from a later run with the same number.
    init: Task,
}

impl Confinement {
    pub(crate) fn new(id: JobId) -> Result<Self> {
        let mut tables = job::lock()?;
        let job = tables.jobs.get_mut(id)?;
        if job.is_relocating() || job.is_away() {
            return Err(Errno::EBUSY);
        }
        job.relocation = Relocation::Outgoing;
        Ok(Self { job: id, init: job.init.clone() })
    }
}

impl Drop for Confinement {
    fn drop(&mut self) {
        let Ok(mut tables) = job::lock() else { return };
        let Ok(job) = tables.jobs.get_mut(self.job) else { return };
        if job.init.identity() == self.init.identity() && job.relocation == Relocation::Outgoing {
            job.relocation = Relocation::Idle;
        }
    }
}

/// Keeps a job frozen, as long as it exists.
pub(crate) struct Freeze {
    proc: &'static Runtime,
    outgoing: Arc<Outgoing>,
    address: Option<Arc<JobAddress>>,
}

impl Drop for Freeze {
    fn drop(&mut self) {
        // This comes first, so that a worker that is late cannot begin another freeze.
        self.outgoing.over();
        self.outgoing.command(Command::Thaw);
        self.address.iter().for_each(|it| it.gate.set_staying(false));
        remove_outgoing(self.proc, self.outgoing.process);
    }
}

/// What a checkpoint has of the job's processes.
pub(crate) struct Dumped {
    pub(crate) manifests: Vec<u8>,
    pub(crate) freeze_image: Vec<u8>,
    pub(crate) memory: Memory,
    /// When the freeze began.
    pub(crate) began_ns: u64,
}

impl Freeze {
    /// Checks the running job for the user `by`, and registers the freeze for [`Self::dump`].
    #[inline(never)]
    pub(crate) fn new(
        proc: &'static Runtime,
        root: GlobalPid,
        by: u32,
        resets_connections: bool,
    ) -> core::result::Result<Self, Blocked> {
        let cause =
            Cause::Relocation { by, copies_state: true, resets_connections, is_in_group: false };
        let (task, init, _) = check_movable(proc, root, cause)?;
        let kind = OutgoingKind::Checkpoint { cause };
        let outgoing =
            Outgoing::new(root, task, init, proc.next_request(), kind).map_err(dump_failure)?;
        let mut tables = wait_for_inspections(proc, root)?;
        if tables[&RECORDS].get(root).is_some() || !outgoing.task.is_orphan() {
            return Err(Failure::NotHere.into());
        }
        if is_moving(&tables, root) {
            return Err(Failure::BeingMoved.into());
        }
        tables[&OUTGOING].insert(root, outgoing.clone()).map_err(|_| Failure::NoMemory)?;
        drop(tables);
        let address = job::address_of(root.job).filter(|it| it.is_here());
        address.iter().for_each(|it| it.gate.set_staying(true));
        Ok(Self { proc, outgoing, address })
    }

    /// After [`Self::dump`], the mark of the packets that the dumped sockets have sent.
    pub(crate) fn packets(&self) -> u64 {
        self.address.as_ref().map_or(0, |it| it.gate.mark())
    }

    /// Freezes the job and builds its images. That needs a kernel thread, and the caller has to
    /// stay killable, so a worker does it.
    #[inline(never)]
    pub(crate) fn dump(&self, writes_back: bool) -> core::result::Result<Dumped, Failure> {
        let result = Mutex::new(lock_class!(c"holon-saved"), None).and_then(shared);
        let result = result.map_err(dump_failure)?;
        let (outgoing, reply) = (self.outgoing.clone(), result.clone());
        let work = move || {
            let dumped = dump(&outgoing, writes_back);
            *reply.lock() = Some(dumped);
            outgoing.proceed();
        };
        self.proc.spawn(work).map_err(dump_failure)?;
        self.outgoing.wait_to_proceed(DUMP_TIME * net::timescale());
        let dumped = result.lock().take();
        dumped.unwrap_or(Err(dump_failure(Errno::ETIMEDOUT)))
    }

    /// Kills the job's processes, and leaves its gate closed.
    pub(crate) fn kill(self) {
        self.outgoing.command(Command::Saved);
    }

    /// Ends the freeze after [`Self::dump`] has failed, and describes the failure.
    pub(crate) fn refusal(self, failure: Failure) -> Blocked {
        let outgoing = self.outgoing.clone();
        // The thaw records a thread that has not parked.
        drop(self);
        Blocked { failure, obstacles: outgoing.obstacles(), paths: Vec::new() }
    }
}

#[inline(never)]
fn dump(outgoing: &Outgoing, writes_back: bool) -> core::result::Result<Dumped, Failure> {
    let (began_ns, own) = (clock::now_ns(), net::own_slot().ok_or(Failure::Aborted)?);
    let freezer = outgoing.freezer().map_err(dump_failure)?;
    if writes_back {
        relocation::freeze_and_write_back(outgoing)?;
    }
    let plan = Plan { attempt: AttemptId(0), target: own, origin: own, epoch: Epoch(0) };
    let manifests = image::manifests(outgoing, &plan)?;
    let compared = frozen::compare(outgoing, &freezer, false);
    let mut out = outgoing.dump.lock().take().ok_or(Failure::Aborted)?;
    if !matches!(compared?, StepResult::Frozen) {
        return Err(Failure::ChangesTooFast);
    }
    let tasks = out.manifests.iter().map(|it| job::lock()?.jobs.find(it.subject.process));
    let memory = Memory::new(collected(tasks).map_err(dump_failure)?);
    Ok(Dumped { manifests, freeze_image: core::mem::take(&mut out.freeze_image), memory, began_ns })
}
