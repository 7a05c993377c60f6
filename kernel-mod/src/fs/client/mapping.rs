//! Handles a shared writable mapping of a file that also has a writer on another node. Two kernels
//! can share neither a page nor a futex, so the processes that have cached mappings of the file
//! migrate home.

use alloc::{sync::Arc, vec::Vec};
use core::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use kapi::{
    clock,
    module::ModuleRef,
    task::{current, Task},
    Errno, Global, Result,
};
use netproto::{
    msg::fs::{map, Op},
    GlobalPid, JobId,
};

use super::{calls::RequestArgs, client, mount::Mount};
use crate::{job::events::ProcessEvent, net};

/// The length of a [`Grace`] period, times the time scale.
const GRACE: Duration = Duration::from_secs(2);

/// A period in which stores wait for another writer to go away, and no process is sent home.
///
/// After a move, the source takes a moment to close the mapped files. If the process closes such a
/// file here first, the home takes the source's reference for a second writer. A server whose
/// short-lived children each map the same file would then return home right after its move.
/// After a failed move, the same holds for the target's references.
#[derive(Default)]
pub(super) struct Grace(AtomicU64);

impl Grace {
    pub(super) fn begin(&self) {
        self.0.store(clock::now_ns() + current::nanos(GRACE * net::timescale()), Ordering::Release);
    }

    fn is_over(&self) -> bool {
        clock::now_ns() >= self.0.load(Ordering::Acquire)
    }
}

/// Begins a [`Grace`] period for a job whose move from this node has failed.
pub(crate) fn begin_grace(job: JobId) {
    let Ok(client) = client() else { return };
    let mounts = client.mounts.lock();
    mounts.iter().filter(|(_, it)| it.job == job.0).for_each(|(_, it)| it.grace.begin());
}

/// A mapped file with a writer on another node: a reason for its mappers to migrate home.
pub(crate) struct Contested {
    pub(super) mount: Arc<Mount>,
    pub(super) handle: u64,
}

impl Contested {
    /// Identifies the file among those of its job.
    pub(crate) fn handle(&self) -> u64 {
        self.handle
    }

    /// The processes that have a shared writable mapping of the file.
    pub(crate) fn mappers(&self) -> Result<Vec<Task>> {
        self.mount.mappers(self.handle)
    }

    /// False during a [`Grace`] period, when the other writer may be about to close the file.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.mount.grace.is_over()
    }

    /// Tells the daemon that a process migrates because of the file, or that it cannot.
    pub(crate) fn report_outcome(&self, process: GlobalPid, migrates: bool) {
        let kind =
            if migrates { ProcessEvent::MappingAtHome } else { ProcessEvent::MappingRefused };
        self.mount.report(process.pid.0, kind);
    }
}

/// Upcalls that migrate processes home. The process subsystem registers them when it loads.
pub(crate) struct MigrationHooks {
    /// Has the caller migrate on its return to user mode. Returns false if it cannot.
    pub(crate) migrate_caller: fn(Contested) -> bool,
    /// Starts the migrations of all mappers, without waiting for them to finish.
    pub(crate) migrate_mappers: fn(JobId, Contested) -> Result,
    /// The caller may now store to the file with this handle, and no longer has to migrate.
    pub(crate) resolved: fn(u64),
}

static HOOKS: Global<MigrationHooks> = Global::new();

impl MigrationHooks {
    pub(crate) fn register(self) -> Result {
        HOOKS.set(self).map(drop)
    }
}

pub(super) fn hooks() -> Result<&'static MigrationHooks> {
    HOOKS.get().ok_or(Errno::EIO)
}

/// Checks for a new writer after a recall and before its ack. A process that only reads the
/// mapping, or waits on a futex in it, would never notice one by itself.
pub(super) fn recalled(mount: &Arc<Mount>, handle: u64) {
    if mount.is_sole_writer(handle) {
        recheck(mount, handle);
    }
}

/// Checks the contested files again, once a second. The other writer may have closed the file, or a
/// blocked process may have become movable.
pub(super) fn recheck_contested(mount: &Arc<Mount>) {
    let all = core::iter::successors(mount.next_dirty(0), |last| mount.next_dirty(*last));
    all.filter(|handle| !mount.is_sole_writer(*handle)).for_each(|handle| recheck(mount, handle));
}

/// Whether a refusal should make a new mapping uncached. During a [`Grace`] period the other writer
/// may be about to go, and processes with cached mappings take their relatives home anyway.
pub(super) fn may_uncache(mount: &Mount, handle: u64) -> bool {
    mount.grace.is_over() && mount.next_dirty(handle.saturating_sub(1)) != Some(handle)
}

/// Handles the home's refusal of a store.
pub(super) fn contest(mount: &Arc<Mount>, handle: u64) {
    if mount.is_sole_writer(handle) {
        refused(mount, handle);
    }
}

fn recheck(mount: &Arc<Mount>, handle: u64) {
    match mount.request(&RequestArgs::new(Op::MAP, handle, map::RENEW)) {
        Ok(_) => drop(mount.count_refusals(handle, |_| 0)),
        Err(Errno::ENODEV) => refused(mount, handle),
        Err(_) => {}
    }
}

/// Counts a refusal, and starts migrating the mappers home with exponential backoff.
fn refused(mount: &Arc<Mount>, handle: u64) {
    if !mount.grace.is_over() {
        // With this count, `recheck_contested` asks again, and the next refusal starts the
        // migration.
        mount.count_refusals(handle, |_| 1);
        return;
    }
    if !mount.count_refusals(handle, |count| count.saturating_add(1)).is_power_of_two() {
        return;
    }
    let (Ok(client), Some(hold)) = (client(), ModuleRef::new()) else { return };
    let file = Contested { mount: mount.clone(), handle };
    // Use a separate work item, so that recalls do not wait. A failure is retried later.
    let _ = client.recall_thread.workers.push(move || {
        let _ = hooks().and_then(|it| (it.migrate_mappers)(JobId(file.mount.job), file));
        drop(hold);
    });
}
