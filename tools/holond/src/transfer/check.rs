//! Decides whether a job can be moved or saved, without disturbing it.

use super::Transfers;
use crate::cluster::record::files::Location;
use crate::cluster::record::{JobRecord, JobState};
use crate::host::{mounts, text};
use crate::init::portable::{below, MOUNT_TABLE};
use crate::init::software::Software;
use crate::job::init_handle::InitHandle;
use crate::job::inventory;
use crate::job_files::blocked::{Blocked, Cause};
use crate::job_files::candidate::Candidate;
use crate::job_files::ordinary::{environments, plan, writers};
use crate::job_files::software::needs::{self, Budget};
use crate::job_files::Audience;
use crate::kernel::blockers::Refusal;
use crate::migrate::tree;
use holon_api::{ProcessId, ProcessState};
use holon_uapi::proc::ROLE_SURROGATE;
use sched_migrate::eligible::Reason;
use sched_migrate::{Failure, Timing};
use std::collections::HashSet;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

/// Why the home of a job with a mounted workspace does not move.
pub(crate) const HAS_WORKSPACE: &str = "it was started with --via, but without --portable";
/// How long a blocker that usually passes, such as a lock, is waited for, and the pause in between.
pub(crate) const PATIENCE: Duration = Duration::from_secs(2);
pub(crate) const PAUSE: Duration = Duration::from_millis(50);
/// The same for the migration of one of the job's processes, which the balancer may have begun.
/// Any other gets overtime while it advances.
const MIGRATION_PATIENCE: Duration = Duration::from_secs(60)
    .saturating_add(Duration::from_nanos(Timing::standard().overtime.as_ns()));

/// Makes the checks that do not concern a target.
pub(crate) fn for_checkpoint(
    it: &Transfers,
    job: u32,
    (requester, audience): (u32, Audience),
    reset_connections: bool,
) -> Result<Candidate, Blocked> {
    let mut candidate = of_job(it, job, true)?;
    // A restore would give it other files than those of its group.
    if candidate.record.group.is_some() {
        let why = "it has left its node together with jobs that share its files";
        return Err(Blocked::new(Cause::Job, why).fix("try again when it has returned"));
    }
    candidate.is_exported = audience == Audience::User;
    candidate.record.reset_connections |= reset_connections;
    of_processes(it, &candidate, requester)?;
    let budget = if candidate.is_exported { Budget::EXPORTED } else { Budget::SHARED };
    add_plan(it, &mut candidate, budget)?;
    needs::describe_installation(&it.files, &mut candidate)?;
    Ok(candidate)
}

/// Chooses the places and the files that go with a job. This lists directories, which the job's
/// inotify instances would report if the module had not inspected them yet.
pub(crate) fn add_plan(it: &Transfers, job: &mut Candidate, budget: Budget) -> Result<(), Blocked> {
    if job.record.files != Location::Leaving {
        // A portable job cannot wait for its places, whatever the deadline of its move.
        let budget = if job.is_exported { budget } else { Budget::SHARED };
        return needs::describe(&it.files, job, budget);
    }
    job.written_elsewhere = writers::written_elsewhere(&it.files, job);
    job.written = writers::written_by(&it.files, job);
    environments::add(&it.files, job, budget)?;
    job.plan = Some(plan::make(job, None)?);
    Ok(())
}

pub(crate) fn of_job(it: &Transfers, job: u32, takes_files: bool) -> Result<Candidate, Blocked> {
    let mut candidate = of_record(it, job, takes_files)?;
    if candidate.record.is_portable() {
        let seen = Software::of_init(candidate.init.pid);
        candidate.software = seen.map_err(|error| Blocked::new(Cause::Job, error))?;
    }
    add_mounts(&mut candidate).map(|_| candidate)
}

/// Like [`of_job`], for a run that is checked again and again. `plain` exists for as long as the
/// job is known to have no mount of its own and none of NFS.
pub(crate) fn again(
    it: &Transfers,
    job: u32,
    plain: &mut Option<mounts::Watch>,
) -> Result<Candidate, Blocked> {
    let mut candidate = of_record(it, job, true)?;
    let is_portable = matches!(candidate.record.files, Location::Portable | Location::Carried(_));
    *plain = plain.take().filter(|_| is_portable).and_then(mounts::Watch::if_unchanged);
    if plain.is_none() {
        // It begins first, so that it misses no change.
        let watch = mounts::Watch::begin(candidate.init.pid);
        let has_nfs = add_mounts(&mut candidate)?;
        *plain = watch.filter(|_| is_portable && !has_nfs);
    }
    Ok(candidate)
}

