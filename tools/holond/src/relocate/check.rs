//! Decides whether a job's home can move to a node, without disturbing the job.

use super::ordinary::objects::bound_sockets;
use super::ordinary::plan::{self, Plan};
use super::ordinary::writers;
use super::requests::{Blocked, Cause, LeaveHome, OfferHome};
use super::{displace, links, ports, software, state, system_files, terminal, Relocator};
use crate::cluster::record::{JobRecord, JobState};
use crate::host::mounts::{self, NfsMount};
use crate::host::{cgroup, text};
use crate::init::portable::{below, MOUNT_TABLE};
use crate::job::init_handle::InitHandle;
use crate::job::{inventory, service};
use crate::kernel::blockers::Refusal;
use crate::kernel::{relocation, Device};
use crate::migrate::tree;
use holon_api::{ProcessId, ProcessState};
use holon_uapi::proc::ROLE_SURROGATE;
use sched_migrate::eligible::Reason;
use sched_migrate::Failure;
use std::collections::HashSet;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use std::{fs, io};

/// How long a blocker that usually passes, such as a lock, is waited for, and the pause in between.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);
pub(super) const PAUSE: Duration = Duration::from_millis(50);
/// The same for the migration of one of the job's processes, which the balancer may have begun.
const MIGRATION_PATIENCE: Duration = Duration::from_secs(60);

/// A job of this home that is allowed to move.
pub(super) struct Candidate {
    pub(super) record: JobRecord,
    pub(super) init: Arc<InitHandle>,
    pub(super) device: Arc<Device>,
    pub(super) nfs: Vec<NfsMount>,
    /// What it takes along, if it is an ordinary job that leaves with its files.
    pub(super) plan: Option<Plan>,
    /// The result of [`Self::links`], once it is frozen for the last time.
    pub(super) frozen_links: OnceLock<Vec<PathBuf>>,
    /// Whether it takes its locks, shared memory and the like along; see [`state`].
    pub(super) copies_state: bool,
    /// The result of [`ports::used_elsewhere`], if its home is to move.
    pub(super) remote_sockets: HashSet<u64>,
    /// The result of [`writers::written_elsewhere`], if it has a plan.
    pub(super) written_elsewhere: Vec<PathBuf>,
    /// The result of [`writers::written_by`], likewise.
    pub(super) written: Vec<PathBuf>,
}

impl Candidate {
    /// The job's root directory.
    pub(super) fn root(&self) -> PathBuf {
        format!("/proc/{}/root", self.init.pid).into()
    }

    /// What the module is told about a move of its home.
    pub(super) fn cause(&self) -> u32 {
        relocation::cause(self.copies_state, self.record.reset_connections)
    }

    /// The links in `/proc` to the files and directories that the job's processes use.
    pub(super) fn links(&self) -> Result<Vec<PathBuf>, Blocked> {
        if let Some(links) = self.frozen_links.get() {
            return Ok(links.clone());
        }
        let pids = cgroup::processes(self.init.instance)
            .map_err(|error| Blocked::new(Cause::Job, error))?;
        Ok(links::of_processes(pids.into_iter().filter(|pid| *pid != self.init.pid)))
    }

    /// The paths of the files that it has open or mapped, or to which it has bound a socket.
    pub(super) fn used_paths(&self) -> Result<Vec<PathBuf>, Blocked> {
        let pids = cgroup::processes(self.init.instance)
            .map_err(|error| Blocked::new(Cause::Job, error))?;
        let bound = pids.into_iter().filter(|pid| *pid != self.init.pid).flat_map(bound_sockets);
        Ok(self.links()?.iter().flat_map(fs::read_link).chain(bound).collect())
    }

    /// Lists the links for the last time. The job stays frozen for as long as they are used.
    pub(super) fn freeze_links(&self) -> Result<(), Blocked> {
        self.links().map(|links| drop(self.frozen_links.set(links)))
    }

    /// Forgets the NFS mounts in which it has no file open, and returns whether there were any.
    fn drop_unused_nfs(&mut self) -> Result<bool, Blocked> {
        let used: Vec<_> = self.links()?.iter().flat_map(fs::read_link).collect();
        let count = self.nfs.len();
        self.nfs.retain(|it| used.iter().any(|path| path.starts_with(it.path())));
        Ok(self.nfs.len() != count)
    }

