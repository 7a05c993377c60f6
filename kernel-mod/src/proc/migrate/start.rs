//! Checks that a process tree can move, and starts its migration.

use alloc::{sync::Arc, vec::Vec};
use core::{sync::atomic::Ordering, time::Duration};

use kapi::{
    alloc::collected,
    clock,
    mm::{vm_flags, Mm},
    task::{current, relatives::Companion, syscall_guard, Mapping, Task},
    Errno, Result,
};
use netproto::{GlobalPid, RequestId, Slot};
use sched_migrate::{
    eligible::{Fact, Reason},
    source::Work,
    Failure, Purpose, Request, Timing,
};

use super::{
    companions,
    exclusion::{wait_for_inspections, Inspection},
    finish::remove_outgoing,
};
use crate::{
    job::{list::Relocation, Tables},
    net, postcopy,
    proc::{
        dump::{
            hot,
            outgoing::{inspect_tree, is_moving, move_of, Outgoing, OutgoingKind, OUTGOING},
        },
        inspect::{blockers, facts, paths},
        object::{stores::WritableFiles, vfork},
        runtime::{residents::SPACES, watches::watch, with_mover, Input, Runtime},
        surrogate::{
            departures::has_left,
            record::{is_surrogate, RECORDS},
        },
        types::{
            cause::Cause,
            outcome::{dump_failure, Obstacles},
            tree::Member,
        },
    },
};

/// How long placement stays suspended after a move was refused because a descendant is on another
/// node, times the time scale. The daemon retries within this time.
const PLACEMENT_PAUSE: Duration = Duration::from_secs(2);

/// Why a process was not moved.
pub(crate) struct Blocked {
    pub(crate) failure: Failure,
    pub(crate) obstacles: Obstacles,
    /// The NUL-terminated path of each blocker's file.
    pub(crate) paths: Vec<u8>,
}

impl Blocked {
    /// Adds the paths of the files that the blockers refer to, as far as memory allows.
    fn with_paths(obstacles: Obstacles, member: &Member) -> Self {
        let mut blocked = Self::from(obstacles);
        for blocker in obstacles.blockers.iter() {
            let file = member.snapshot.file_of(blocker.object);
            let path = file.and_then(|file| file.path().ok()).unwrap_or_default();
            if blocked.paths.try_reserve(path.len() + 1).is_err() {
                break;
            }
            blocked.paths.extend(path.iter().chain(&[0]));
        }
        blocked
    }
}

impl From<Obstacles> for Blocked {
    fn from(obstacles: Obstacles) -> Self {
        Self { failure: Failure::Ineligible, obstacles, paths: Vec::new() }
    }
}

impl From<Failure> for Blocked {
    fn from(failure: Failure) -> Self {
        Self { failure, obstacles: Obstacles::default(), paths: Vec::new() }
    }
}

/// The task of a process on this node, and its job's init.
fn find(tables: &Tables, process: GlobalPid) -> Result<(Task, Task)> {
    Ok((tables.jobs.find(process)?, tables.jobs.get(process.job)?.init.clone()))
}

/// The slow work that precedes the first attempt, while the tree runs.
pub(crate) struct Preliminaries {
    /// The first writeback can exceed the preparation's time limit.
    stored: Option<WritableFiles>,
    /// The processes whose hot pages are to be found.
    watched: Vec<Task>,
    companions: Vec<Companion>,
    /// The private pages of all processes.
    pages: u64,
    /// The most of them that a target may have to copy during the freeze.
    copied: u64,
    /// The threads of all processes.
    threads: u64,
    /// The descriptors of all processes.
    descriptors: u64,
}

impl Preliminaries {
    /// What the size of the tree adds to the time limit of its move.
    fn extra_ns(&self, timing: Timing) -> u64 {
        let for_memory = timing.extra_for(self.pages).plus(timing.copy_time(self.copied));
        let for_descriptors = timing.extra_for_descriptors(self.descriptors);
        for_memory.plus(timing.extra_for_threads(self.threads)).plus(for_descriptors).as_ns()
    }

    /// The request for a move that has nothing to wait for.
    fn request(
        &self,
        proc: &Runtime,
        id: u64,
        process: GlobalPid,
        (target, cause): (Slot, Cause),
    ) -> Request {
        Request {
            request: RequestId(id),
            process,
            work: Work::Running,
            purpose: purpose(proc, process, cause == Cause::Homeward),
            target,
            fetching: false,
            freezes_first: matches!(cause, Cause::Relocation { .. }),
            is_patient: !matches!(cause, Cause::Balancing { .. }),
            pages: self.pages,
            copied: self.copied,
            threads: self.threads,
            descriptors: self.descriptors,
        }
    }
}