fn of_record(it: &Transfers, job: u32, takes_files: bool) -> Result<Candidate, Blocked> {
    let refuse = |why: &str| Blocked::new(Cause::Job, why);
    let runs = |state| matches!(state, JobState::Running | JobState::Finishing);
    let record = it.cluster.job(job).filter(|r| r.home == it.node.own() && runs(r.state()));
    let Some((mut record, init)) = record.zip(it.jobs.inits.get(job)) else {
        return Err(refuse(&format!("it is not running on {}", it.node.name())));
    };
    if record.is_in_maintenance() && record.main_pid() == 0 {
        return Err(refuse("it is in maintenance without its command; start or stop the service"));
    }
    if record.uses_home_disk() {
        record.files = if takes_files { Location::Leaving } else { Location::Local };
    }
    if !record.is_portable() && !record.has_log {
        has_no_client(it, &record, &init).map_err(refuse)?;
    }
    if record.workspace.is_some() {
        return Err(refuse(HAS_WORKSPACE));
    }
    if !record.is_portable() && record.has_terminal {
        return Err(refuse("it has a terminal, which moves only with a portable job"));
    }
    // A waiting server would not accept its connections, and could not return with them.
    if !record.is_portable() && !record.addresses.is_empty() {
        return Err(refuse("it has an address, which moves only with a portable job"));
    }
    if record.moving_to.is_some() {
        return Err(refuse("its home is already moving"));
    }
    let device = it.node.device.clone().ok_or_else(|| refuse(&it.node.module_problem))?;
    Ok(Candidate {
        record,
        init,
        device,
        nfs: Vec::new(),
        software: Software::default(),
        environments: Default::default(),
        is_exported: false,
        plan: None,
        frozen_links: OnceLock::new(),
        remote_sockets: HashSet::new(),
        written_elsewhere: Vec::new(),
        written: Vec::new(),
        companions: Vec::new(),
        is_member: false,
    })
}

/// Checks the job's mounts, and adds those of NFS that it needs. Returns whether it sees any.
fn add_mounts(candidate: &mut Candidate) -> Result<bool, Blocked> {
    let mut nfs =
        mounts::nfs_of(candidate.init.pid).map_err(|error| Blocked::new(Cause::Job, error))?;
    let has_nfs = !nfs.is_empty();
    // The bind mount of a carried directory that is on NFS is replaced by a copy.
    nfs.retain(|nfs| !candidate.record.carried.iter().any(|it| it.path() == nfs.path()));
    candidate.nfs = nfs;
    if candidate.record.uses_home_disk() {
        candidate.nfs.retain(|it| !it.is_served_here());
    }
    has_no_own_mount(candidate).map_err(|error| Blocked::new(Cause::Job, error))?;
    if candidate.record.files == Location::Local {
        // It sees all mounts of its home, but can open no further file while it is displaced.
        candidate.drop_unused_nfs()?;
    }
    Ok(has_nfs)
}

/// Checks that a job without a log consists only of what its command or its logins have left
/// behind. The module would refuse their streams too, but with a less helpful reason.
fn has_no_client(it: &Transfers, job: &JobRecord, init: &InitHandle) -> Result<(), &'static str> {
    let is_logged_in = || {
        let rows = inventory::rows_of(&it.jobs, init.instance);
        rows.iter().any(|row| row.parent == 0 && row.command.contains(" --supervise-login"))
    };
    match job.state() {
        state if job.is_login && (state == JobState::Running || is_logged_in()) => {
            Err("its user is still logged in")
        }
        JobState::Running => Err("it was not started with --detach, so it depends on its client"),
        _ if job.files != Location::Leaving => {
            Err("it was not started with --detach, so it needs --carry")
        }
        _ => Ok(()),
    }
}

fn mount_ids(table: &str) -> impl Iterator<Item = &str> {
    table.lines().filter_map(|line| line.split(' ').next())
}

fn has_no_own_mount(job: &Candidate) -> anyhow::Result<()> {
    let known = match job.record.files {
        Location::Portable | Location::Carried(_) => {
            let known = text::read(below(&job.root(), MOUNT_TABLE))?;
            // A tandem job with NFS mounts is checked before each of its replies.
            if mount_ids(&known).eq(mount_ids(&mounts::text_of(job.init.pid)?)) {
                return Ok(());
            }
            mounts::parse(&known)
        }
        Location::Local | Location::Leaving => mounts::table_of("self")?,
        // The `mount` of a displaced job waits.
        Location::Displaced(_) => return Ok(()),
    };
    // The NFS client mounts a server's other file systems by itself.
    for mount in mounts::table_of(job.init.pid)?.iter().filter(|it| !mounts::is_nfs(it)) {
        let is_known = known.iter().any(|it| match job.record.is_portable() {
            true => it.mnt_id == mount.mnt_id,
            // The job's mounts are copies of the node's, except that it has its own `/proc`.
            false if mount.mount_point.starts_with("/proc") => true,
            false => (&it.mount_point, &it.majmin) == (&mount.mount_point, &mount.majmin),
        });
        anyhow::ensure!(is_known, "it has mounted {} itself", mount.mount_point.display());
    }
    Ok(())
}