    /// Sends this node's modified pages of the job's NFS mounts to their servers. A store through a
    /// mapping leaves such pages behind without an open file. The module reports the errors of the
    /// files that are open; those of other files would not reach the job at home either.
    pub(super) fn write_back(&self) {
        for mount in self.nfs.iter().filter(|it| !it.is_read_only()) {
            match fs::File::open(below(&self.root(), mount.path())) {
                Ok(top) => drop(nix::unistd::syncfs(top)),
                // The server may deny root access to the directory.
                Err(_) => return nix::unistd::sync(),
            }
        }
    }
}

/// Makes all checks.
pub(super) fn all(it: &Relocator, how: &LeaveHome) -> Result<Candidate, Blocked> {
    let LeaveHome { job, to, requester, takes_files, reset_connections } = *how;
    let _checks = service::pause_checks(&it.jobs, job);
    let mut candidate = of_job(it, job, takes_files)?;
    candidate.record.reset_connections |= reset_connections;
    if candidate.record.account.is_tenant {
        let why = "it belongs to another cluster, to which it returns when this node is cordoned";
        return Err(Blocked::new(Cause::Job, why));
    }
    candidate.copies_state &= !is_older(it, to);
    of_processes(it, &candidate, requester)?;
    if candidate.copies_state {
        state::transfer::check(&candidate)?;
    }
    add_plan(it, &mut candidate)?;
    candidate.remote_sockets = ports::used_elsewhere(it, job);
    match of_target(it, &candidate, to) {
        // If the target lacks such a mount, a stub can take its place.
        Err(_) if candidate.record.takes_files && candidate.drop_unused_nfs()? => {
            of_target(it, &candidate, to)?;
        }
        result => result?,
    }
    Ok(candidate)
}

/// Makes the checks that do not concern a target.
pub(super) fn for_checkpoint(
    it: &Relocator,
    job: u32,
    requester: u32,
    reset_connections: bool,
) -> Result<Candidate, Blocked> {
    let mut candidate = of_job(it, job, true)?;
    candidate.record.reset_connections |= reset_connections;
    of_processes(it, &candidate, requester)?;
    add_plan(it, &mut candidate)?;
    Ok(candidate)
}

/// This lists directories, which the job's inotify instances would report if the module had not
/// inspected them yet.
fn add_plan(it: &Relocator, job: &mut Candidate) -> Result<(), Blocked> {
    if job.record.takes_files {
        job.written_elsewhere = writers::written_elsewhere(it, job.record.job);
        job.written = writers::written_by(it, job);
        job.plan = Some(plan::make(job, None)?);
    }
    Ok(())
}

pub(super) fn of_job(it: &Relocator, job: u32, takes_files: bool) -> Result<Candidate, Blocked> {
    let refuse = |why: &str| Blocked::new(Cause::Job, why);
    let runs = |state| matches!(state, JobState::Running | JobState::Finishing);
    let record = it.cluster.job(job).filter(|r| r.home == it.node.own() && runs(r.state));
    let Some((mut record, init)) = record.zip(it.jobs.inits.get(job)) else {
        return Err(refuse(&format!("it is not running on {}", it.node.name())));
    };
    if record.is_in_maintenance() && record.main_pid == 0 {
        return Err(refuse("it is in maintenance without its command; start or stop the service"));
    }
    record.takes_files = takes_files && record.uses_home_disk();
    if !record.is_portable && !record.has_log {
        has_no_client(it, &record, &init).map_err(refuse)?;
    }
    if record.workspace.is_some() {
        return Err(refuse(super::requests::HAS_WORKSPACE));
    }
    if !record.is_portable && record.has_terminal {
        return Err(refuse("it has a terminal, which moves only with a portable job"));
    }
    // A waiting server would not accept its connections, and could not return with them.
    if !record.is_portable && !record.addresses.is_empty() {
        return Err(refuse("it has an address, which moves only with a portable job"));
    }
    if record.moving_to.is_some() {
        return Err(refuse("its home is already moving"));
    }
    let device = it.node.device.clone().ok_or_else(|| refuse(&it.node.module_problem))?;
    let mut nfs = mounts::nfs_of(init.pid).map_err(|error| Blocked::new(Cause::Job, error))?;
    // The bind mount of a carried directory that is on NFS is replaced by a copy.
    nfs.retain(|nfs| !record.carried.iter().any(|it| it.path() == nfs.path()));
    let (copies_state, frozen_links) = (record.copies_files(), OnceLock::new());
    let mut candidate = Candidate {
        record,
        init,
        device,
        nfs,
        plan: None,
        frozen_links,
        copies_state,
        remote_sockets: HashSet::new(),
        written_elsewhere: Vec::new(),
        written: Vec::new(),
    };
    if candidate.record.uses_home_disk() {
        candidate.nfs.retain(|it| !it.is_served_here());
    }
    has_no_own_mount(&candidate).map_err(|error| Blocked::new(Cause::Job, error))?;
    if !candidate.record.takes_files && candidate.record.uses_home_disk() {
        // It sees all mounts of its home, but can open no further file while it is displaced.
        candidate.drop_unused_nfs()?;
    }
    Ok(candidate)
}

