//! The ioctls for jobs and processes, including the eligibility check that starts a migration.

pub(crate) mod images;
pub(crate) mod list;
pub(crate) mod sample;

use alloc::{sync::Arc, vec::Vec};
use core::time::Duration;

use holon_uapi::{gate as gate_uapi, load as load_uapi, proc as uapi, relocate};
use kapi::{
    alloc::collected,
    clock,
    fd::file_ref::FileRef,
    task::{current, park, JobNamespaces, PidNs, Task},
    thread::CAP_SYS_ADMIN,
    uaccess::{self, UserSlice},
    Errno, Result,
};
use netproto::{time, GlobalPid, JobId, RequestId, Slot};
use sched_migrate::{
    eligible::Reason, policy::learned::Thresholds, source::Work, Failure, Request, Timing,
};

use super::{
    dump::image::capture,
    exec::learn,
    inspect::{
        exclusion::{unseen, Look},
        facts,
        members::{Member, Members, Trouble},
        paths,
    },
    jobs::Job,
    migrate::{
        admission, displaced,
        driver::{forget_leaving, with_mover},
        leaving::{Cause, Leaving, What},
        relocation::{self, Relocation},
    },
    object::{address::JobAddress, stores::Stored},
    state::{self, Helper, Input, Proc, Tables},
    surrogate::{record::Role, signals},
};
use crate::{
    base::{
        ioctl::{must_be_zero, take, OpenFile, Record},
        subsystem::Subsystem,
    },
    net, postcopy, remote_fd,
};

const ADMIN: Option<u32> = Some(CAP_SYS_ADMIN);

/// How long placement stays suspended after a move was refused because a descendant is on another
/// node, times the time scale. The daemon retries within this time.
const GATHERING: Duration = Duration::from_secs(2);

/// The ioctls, each with the capability that it requires.
pub(super) static RECORDS: &[Record] = &[
    Record::new(uapi::JOB_ADD, "job_add", ADMIN, job_add),
    Record::new(uapi::JOB_DEL, "job_del", ADMIN, job_del),
    Record::new(uapi::ADDRESS_CLAIM, "address_claim", ADMIN, address_claim),
    Record::new(uapi::PLACE_SET, "place_set", ADMIN, place_set),
    Record::new(uapi::HELPER_SET, "helper_set", ADMIN, helper_set),
    Record::new(uapi::MIGRATE, "migrate", ADMIN, migrate),
    Record::new(uapi::EXPLAIN, "explain", ADMIN, explain),
    Record::new(relocate::RELOCATE, "relocate", ADMIN, relocation::step),
    Record::new(relocate::WAITING_CALL, "waiting_call", ADMIN, displaced::waiting_call),
    Record::new(uapi::PROC_LIST, "proc_list", ADMIN, list::proc_list),
    Record::new(uapi::PROC_FIND, "proc_find", ADMIN, list::proc_find),
    Record::new(load_uapi::LOAD_LIST, "load_list", ADMIN, sample::load_list),
    Record::new(load_uapi::ROOM_SET, "room_set", ADMIN, learn::room_set),
    Record::new(load_uapi::HOLD_SET, "hold_set", ADMIN, learn::hold_set),
    Record::new(uapi::IMAGE_ATTACH, "image_attach", None, images::attach),
    Record::new(uapi::IMAGE_READ, "image_read", None, images::read),
    Record::new(uapi::IMAGE_FILES, "image_files", None, images::files),
    Record::new(uapi::IMAGE_FAIL, "image_fail", None, images::fail),
    Record::new(uapi::EXEC_GO, "exec_go", None, images::exec_go),
    Record::new(uapi::BODY_STATE, "body_state", ADMIN, body_state),
    Record::new(uapi::SHOW_CPU_TIME, "show_cpu_time", ADMIN, super::object::usage::show_cpu_time),
    Record::new(uapi::PROC_COUNTS, "proc_counts", ADMIN, proc_counts),
    Record::new(uapi::RESTART_LEARN, "restart_learn", ADMIN, restart_learn),
    Record::new(gate_uapi::GATE_SET, "gate_set", ADMIN, admission::set),
    Record::new(gate_uapi::GATE_GET, "gate_get", ADMIN, admission::get),
];