/// Asks the module about the processes that are here. Those on other nodes can be inspected only
/// once they have returned.
pub(crate) fn of_processes(it: &Transfers, job: &Candidate, requester: u32) -> Result<(), Blocked> {
    let began = Instant::now();
    loop {
        let Some(head) = root_process(it, job)? else { return Ok(()) };
        let why = job.device.explain_relocation(head, requester, job.cause());
        match why.map_err(|errno| Blocked::new(Cause::Job, errno.desc()))? {
            None => return Ok(()),
            Some(why) if is_away(&why) => return Ok(()),
            Some(why) if began.elapsed() < it.node.time(patience(&why)) => {
                std::thread::sleep(it.node.time(PAUSE));
            }
            Some(why) => return Err(refused(&why, head)),
        }
    }
}

/// Whether a process is on another node. The root may have left since it was chosen, and the task
/// that it leaves behind is listed until that has exited.
fn is_away(why: &Refusal) -> bool {
    why.is_scattered() || why.failure == Failure::NotHere
}

/// How long to wait for the module's refusal to pass by itself.
pub(crate) fn patience(why: &Refusal) -> Duration {
    if why.failure == Failure::BeingMoved || why.reasons.contains(Reason::BeingMoved) {
        return MIGRATION_PATIENCE;
    }
    let brief = [Reason::HomeBound, Reason::Address];
    match tree::may_pass(why) || brief.into_iter().any(|reason| why.reasons.contains(reason)) {
        true => PATIENCE,
        false => Duration::ZERO,
    }
}

/// Converts a refusal of the module.
pub(crate) fn refused(why: &Refusal, head: ProcessId) -> Blocked {
    let cause = match why.failure {
        Failure::Ineligible | Failure::NotStopped => Cause::Job,
        Failure::ChangesTooFast | Failure::Killed | Failure::NotHere => Cause::Change,
        _ => Cause::Target,
    };
    let mut error = why.error("", head);
    if why.failure == Failure::Ineligible {
        // `explain` reports only what prevents an ordinary move.
        error.fix.clear();
    }
    Blocked { cause, error }
}

/// The process that stands for the job in its migration: the command, or else another child of the
/// init. `None` if some of the job's processes are on other nodes.
pub(crate) fn root_process(it: &Transfers, job: &Candidate) -> Result<Option<ProcessId>, Blocked> {
    let number = job.record.job;
    let known = job.device.processes().map_err(|errno| Blocked::new(Cause::Job, errno.desc()))?;
    if known.iter().any(|it| it.job == number && it.role == ROLE_SURROGATE) {
        return Ok(None);
    }
    let mut rows = inventory::rows_of(&it.jobs, job.init.instance);
    rows.retain(|row| row.parent == 0 && row.state != ProcessState::Zombie);
    Ok(rows.iter().map(|row| row.id).min_by_key(|id| (id.pid != job.record.main_pid(), *id)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use sched_migrate::eligible::Reasons;

    #[test]
    fn a_migration_in_progress_is_waited_for() {
        let of = |failure: Failure, reason: Option<Reason>| {
            let bits = Reasons::from_iter(reason).bits();
            patience(&Refusal::from_numbers(failure.number().into(), bits).expect("a failure"))
        };
        let overtime = Duration::from_nanos(Timing::standard().overtime.as_ns());
        assert!(of(Failure::BeingMoved, None) > crate::migrate::executor::MOVE_TIME + overtime);
        assert_eq!(of(Failure::BeingMoved, None), MIGRATION_PATIENCE);
        assert_eq!(of(Failure::Ineligible, Some(Reason::BeingMoved)), MIGRATION_PATIENCE);
        assert_eq!(of(Failure::Ineligible, Some(Reason::FileLock)), PATIENCE);
        assert_eq!(of(Failure::Ineligible, Some(Reason::Socket)), Duration::ZERO);
    }

    #[test]
    fn a_root_that_has_just_left_is_no_obstacle() {
        let why = Refusal::from_numbers(Failure::NotHere.number().into(), 0).expect("a failure");
        assert!(is_away(&why));
        assert_eq!(refused(&why, ProcessId { job: 1, pid: 2 }).cause, Cause::Change);
    }
}