/// Checks that a job without a log consists only of what its command or its logins have left
/// behind. The module would refuse their streams too, but with a less helpful reason.
fn has_no_client(it: &Relocator, job: &JobRecord, init: &InitHandle) -> Result<(), &'static str> {
    let is_logged_in = || {
        let rows = inventory::rows_of(&it.jobs, init.instance);
        rows.iter().any(|row| row.parent == 0 && row.command.contains(" --supervise-login"))
    };
    match job.state {
        state if job.is_login && (state == JobState::Running || is_logged_in()) => {
            Err("its user is still logged in")
        }
        JobState::Running => Err("it was not started with --detach, so it depends on its client"),
        _ if !job.takes_files => Err("it was not started with --detach, so it needs --carry"),
        _ => Ok(()),
    }
}

fn mount_ids(table: &str) -> impl Iterator<Item = &str> {
    table.lines().filter_map(|line| line.split(' ').next())
}

fn has_no_own_mount(job: &Candidate) -> anyhow::Result<()> {
    let known = match job.record {
        JobRecord { is_portable: true, .. } => {
            let known = text::read(below(&job.root(), MOUNT_TABLE))?;
            // A tandem job is checked before each of its replies.
            if mount_ids(&known).eq(mount_ids(&mounts::text_of(job.init.pid)?)) {
                return Ok(());
            }
            mounts::parse(&known)
        }
        JobRecord { disk_node: None, .. } => mounts::table_of("self")?,
        // The `mount` of a displaced job waits.
        _ => return Ok(()),
    };
    // The NFS client mounts a server's other file systems by itself.
    for mount in mounts::table_of(job.init.pid)?.iter().filter(|it| !mounts::is_nfs(it)) {
        let is_known = known.iter().any(|it| match job.record.is_portable {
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
fn of_processes(it: &Relocator, job: &Candidate, requester: u32) -> Result<(), Blocked> {
    let began = Instant::now();
    loop {
        let Some(head) = root_process(it, job)? else { return Ok(()) };
        let why = job.device.explain_relocation(head, requester, job.cause());
        match why.map_err(|errno| Blocked::new(Cause::Job, errno.desc()))? {
            None => return Ok(()),
            Some(why) if why.is_scattered() => return Ok(()),
            Some(why) if began.elapsed() < it.node.time(patience(&why)) => {
                std::thread::sleep(it.node.time(PAUSE));
            }
            Some(why) => return Err(refused(&why, head)),
        }
    }
}

/// How long to wait for the module's refusal to pass by itself.
pub(super) fn patience(why: &Refusal) -> Duration {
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
pub(super) fn refused(why: &Refusal, head: ProcessId) -> Blocked {
    let cause = match why.failure {
        Failure::Ineligible | Failure::NotStopped => Cause::Job,
        Failure::ChangesTooFast | Failure::Killed => Cause::Change,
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
pub(super) fn root_process(it: &Relocator, job: &Candidate) -> Result<Option<ProcessId>, Blocked> {
    let number = job.record.job;
    let known = job.device.processes().map_err(|errno| Blocked::new(Cause::Job, errno.desc()))?;
    if known.iter().any(|it| it.job == number && it.role == ROLE_SURROGATE) {
        return Ok(None);
    }
    let mut rows = inventory::rows_of(&it.jobs, job.init.instance);
    rows.retain(|row| row.parent == 0 && row.state != ProcessState::Zombie);
    Ok(rows.iter().map(|row| row.id).min_by_key(|id| (id.pid != job.record.main_pid, *id)))
}

fn of_target(it: &Relocator, job: &Candidate, to: u32) -> Result<(), Blocked> {
    let name = it.node.config.name(to);
    let (cordon, refuses_guests) = {
        let state = it.cluster.state();
        (
            state.cordons.why(to).cloned(),
            state.refuses_guests(to) && job.record.disk_node != Some(to),
        )
    };
    let problem = match cordon {
        _ if to == it.node.own() => Some(format!("{name} is already its home")),
        _ if !it.cluster.is_up(to) => Some(format!("{name} is down")),
        Some(reason) => Some(format!("{name} is cordoned: {reason}")),
        None => refuses_guests.then(|| format!("{name} takes no guests")),
    };
    problem.map_or(Ok(()), |why| Err(Blocked::new(Cause::Target, why)))?;
    let (record, nfs) = (job.record.clone(), job.nfs.clone());
    if !record.copies_files() {
        it.ask_target(to, &OfferHome { record, nfs, files: Vec::new(), ports: Vec::new() }, &[])?;
        return displace::check(it, job, to);
    }
    let is_ordinary = record.takes_files || record.is_carried_away();
    if (is_ordinary || !record.carried.is_empty()) && !can_carry(it, to) {
        let why = format!("{name} runs an older release, which cannot take the job's files");
        return Err(Blocked::new(Cause::Target, why).fix(format!("upgrade Holon on {name}")));
    }
    terminal::inner::check_nodes(it, job, |slot| slot == to)?;
    let files = system_files::required(it, job)?;
    it.ask_target(to, &OfferHome { record, nfs, files, ports: ports::of_job(job)? }, &[])?;
    if is_ordinary {
        displace::check(it, job, to)?;
    }
    // A returning job gets the software that it would have had if it had stayed.
    match job.record.is_portable_at(to) {
        true => software::check(it, to),
        false => Ok(()),
    }
}

/// A node that is no target at all is refused later, with the better reason.
fn is_older(it: &Relocator, slot: u32) -> bool {
    let is_target = it.cluster.state().targets().any(|(target, _)| target == slot);
    is_target && !can_carry(it, slot)
}

fn can_carry(it: &Relocator, slot: u32) -> bool {
    const FIRST_VERSION: u32 = 9;
    let info = it.cluster.state().targets().find(|(target, _)| *target == slot);
    info.and_then(|(_, info)| info.version.parse().ok()).is_some_and(|it: u32| it >= FIRST_VERSION)
}

/// Opens the file behind a link in `/proc` with `O_PATH`, if it has a wanted path. The link is
/// resolved only once, because its process could make it refer to a FIFO between two steps.
pub(super) fn pin(link: &Path, is_wanted: impl Fn(&Path) -> bool) -> Option<(PathBuf, fs::File)> {
    fs::read_link(link).ok().filter(|path| is_wanted(path))?;
    let file = fs::OpenOptions::new().read(true).custom_flags(libc::O_PATH).open(link).ok()?;
    let path = fs::read_link(link_to(&file)).ok().filter(|path| is_wanted(path))?;
    Some((path, file))
}

/// A path that leads to an open file.
pub(super) fn link_to(file: &fs::File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Opens a pinned file for reading, if it is a regular one.
pub(super) fn open_regular(pinned: &fs::File) -> io::Result<fs::File> {
    if !pinned.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    fs::OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(link_to(pinned))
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
        assert_eq!(of(Failure::BeingMoved, None), MIGRATION_PATIENCE);
        assert_eq!(of(Failure::Ineligible, Some(Reason::BeingMoved)), MIGRATION_PATIENCE);
        assert_eq!(of(Failure::Ineligible, Some(Reason::FileLock)), PATIENCE);
        assert_eq!(of(Failure::Ineligible, Some(Reason::Socket)), Duration::ZERO);
    }
}