pub(super) fn slot_of(number: u32) -> Result<Slot> {
    u8::try_from(number).ok().and_then(Slot::new).ok_or(Errno::EINVAL)
}

pub(super) fn process_of(job: u32, pid: i32) -> Result<GlobalPid> {
    let pid = u32::try_from(pid).ok().filter(|pid| *pid > 1).ok_or(Errno::EINVAL)?;
    if job == 0 {
        return Err(Errno::EINVAL);
    }
    Ok(GlobalPid::new(job, pid))
}

fn job_add(_file: &OpenFile, arg: u64) -> Result<u64> {
    let add: uapi::JobAdd = take(arg)?;
    // The processes of these jobs have to stay together.
    let known = match add.flags & (uapi::JOB_ADDRESS | uapi::JOB_DISPLACED) {
        0 => uapi::JOB_PLACE | uapi::JOB_BALANCE,
        together => together,
    };
    if add.job == 0 || add.flags & !(known | uapi::JOB_ARRIVING | uapi::JOB_PORTABLE) != 0 {
        return Err(Errno::EINVAL);
    }
    let groups = UserSlice::new(add.groups, add.groups_count as usize * size_of::<u32>())
        .read_all(uapi::JOB_GROUPS_MAX * size_of::<u32>())?;
    let ns = PidNs::of_init(add.init_pid)?;
    let init = Task::find(&ns, 1)?;
    let balance = add.flags & uapi::JOB_BALANCE != 0;
    let home = slot_of(add.home)?;
    let is_arriving = add.flags & uapi::JOB_ARRIVING != 0;
    // A new home gets the address with the job's processes, like the target of any move.
    let has_address = Some(home) == net::own_slot() && !is_arriving;
    let address = (add.flags & uapi::JOB_ADDRESS != 0).then(|| JobAddress::new(&init, has_address));
    let job = Job {
        id: JobId(add.job),
        home,
        address: address.transpose()?,
        _namespaces: JobNamespaces::register(&init, &ns, add.job, balance)?,
        user: add.user,
        groups,
        init,
        ns,
        place: add.flags & uapi::JOB_PLACE != 0,
        balance,
        is_portable: add.flags & uapi::JOB_PORTABLE != 0,
        is_displaced: add.flags & uapi::JOB_DISPLACED != 0,
        place_from_ns: 0,
        relocation: if is_arriving { Relocation::Arriving } else { Relocation::Idle },
        first_listed_ns: None,
        history: Default::default(),
        rooms: Default::default(),
    };
    let mut tables = state::get()?.tables.lock();
    tables.jobs.add(job)?;
    show_execs(&tables);
    Ok(0)
}

/// Has the binary format handler see every exec only while one may be placed or measured.
fn show_execs(tables: &Tables) {
    kapi::task::binfmt::placement(tables.placement.is_on() || tables.jobs.any_learns());
}

/// Fails if a process of the job has moved or is moving, to or from this node.
fn check_unmoved(tables: &Tables, job: JobId) -> Result {
    let of_job = |process: GlobalPid| process.job == job;
    let used = tables.records.iter().any(|(process, _)| of_job(process))
        || tables.leaving.iter().any(|(process, _)| of_job(process))
        || tables.incoming.iter().any(|(_, incoming)| of_job(incoming.process));
    if used {
        return Err(Errno::EBUSY);
    }
    Ok(())
}

fn job_del(_file: &OpenFile, arg: u64) -> Result<u64> {
    let del: uapi::JobDel = take(arg)?;
    must_be_zero(&[del.reserved])?;
    let mut tables = state::get()?.tables.lock();
    check_unmoved(&tables, JobId(del.job))?;
    tables.jobs.remove(JobId(del.job))?;
    show_execs(&tables);
    Ok(0)
}

fn address_claim(_file: &OpenFile, arg: u64) -> Result<u64> {
    let claim: uapi::JobDel = take(arg)?;
    must_be_zero(&[claim.reserved])?;
    let (proc, job) = (state::get()?, JobId(claim.job));
    let address = JobAddress::of(job).ok_or(Errno::ENOENT)?;
    // The purge takes the RTNL lock, so the tables are not locked during it.
    check_unmoved(&proc.tables.lock(), job)?;
    address.purge();
    let tables = proc.tables.lock();
    check_unmoved(&tables, job)?;
    address.arrive();
    Ok(0)
}

