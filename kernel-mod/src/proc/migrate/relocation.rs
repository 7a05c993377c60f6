//! Moves a job's home, by migrating its only process tree to a node that has registered the job as
//! its own. The tree leaves no surrogate, and must use no file of this node afterwards.
//!
//! The daemon gives the new home a copy of the job's files. That copy has to be taken while the
//! tree is frozen, and before the target opens anything. Unlike other moves, a relocation therefore
//! freezes first, and stays frozen while the target is prepared.

use alloc::sync::Arc;
use core::time::Duration;

use holon_uapi::relocate as uapi;
use kapi::{
    alloc::collected,
    fd::file_ref::{self, FileRef},
    fs::client,
    Errno, Result,
};
use netproto::{JobId, Slot};
use sched_migrate::{
    eligible::{Fact, Object},
    Failure, Timing,
};

use super::leaving::{Leaving, Out, Verdict};
use crate::{
    base::ioctl::{take, OpenFile},
    net,
    proc::{
        dump::{frozen, image::capture, manifest},
        events::{self, What},
        inspect::members::{Member, Members, Trouble},
        jobs::Job,
        object::{
            address,
            fd::{self, dump::Exported, handle, io_uring, path, terminal},
            replaced,
        },
        restore::incoming::Incoming,
        state::{self, Tables},
    },
};

/// How far a job's relocation is, as this node knows it. Unless it is `Idle`, no process of the job
/// leaves this node in any other way.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Relocation {
    Idle,
    /// This is the old home.
    Outgoing,
    /// This is the old home, and the tree runs on the new one.
    Left,
    /// This is the new home, and the daemon has not confirmed the arrival yet.
    Arriving,
}

impl Relocation {
    /// Whether a tree may be restored in the job's namespaces on this node.
    pub(crate) fn admits(self, incoming: &Incoming) -> bool {
        let is_adopted = incoming.head().manifest.subject.parent_pid == ckpt::tree::INIT;
        match self {
            Self::Idle | Self::Outgoing => true,
            Self::Left => false,
            // The source knows another node as the home, so only a relocation is adopted here.
            Self::Arriving => is_adopted && !incoming.is_exec(),
        }
    }
}

/// Whether the caller's job is being relocated to this node. Locks the tables.
pub(crate) fn is_arriving() -> bool {
    arriving_job_is(|_| true)
}

/// Like [`is_arriving`], for a portable job.
pub(crate) fn arrives_to_copies() -> bool {
    arriving_job_is(|job| job.is_portable)
}

fn arriving_job_is(is_so: impl Fn(&Job) -> bool) -> bool {
    let is_it = |job: &Job| job.relocation == Relocation::Arriving && is_so(job);
    state::get().is_ok_and(|proc| proc.tables.lock().jobs.current().is_some_and(|it| is_it(it.0)))
}

/// Whether a job has been relocated from this node or removed from it. Locks the tables.
pub(crate) fn has_left(job: JobId) -> bool {
    let is_so = |tables: &mut Tables| {
        tables.jobs.get_mut(job).ok().is_none_or(|job| job.relocation == Relocation::Left)
    };
    state::get().is_ok_and(|proc| is_so(&mut proc.tables.lock()))
}

/// [`uapi::RELOCATE`].
pub(crate) fn step(_file: &OpenFile, arg: u64) -> Result<u64> {
    let call: uapi::Relocate = take(arg)?;
    let (id, mut tables) = (JobId(call.job), state::get()?.tables.lock());
    let leaving = in_progress(&tables, id);
    let job = tables.jobs.get_mut(id)?;
    match (call.step, job.relocation, leaving) {
        (uapi::STEP_BEGIN, Relocation::Idle, _) if !job.is_away() => {
            job.relocation = Relocation::Outgoing;
            Ok(0)
        }
        (uapi::STEP_BEGIN, ..) => Err(Errno::EBUSY),
        (uapi::STEP_PROCEED, _, Some(leaving)) if leaving.go() => Ok(0),
        (uapi::STEP_PROCEED, ..) => Err(Errno::ESTALE),
        (uapi::STEP_END, Relocation::Left, _) => Ok(uapi::END_LEFT),
        (uapi::STEP_END, _, Some(leaving)) => {
            leaving.cancel_wait();
            Ok(uapi::END_UNDECIDED)
        }
        (uapi::STEP_END, _, None) => {
            job.relocation = Relocation::Idle;
            Ok(uapi::END_HERE)
        }
        _ => Err(Errno::EINVAL),
    }
}

fn in_progress(tables: &Tables, job: JobId) -> Option<Arc<Leaving>> {
    let mut all = tables.leaving.iter();
    all.find(|(process, it)| process.job == job && it.is_relocation()).map(|(_, it)| it.clone())
}