/// An upper bound on the written pages in private mappings of files. A target without device pages
/// in such mappings copies them during the freeze, and the source cannot tell whether it is one.
fn written_file_pages_max(member: &Member) -> u64 {
    // The last two remain after `mprotect` has made a written mapping read-only.
    let written = vm_flags::WRITE | vm_flags::ACCOUNT | vm_flags::NORESERVE;
    let may_have_any = |it: &&Mapping| {
        it.file.is_some() && it.flags & vm_flags::MAYSHARE == 0 && it.flags & written != 0
    };
    let mappings = member.snapshot.mappings.iter().filter(may_have_any);
    let bytes: u64 = mappings.map(|it| it.end - it.start).sum();
    (bytes / Mm::PAGE).min(member.snapshot.mm.private_pages())
}

/// Returns the process and its job's init, if it runs on this node and its tree can move.
pub(crate) fn check_movable(
    proc: &Runtime,
    process: GlobalPid,
    cause: Cause,
) -> core::result::Result<(Task, Task, Preliminaries), Blocked> {
    let is_automatic = matches!(cause, Cause::Balancing { .. });
    let companions = match companions::gather(proc, process, cause) {
        Ok(None) if is_automatic => return Err(Obstacles::of(Fact::ChildDetached, 0).into()),
        Err(Errno::ENOMEM) if is_automatic => return Err(Failure::NoMemory.into()),
        found => found.ok().flatten().unwrap_or_default(),
    };
    let may_split = !companions.is_empty() && !is_automatic;
    match check_tree(proc, process, cause, companions) {
        // The tree may share only what can stay behind with a companion that has to.
        Err(_) if may_split => check_tree(proc, process, cause, Vec::new()),
        checked => checked,
    }
}

#[inline(never)]
fn check_tree(
    proc: &Runtime,
    process: GlobalPid,
    cause: Cause,
    companions: Vec<Companion>,
) -> core::result::Result<(Task, Task, Preliminaries), Blocked> {
    let (task, init) = {
        let tables = proc.tables.lock();
        if is_surrogate(&tables, process) || has_left(&tables, process) {
            return Err(Failure::NotHere.into());
        }
        let found = find(&tables, process).map_err(|_| Failure::Killed)?;
        if is_moving(&tables, process) {
            return Err(facts::being_moved().into());
        }
        found
    };
    // This takes a while but holds no file, so it need not keep migrations from starting.
    let is_in_vfork = cause == Cause::Homeward && vfork::waits_for_child(process.job, &task);
    let mut is_stuck = !is_in_vfork && task.is_stuck(facts::STUCK_US);
    let _inspection = Inspection::begin(proc, process).map_err(|failure| match failure {
        Failure::BeingMoved => Blocked::from(facts::being_moved()),
        other => other.into(),
    })?;
    let members = inspect_tree(process, &task, &init, cause).map_err(dump_failure)?;
    for member in &members.all {
        if let Some(obstacles) = blockers::forbidden(&members, member) {
            return Err(obstacles.into());
        }
        let mut obstacles = Obstacles { culprit: member.culprit(), ..Obstacles::default() };
        match paths::check(&members, member, &mut obstacles) {
            _ if member.process != process && member.task.dead() => continue,
            checked => checked.map_err(dump_failure)?,
        }
        // This comes second, because the lookups reveal files that were replaced at home.
        blockers::check(&members, member, core::mem::take(&mut is_stuck), &mut obstacles);
        if !obstacles.reasons.is_empty() {
            return Err(Blocked::with_paths(obstacles, member));
        }
    }
    let stored = WritableFiles::of(&members).map_err(dump_failure)?;
    let stored =
        Some(stored).filter(|it| matches!(cause, Cause::Requested { .. }) && !it.is_empty());
    let pages = members.all.iter().map(|it| it.snapshot.mm.private_pages()).sum();
    let copied = members.all.iter().map(written_file_pages_max).sum();
    let threads = members.all.iter().map(|it| it.threads.len() as u64).sum();
    let descriptors = members.all.iter().map(|it| it.snapshot.outline.fds.len() as u64).sum();
    let watched = hot::candidates(&members, cause);
    let first = Preliminaries { stored, watched, companions, pages, copied, threads, descriptors };
    blockers::shape(&members).map_or(Ok((task, init, first)), |obstacles| Err(obstacles.into()))
}

pub(crate) fn start_if_movable(
    proc: &'static Runtime,
    process: GlobalPid,
    (target, cause): (Slot, Cause),
    until_ns: u64,
) -> core::result::Result<u64, Blocked> {
    if move_of(&proc.tables.lock(), process).is_some() {
        return Err(Failure::BeingMoved.into());
    }
    let found = check_movable(proc, process, cause).inspect_err(|blocked| {
        if blocked.obstacles.reasons.contains(Reason::DescendantAway) {
            let end_ns = clock::now_ns() + current::nanos(PLACEMENT_PAUSE * net::timescale());
            proc.tables.lock().jobs.suspend_placement(process.job, end_ns);
        }
    })?;
    Ok(start(proc, process, found, (target, cause), until_ns)?)
}