fn place_set(_file: &OpenFile, arg: u64) -> Result<u64> {
    let set: uapi::PlaceSet = take(arg)?;
    must_be_zero(&[set.reserved])?;
    let names = UserSlice::new(set.names, set.names_bytes as usize)
        .read_all(uapi::PLACE_NAMES_BYTES_MAX as usize)?;
    let mut tables = state::get()?.tables.lock();
    tables.placement.set(names, &set.nodes, set.timeout_ms)?;
    tables.learning.thresholds = Thresholds {
        cpu_time: time::Duration::from_us(set.learn_cpu_us.into()),
        round_trip: time::Duration::from_us(set.round_trip_us.into()),
        runs: set.learn_runs,
    };
    show_execs(&tables);
    Ok(0)
}

fn helper_set(_file: &OpenFile, arg: u64) -> Result<u64> {
    let set: uapi::HelperSet = take(arg)?;
    if set.reserved != 0 {
        return Err(Errno::EINVAL);
    }
    let helper = Helper { exec: FileRef::of_fd(set.exec_fd)?, device: FileRef::of_fd(set.dev_fd)? };
    kapi::task::binfmt::set_helper(&helper.exec);
    let before = state::get()?.tables.lock().helper.replace(helper);
    drop(before);
    Ok(0)
}

/// The task of a process on this node, and its job's init.
fn find(tables: &Tables, process: GlobalPid) -> Result<(Task, Task)> {
    Ok((tables.jobs.find(process)?, tables.jobs.get(process.job)?.init.clone()))
}

fn cause_of(number: u32, user: u32) -> Result<Cause> {
    match number {
        uapi::CAUSE_ASKED => Ok(Cause::Asked { by: user }),
        uapi::CAUSE_BALANCING => Ok(Cause::Balancing { owner: user }),
        uapi::CAUSE_RELOCATION => Ok(Cause::Relocation { by: user }),
        _ => Err(Errno::EINVAL),
    }
}

fn migrate(_file: &OpenFile, arg: u64) -> Result<u64> {
    let mut call: uapi::Migrate = take(arg)?;
    let process = process_of(call.job, call.pid)?;
    let target = slot_of(call.target)?;
    let cause = cause_of(call.cause, call.requester)?;
    let until_ns = match call.timeout_ms {
        0 => u64::MAX,
        given => clock::now_ns().saturating_add(u64::from(given) * 1_000_000),
    };
    let started = start_if_movable(state::get()?, process, (target, cause), until_ns);
    call.attempt = *started.as_ref().unwrap_or(&0);
    call.why = answer(&call.why, started.err())?;
    uaccess::write(arg, &call).map(|()| 0)
}

fn explain(_file: &OpenFile, arg: u64) -> Result<u64> {
    let mut call: uapi::Explain = take(arg)?;
    let process = process_of(call.job, call.pid)?;
    let cause = cause_of(call.cause, call.requester)?;
    call.why = answer(&call.why, movable(state::get()?, process, cause).err())?;
    uaccess::write(arg, &call).map(|()| 0)
}

/// Why a process was not moved.
pub(super) struct Stays {
    pub(super) failure: Failure,
    pub(super) trouble: Trouble,
    /// The NUL-terminated path of each blocker's file.
    paths: Vec<u8>,
}

impl Stays {
    /// Adds the paths of the files that the blockers refer to, as far as memory allows.
    fn with_paths(trouble: Trouble, member: &Member) -> Self {
        let mut stays = Self::from(trouble);
        for blocker in trouble.blockers.iter() {
            let file = member.survey.file_of(blocker.object);
            let path = file.and_then(|file| file.path().ok()).unwrap_or_default();
            if stays.paths.try_reserve(path.len() + 1).is_err() {
                break;
            }
            stays.paths.extend(path.iter().chain(&[0]));
        }
        stays
    }
}

impl From<Trouble> for Stays {
    fn from(trouble: Trouble) -> Self {
        Self { failure: Failure::Ineligible, trouble, paths: Vec::new() }
    }
}

impl From<Failure> for Stays {
    fn from(failure: Failure) -> Self {
        Self { failure, trouble: Trouble::default(), paths: Vec::new() }
    }
}