/// Freezes the tree, and waits until the daemon has copied its files. The freeze lasts until the
/// migration ends.
#[inline(never)]
pub(super) fn freeze_and_wait(
    leaving: &Leaving,
    target: Slot,
) -> core::result::Result<(), Failure> {
    let stop = leaving.held().ok_or(Failure::Aborted)?;
    // Only a running job can accept the connections that are waiting.
    address::drain(&stop, leaving.process.job, &leaving.task);
    let members = frozen::look(leaving, &stop)?;
    // The daemon can try again only as long as it has not finished the copy.
    address::check_backlog(&members).map_err(|trouble| leaving.stays(&trouble))?;
    // The new home is another NFS client, and sees only what has reached the server.
    let open = members.all.iter().flat_map(|it| &it.survey.outline.fds).map(|fd| &fd.file);
    let written = open.filter(|it| path::is_on_nfs(&it.info()) && it.describe().writable);
    let written = collected(written.map(|file| Ok(file.clone()))).map_err(capture)?;
    // The writeback can outlast the freeze. References to the job's other files would then delay
    // the effects of closing them, such as the end of file on a pipe.
    drop(members);
    for file in written.into_iter().take_while(|_| !leaving.is_over()) {
        client::write_back(&file).map_err(capture)?;
    }
    // The daemon would take a late report for that of its next attempt.
    if leaving.is_over() {
        return Err(Failure::Aborted);
    }
    events::process(leaving.process, What::Frozen, target, 0);
    let limit = Timing::standard().scaled(net::timescale()).prepare;
    match leaving.wait_go(Duration::from_nanos(limit.as_ns())) {
        Verdict::Go => Ok(()),
        Verdict::Stay => Err(Failure::Aborted),
    }
}

/// Whether an image refers to nothing that this node would have to serve.
pub(crate) fn is_self_contained(out: &Out) -> bool {
    out.mapped.is_empty() && out.exported.iter().all(|(_, it)| matches!(it, Exported::ByPath))
}

/// Adds a blocker for each file of a process that would remain on this node.
#[inline(never)]
pub(crate) fn check(tree: &Members, member: &Member, trouble: &mut Trouble) {
    let survey = &member.survey;
    for fd in &survey.outline.fds {
        if tree.sharing.is_first_holder(member, &fd.file) {
            // These are opened when the restored process is in its Landlock sandbox again.
            let is_opened_late =
                || fd.file.fifo().is_some() || terminal::is_carried(tree, &fd.file);
            let is_denied = survey.outline.facts.sandboxed != 0 && is_opened_late()
                || terminal::is_out_of_reach(tree, member, &fd.file);
            let fact = descriptor(tree, &fd.file).or(is_denied.then_some(Fact::HomeFile));
            fact.into_iter().for_each(|it| trouble.add(it.about(Object::Descriptor(fd.fd))));
        }
    }
    if is_deleted(&survey.exe) && !replaced::is_copied(tree, &survey.exe) {
        trouble.add(Fact::HomeDeleted.about(Object::Executable));
    }
    for (index, mapping) in (0..).zip(&survey.mappings) {
        let is_carried = manifest::segment(mapping, &tree.sharing).is_some()
            || io_uring::mapping(survey, mapping).is_some()
            || mapping.file.as_ref().is_some_and(|file| replaced::is_copied(tree, file));
        let fact = match &mapping.file {
            Some(file) if !is_carried && is_deleted(file) => Fact::HomeDeleted,
            Some(_) if !is_carried && handle::is_mapped_by_id(mapping) => Fact::HomeMapping,
            _ => continue,
        };
        trouble.add(fact.about(Object::Mapping(index)));
    }
}

/// Finds a blocker that concerns the whole job instead of one process.
pub(crate) fn check_tree(tree: &Members) -> Option<Fact> {
    // The daemon refuses this too, but its list is older, and lacks a process whose main thread
    // has exited. The old home's cleanup would kill whatever has stayed behind.
    if tree.all.first()?.task.has_others_in_job() {
        return Some(Fact::HomeSplit);
    }
    (tree.is_frozen && terminal::has_empty_foreground(tree)).then_some(Fact::HomeForeground)
}

/// This includes an open file that NFS has renamed instead of deleting it.
fn is_deleted(file: &FileRef) -> bool {
    let info = file.info();
    info.nameless == 0 && info.unlinked != 0
}

fn descriptor(tree: &Members, file: &FileRef) -> Option<Fact> {
    let info = file.info();
    // The system calls of a running tree hold references too, so they cannot be counted.
    let is_shared = tree.is_frozen && !tree.sharing.is_alone(file);
    let is_copied = replaced::is_copied(tree, file);
    match info.kind {
        _ if info.tty_has_owner != 0 && terminal::is_carried(tree, file) => Some(Fact::HomeSignals),
        _ if fd::is_recreated(tree, file) => None,
        _ if file.pipe().is_some() => tree.is_frozen.then_some(Fact::HomeFile),
        file_ref::KIND_SOCKET if tree.address.as_ref().is_some_and(|it| it.has(file)) => None,
        file_ref::KIND_SOCKET => Some(Fact::HomeSocket),
        _ if is_deleted(file) && !is_copied => Some(Fact::HomeDeleted),
        _ if tree.sharing.is_pinned(file) => Some(Fact::HomeLock),
        _ if !path::applies_to(file, &info) && !is_copied => Some(Fact::HomeFile),
        // A position in a directory has no meaning in a copy of it.
        file_ref::KIND_DIR if info.pos != 0 && !path::is_on_nfs(&info) => Some(Fact::HomeDirectory),
        file_ref::KIND_REGULAR if is_shared && !path::is_required(&info) => Some(Fact::HomeFile),
        _ => None,
    }
}