/// Starts a migration, and returns the number under which its outcome will be reported.
fn start(
    proc: &'static Runtime,
    process: GlobalPid,
    (task, init, first): (Task, Task, Preliminaries),
    (target, cause): (Slot, Cause),
    until_ns: u64,
) -> core::result::Result<u64, Failure> {
    let timing = Timing::standard().scaled(net::timescale());
    let extra_ns = first.extra_ns(timing);
    let id = proc.next_request();
    let is_relocation = matches!(cause, Cause::Relocation { .. });
    let request = first.request(proc, id, process, (target, cause));
    let Preliminaries { stored, watched, companions, pages, threads, .. } = first;
    let is_adopted = {
        let tables = proc.tables.lock();
        let goes_home = tables.jobs.get(process.job).is_ok_and(|job| job.home == target);
        (goes_home || is_relocation) && tables[&RECORDS].get(process).is_none() && task.is_orphan()
    };
    if is_relocation && !is_adopted {
        return Err(Failure::NotHere);
    }
    let what = OutgoingKind::Tree { is_adopted, cause, companions };
    let outgoing = Outgoing::new(process, task.clone(), init, id, what).map_err(dump_failure)?;
    outgoing.extra_ns.store(extra_ns.saturating_add(timing.overtime.as_ns()), Ordering::Relaxed);
    outgoing.set_deadline(until_ns.saturating_add(extra_ns));
    let spaces = {
        let mut tables = wait_for_inspections(proc, process)?;
        let needed = if is_relocation { Relocation::Outgoing } else { Relocation::Idle };
        let may_leave = tables
            .jobs
            .get(process.job)
            .is_ok_and(|job| job.relocation == needed && (is_relocation || !job.stays_together()));
        if is_moving(&tables, process) || !may_leave {
            return Err(Failure::BeingMoved);
        }
        let spaces = unfetched(&tables, outgoing.scope()).map_err(dump_failure)?;
        watch(&mut tables, process, &task).map_err(dump_failure)?;
        watch_missed_calls(&tables, process);
        tables[&OUTGOING].insert(process, outgoing.clone()).map_err(|_| Failure::NoMemory)?;
        spaces
    };
    let fetching = !spaces.is_empty() || stored.is_some() || !watched.is_empty();
    let request = Request { fetching, ..request };
    // Until this node has been configured, no peer is up.
    let started = with_mover(proc, |mover, now| mover.start(now, request));
    let started = started.unwrap_or(Err(Failure::TargetDown));
    let attempt = started.inspect_err(|_| drop(remove_outgoing(proc, process)))?;
    if fetching {
        // If the fetch fails or times out, the state machine's equal timeout ends the move.
        let bound =
            Duration::from_nanos(timing.for_pages(pages).for_threads(threads).fetch.as_ns());
        let waits = proc.fetches.push(move || {
            // The preparation repeats the writeback, and reports its errors.
            let _ = stored.map(|files| files.write_back(|| outgoing.note_progress()));
            let is_fetched = spaces.iter().all(|it| it.wait_complete(bound).is_ok());
            if is_fetched && !watched.is_empty() {
                let watch = hot::Watch::begin(&watched, |time| outgoing.wait_finished(time));
                *outgoing.watch.lock() = watch;
            }
            if is_fetched && !outgoing.is_over() {
                proc.push(Input::Fetched(process));
            }
        });
        if let Err(errno) = waits {
            proc.push(Input::Source(attempt, Err(dump_failure(errno))));
        }
    }
    proc.wake_driver();
    Ok(id)
}

/// Lets the calls at home find what a balanced process takes along or creates on another node.
pub(crate) fn watch_missed_calls(tables: &Tables, process: GlobalPid) {
    if tables.jobs.get(process.job).is_ok_and(|job| job.balance && !job.is_away()) {
        syscall_guard::watch_missed();
    }
}

/// The [`Request::purpose`] of a move or placement of `process`.
pub(crate) fn purpose(proc: &Runtime, process: GlobalPid, needs_home: bool) -> Purpose {
    let tables = proc.tables.lock();
    // While a job's home is moving, its processes can leave only with it.
    let stays = tables.jobs.get(process.job).is_ok_and(|it| !it.is_away() && !it.is_relocating());
    match () {
        () if needs_home => Purpose::Need,
        () if stays => Purpose::Spread,
        () => Purpose::Evacuation,
    }
}

/// The address spaces in a tree that are still fetching pages after their previous move.
fn unfetched(tables: &Tables, root: &Task) -> Result<Vec<Arc<postcopy::address_space::Target>>> {
    let coming = tables[&SPACES].iter().filter(|(_, space)| space.stat().outstanding != 0);
    let is_member = |process| tables.jobs.find(process).is_ok_and(|task| task.is_in_tree_of(root));
    collected(coming.filter(|(process, _)| is_member(*process)).map(|(_, it)| Ok(it.clone())))
}