/// Builds the reply, and copies the paths to the caller's buffer.
fn answer(caller: &uapi::Why, stays: Option<Stays>) -> Result<uapi::Why> {
    let (paths, paths_bytes_max) = (caller.paths, caller.paths_bytes_max);
    let mut why = uapi::Why { paths, paths_bytes_max, ..Default::default() };
    let Some(stays) = stays else { return Ok(why) };
    why.failure = u32::from(stays.failure.number());
    (why.reasons, why.culprit) = (stays.trouble.reasons.bits(), stays.trouble.culprit);
    why.blockers = stays.trouble.blockers.words();
    let room = paths_bytes_max as usize;
    let fitting = &stays.paths[..stays.paths.len().min(room)];
    UserSlice::new(paths, room).write(fitting)?;
    why.paths_bytes = fitting.len() as u32;
    Ok(why)
}

/// Returns the process, its job's init and the files to write back first, if it runs on this node
/// and its tree can move.
#[inline(never)]
fn movable(
    proc: &Proc,
    process: GlobalPid,
    cause: Cause,
) -> core::result::Result<(Task, Task, Stored), Stays> {
    let (task, init) = {
        let tables = proc.tables.lock();
        if tables.is_surrogate(process) {
            return Err(Failure::NotHere.into());
        }
        let found = find(&tables, process).map_err(|_| Failure::Killed)?;
        if tables.is_moving(process) {
            return Err(facts::being_moved().into());
        }
        found
    };
    // This takes a while but holds no file, so it need not keep migrations from starting.
    let mut is_stuck = task.is_stuck(facts::STUCK_US);
    let _look = Look::begin(proc, process).map_err(|failure| match failure {
        Failure::BeingMoved => Stays::from(facts::being_moved()),
        other => other.into(),
    })?;
    let members = Members::of(process, &task, &init, cause).map_err(capture)?;
    for member in &members.all {
        if let Some(trouble) = members.forbidden(member) {
            return Err(trouble.into());
        }
        let mut trouble = Trouble { culprit: member.culprit(), ..Trouble::default() };
        match paths::check(&members, member, &mut trouble) {
            _ if member.process != process && member.task.dead() => continue,
            checked => checked.map_err(capture)?,
        }
        // This comes second, because the lookups reveal files that were replaced at home.
        members.check(member, core::mem::take(&mut is_stuck), &mut trouble);
        if !trouble.reasons.is_empty() {
            return Err(Stays::with_paths(trouble, member));
        }
    }
    let stored = Stored::of(&members).map_err(capture)?;
    members.shape().map_or(Ok((task, init, stored)), |trouble| Err(trouble.into()))
}

pub(super) fn start_if_movable(
    proc: &'static Proc,
    process: GlobalPid,
    (target, cause): (Slot, Cause),
    until_ns: u64,
) -> core::result::Result<u64, Stays> {
    if proc.tables.lock().is_moving(process) {
        return Err(Failure::BeingMoved.into());
    }
    let found = movable(proc, process, cause).inspect_err(|stays| {
        if stays.trouble.reasons.contains(Reason::DescendantAway) {
            let end_ns = clock::now_ns() + current::nanos(GATHERING * net::timescale());
            proc.tables.lock().jobs.gather(process.job, end_ns);
        }
    })?;
    Ok(start(proc, process, found, (target, cause), until_ns)?)
}

