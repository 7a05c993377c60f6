//! Moves a job's home, by migrating all of its processes to a node that has registered the job as
//! its own. The tree leaves no surrogate, and must use no file of this node afterwards.
//!
//! The daemon gives the new home a copy of the job's files. That copy has to be taken while the
//! tree is frozen, and before the target opens anything. Unlike other moves, a relocation therefore
//! freezes first, and stays frozen while the target is prepared.

use alloc::sync::Arc;
use core::time::Duration;

use holon_uapi::relocate as uapi;
use kapi::{alloc::collected, fs::client, Errno, Result};
use netproto::{JobId, Slot};
use sched_migrate::{Failure, Timing};

use crate::{
    base::ioctl::{read_arg, OpenFile},
    job::{
        self,
        events::{self, ProcessEvent},
        list::Relocation,
        Tables,
    },
    net,
    postcopy::address_space,
    proc::{
        dump::{
            frozen, gate,
            outgoing::{Outgoing, Verdict, OUTGOING},
        },
        object::fd::path,
        types::outcome::dump_failure,
    },
};

/// [`uapi::RELOCATE`].
pub(crate) fn step(_file: &OpenFile, arg: u64) -> Result<u64> {
    let call: uapi::Relocate = read_arg(arg)?;
    let (id, mut tables) = (JobId(call.job), job::lock()?);
    let outgoing = in_progress(&tables, id);
    let job = tables.jobs.get_mut(id)?;
    match (call.step, job.relocation, outgoing) {
        (uapi::STEP_BEGIN, Relocation::Idle, _) if !job.is_away() => {
            job.relocation = Relocation::Outgoing;
            Ok(0)
        }
        (uapi::STEP_BEGIN, ..) => Err(Errno::EBUSY),
        (uapi::STEP_PROCEED, _, Some(outgoing)) if outgoing.proceed() => Ok(0),
        (uapi::STEP_PROCEED, ..) => Err(Errno::ESTALE),
        (uapi::STEP_END, Relocation::Left, _) => Ok(uapi::END_LEFT),
        (uapi::STEP_END, _, Some(outgoing)) => {
            outgoing.cancel_wait();
            Ok(uapi::END_UNDECIDED)
        }
        (uapi::STEP_END, _, None) => {
            job.relocation = Relocation::Idle;
            Ok(uapi::END_HERE)
        }
        _ => Err(Errno::EINVAL),
    }
}

fn in_progress(tables: &Tables, job: JobId) -> Option<Arc<Outgoing>> {
    let mut all = tables[&OUTGOING].iter();
    all.find(|(process, it)| process.job == job && it.is_relocation()).map(|(_, it)| it.clone())
}

/// Freezes the tree, and writes its open NFS files back.
#[inline(never)]
pub(super) fn freeze_and_write_back(outgoing: &Outgoing) -> core::result::Result<(), Failure> {
    let freezer = outgoing.active_freezer().ok_or(Failure::Aborted)?;
    // Only a running job can accept the connections that are waiting.
    gate::drain(&freezer, outgoing.process.job, outgoing.scope());
    let members = frozen::inspect(outgoing, &freezer)?;
    // The daemon can try again only as long as it has not finished the copy.
    gate::check_backlog(&members).map_err(|obstacles| outgoing.record_obstacles(&obstacles))?;
    // The new home is another NFS client, and sees only what has reached the server.
    let open = members.all.iter().flat_map(|it| &it.snapshot.outline.fds).map(|fd| &fd.file);
    let written = open.filter(|it| path::is_on_nfs(&it.info()) && it.describe().writable);
    let written = collected(written.map(|file| Ok(file.clone()))).map_err(dump_failure)?;
    // The writeback can outlast the freeze. References to the job's other files would then delay
    // the effects of closing them, such as the end of file on a pipe.
    drop(members);
    for file in written.into_iter().take_while(|_| !outgoing.is_over()) {
        client::write_back(&file).map_err(dump_failure)?;
        outgoing.note_progress();
    }
    Ok(())
}

/// Freezes the tree, and waits until the daemon has copied its files. The freeze lasts until the
/// migration ends.
#[inline(never)]
pub(super) fn freeze_and_wait(
    outgoing: &Outgoing,
    target: Slot,
) -> core::result::Result<(), Failure> {
    address_space::pause_streams();
    freeze_and_write_back(outgoing)?;
    // The daemon would take a late report for that of its next attempt.
    if outgoing.is_over() {
        return Err(Failure::Aborted);
    }
    events::process(outgoing.process, ProcessEvent::Frozen, target, 0);
    let limit = Timing::standard().scaled(net::timescale()).prepare;
    match outgoing.wait_to_proceed(Duration::from_nanos(limit.as_ns())) {
        Verdict::Proceed => Ok(()),
        Verdict::Cancel => Err(Failure::Aborted),
    }
}