/// Starts a migration, and returns the number under which its outcome will be reported.
fn start(
    proc: &'static Proc,
    process: GlobalPid,
    (task, init, stored): (Task, Task, Stored),
    (target, cause): (Slot, Cause),
    until_ns: u64,
) -> core::result::Result<u64, Failure> {
    let id = proc.next_request();
    let is_relocation = matches!(cause, Cause::Relocation { .. });
    let is_adopted = {
        let tables = proc.tables.lock();
        let goes_home = tables.jobs.get(process.job).is_ok_and(|job| job.home == target);
        (goes_home || is_relocation) && tables.records.get(process).is_none() && task.is_orphan()
    };
    if is_relocation && !is_adopted {
        return Err(Failure::NotHere);
    }
    let what = What::Tree { is_adopted, cause };
    let leaving = Leaving::new(process, task.clone(), init, id, what).map_err(capture)?;
    leaving.set_patience(until_ns);
    let spaces = {
        let mut tables = unseen(proc, process)?;
        let needed = if is_relocation { Relocation::Outgoing } else { Relocation::Idle };
        let may_leave = tables
            .jobs
            .get(process.job)
            .is_ok_and(|job| job.relocation == needed && (is_relocation || !job.is_displaced));
        if tables.is_moving(process) || !may_leave {
            return Err(Failure::BeingMoved);
        }
        let spaces = unfetched(&tables, &task).map_err(capture)?;
        tables.watch(process, &task).map_err(capture)?;
        tables.leaving.insert(process, leaving.clone()).map_err(|_| Failure::NoMemory)?;
        spaces
    };
    // The first writeback can exceed the preparation's time limit, so it runs beforehand. Its
    // errors are ignored here, because the preparation repeats it and reports them.
    let stored = Some(stored).filter(|it| matches!(cause, Cause::Asked { .. }) && !it.is_empty());
    let fetching = !spaces.is_empty() || stored.is_some();
    let request = RequestId(id);
    let request = Request {
        request,
        process,
        work: Work::Running,
        target,
        fetching,
        freezes_first: is_relocation,
    };
    // Until this node has been configured, no peer is up.
    let started = with_mover(proc, |mover, now| mover.start(now, request))
        .unwrap_or(Err(Failure::TargetDown));
    let attempt = started.inspect_err(|_| drop(forget_leaving(proc, process)))?;
    if fetching {
        // If the fetch fails or times out, the state machine's equal timeout ends the move.
        let bound = Timing::standard().scaled(net::timescale()).fetch;
        let bound = Duration::from_nanos(bound.as_ns());
        let waits = proc.fetches.push(move || {
            let _ = stored.map(Stored::write_back);
            if spaces.iter().all(|it| it.wait_complete(bound).is_ok()) && !leaving.is_over() {
                proc.push(Input::Fetched(process));
            }
        });
        if let Err(errno) = waits {
            proc.push(Input::Source(attempt, Err(capture(errno))));
        }
    }
    proc.look();
    Ok(id)
}

/// The address spaces in a tree that are still fetching pages after their previous move.
fn unfetched(tables: &Tables, head: &Task) -> Result<Vec<Arc<postcopy::space::Target>>> {
    let coming = tables.spaces.iter().filter(|(_, space)| space.stat().outstanding != 0);
    let is_member = |process| tables.jobs.find(process).is_ok_and(|task| task.goes_with(head));
    collected(coming.filter(|(process, _)| is_member(*process)).map(|(_, it)| Ok(it.clone())))
}

fn body_state(_file: &OpenFile, arg: u64) -> Result<u64> {
    let call: uapi::BodyState = take(arg)?;
    let process = process_of(call.job, call.pid)?;
    let stopped = match call.state {
        1 => Some(call.signo),
        2 => None,
        _ => return Err(Errno::EINVAL),
    };
    if signals::body_state(state::get()?, process, stopped) {
        Ok(0)
    } else {
        Err(Errno::ESRCH)
    }
}

fn restart_learn(_file: &OpenFile, arg: u64) -> Result<u64> {
    let mut learn: uapi::RestartLearn = take(arg)?;
    if learn.pid < 0 {
        return Err(Errno::EINVAL);
    }
    if learn.pid > 0 {
        park::look_at(&Task::find_here(learn.pid)?)?;
    }
    learn.known = current::restarts_known();
    uaccess::write(arg, &learn)?;
    Ok(0)
}

fn held_by(area: &Subsystem) -> u32 {
    u32::try_from((area.held)()).unwrap_or(u32::MAX)
}

fn proc_counts(_file: &OpenFile, arg: u64) -> Result<u64> {
    let (spaces, files) = (held_by(&postcopy::SUBSYSTEM), held_by(&remote_fd::SUBSYSTEM));
    let mut tables = state::get()?.tables.lock();
    tables.jobs.forget_ended();
    let of = |role: Role| {
        tables.records.iter().filter(|(_, record)| record.role() == role).count() as u32
    };
    let counts = uapi::ProcCounts {
        jobs: tables.jobs.len() as u32,
        surrogates: of(Role::Surrogate),
        bodies: of(Role::Body),
        restoring: tables.incoming.len() as u32,
        leaving: tables.leaving.len() as u32,
        spaces,
        files,
        reserved: 0,
    };
    drop(tables);
    uaccess::write(arg, &counts).map(|()| 0)
}
