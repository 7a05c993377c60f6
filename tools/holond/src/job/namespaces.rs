//! Creates the namespaces of a job on this node, and starts the restore helpers in them.

use super::init_handle::InitHandle;
use super::lifecycle::{end, fence};
use super::requests::{ReadClocks, ReadJobClocks};
use super::writes::Scope;
use super::{address, aliases, inits, leads, pids, Jobs};
use crate::cluster::nodes::numbers::Numbers;
use crate::cluster::record::files::Location;
use crate::cluster::record::{log_path, JobRecord};
use crate::cluster::requests::GetJob;
use crate::cluster::table::store;
use crate::host::cgroup::Instance;
use crate::host::clock::{self, Clocks};
use crate::host::{mounts, shortage};
use crate::init::carried::Source;
use crate::init::proto::{InitConfig, InitReply, InitRequest, Portable, View};
use crate::init::sandbox;
use crate::init::scratch::Scratch;
use crate::restore_helper::failed_at;
use crate::rpc::{ACTION_TIME, QUERY_TIME};
use anyhow::{Context, Result};
use holon_api::{ApiError, Code};
use holon_uapi::proc::{
    JOB_ADDRESS, JOB_ARRIVING, JOB_BALANCE, JOB_DISPLACED, JOB_PLACE, JOB_PORTABLE, JOB_REJOINING,
    JOB_TANDEM,
};
use nix::errno::Errno;
use sched_migrate::Step;
use std::sync::Arc;

/// The error for a user or group whose ID differs between this node and the job's home.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct IdMismatch(String);

/// Returns a job's init on this node. If there is none, creates and registers it.
pub(crate) fn ensure_init(jobs: &Arc<Jobs>, record: &JobRecord) -> Result<Arc<InitHandle>> {
    let job = record.job;
    // After a failed move of the job's home, a drain goes on at once to move its processes. The
    // init that was prepared for that move would refuse them.
    if let Some((init, now)) = jobs.inits.get(job).zip(jobs.cluster.job(job)) {
        if awaits_arrival(init.instance, &now) && now.moving_to.is_none() {
            end::forget_abandoned(jobs, &init);
        }
    }
    let init = jobs.inits.get_or_make(job, || {
        // The job may have ended while this waited for the lock.
        if jobs.cluster.job(job).is_some_and(|now| now.state().is_over() || now.home != record.home)
        {
            anyhow::bail!("job {job} has ended or has a new home");
        }
        if jobs.cluster.job(job).is_some_and(|now| now.moving_to.is_some()) {
            anyhow::bail!("the home of job {job} is moving");
        }
        anyhow::ensure!(record.disk_node().is_none(), "job {job} is displaced");
        let is_away = record.is_service() && record.home != jobs.node.own();
        anyhow::ensure!(!is_away, "job {job} is a service, whose processes stay on its home");
        if record.restarts() > 0 {
            // With an older record, a restarted daemon would take this init for an arrival.
            store::write(&jobs.cluster);
        }
        let view = match (record.home == jobs.node.own(), &jobs.node.device) {
            (true, _) if record.is_portable() => {
                // A restore could not undo a write outside the carried directories.
                let is_periodic = record.checkpoints.every_ms.is_some();
                let nfs =
                    mounts::nfs_of("self")?.into_iter().map(|it| it.read_only_if(is_periodic));
                let nfs = nfs.filter(|_| record.account.sandbox.is_none());
                let (nfs, log) = (nfs.collect(), log_path(job));
                let carried = super::carried::mounts_for_start(jobs, record)?;
                View::Portable(Portable {
                    nfs,
                    log,
                    carried,
                    scratch: scratch(record),
                    software: super::given::software_for_start(jobs, record),
                    user: Some(Box::new(record.account.clone())),
                    has_node_etc: true,
                    shared_etc: None,
                    will_return: false,
                    arrival: None,
                    copies: None,
                })
            }
            (true, Some(_)) => View::Served,
            (true, None) => View::Own,
            (false, _) => View::Tree,
        };
        create(jobs, record, view, None)
    })?;
    // The news of a takeover can arrive before the old home's run has been cleaned up.
    anyhow::ensure!(
        init.home == record.home,
        "an earlier run of job {job} is still being cleaned up here"
    );
    Ok(init)
}

/// Creates the init of a job's next run, of which this node is to be the home.
pub(crate) fn create_for_arrival(
    jobs: &Arc<Jobs>,
    record: &JobRecord,
    view: View,
) -> Result<Arc<InitHandle>> {
    create_first(jobs, record, view, None)
}

/// Creates the init into which this home restores the current run from a checkpoint. `lead` has the
/// offsets of the job's clocks.
pub(crate) fn create_for_restore(
    jobs: &Arc<Jobs>,
    record: &JobRecord,
    view: View,
    lead: Clocks,
) -> Result<Arc<InitHandle>> {
    create_first(jobs, record, view, Some(lead))
}

fn create_first(
    jobs: &Arc<Jobs>,
    record: &JobRecord,
    view: View,
    restored: Option<Clocks>,
) -> Result<Arc<InitHandle>> {
    jobs.inits.with(record.job, |slot| {
        anyhow::ensure!(slot.get().is_none(), "the job still has namespaces here");
        let init = create(jobs, record, view, restored)?;
        slot.set(Some(init.clone()));
        Ok(init)
    })
}

/// Whether an init was made by [`create_for_arrival`], and the job has not arrived yet.
pub(crate) fn awaits_arrival(instance: Instance, record: &JobRecord) -> bool {
    instance.restarts > record.restarts()
}

fn create(
    jobs: &Arc<Jobs>,
    record: &JobRecord,
    view: View,
    restored: Option<Clocks>,
) -> Result<Arc<InitHandle>> {
    let (job, own, account) = (record.job, jobs.node.own(), &record.account);
    let home = jobs.node.config.node(record.home).context("the job's home is not in nodes.toml")?;
    let is_home = record.home == own;
    let is_isolated =
        matches!(&view, View::Portable(it) if it.nfs.is_empty()) && record.addresses.is_empty();
    anyhow::ensure!(
        account.sandbox.is_none() || is_isolated,
        "job {job} runs in a sandbox, so its processes stay on its home, without a network"
    );
    if !is_home {
        let why = account.stranger(&home.name, jobs.node.name());
        if let Some(why) = why.or_else(|| account.unknown_to_server()) {
            anyhow::bail!(IdMismatch(why));
        }
    }
    let is_arrival = view.arrival().is_some() && restored.is_none();
    let instance = Instance { job, restarts: record.restarts() + u32::from(is_arrival) };
    let config = InitConfig {
        instance,
        home: if is_arrival { own } else { record.home },
        slot: own,
        hostname: record.hostname.clone().unwrap_or_else(|| home.name.clone()),
        socket: inits::socket_path(instance),
        view,
        lead: (!is_home).then(|| lead_of_home(jobs, record)).transpose()?.or(restored),
        strays: pids::ask(jobs, record),
        resources: record.resources,
        shares_scope: shares_scope(record),
        has_network: !record.addresses.is_empty(),
        workspace: record.workspace.clone().map(|it| (it, account.clone())),
        sandboxed: account.sandbox.is_some().then(|| account.clone()),
    };
    if is_home && !is_arrival && restored.is_none() {
        pids::note_fresh_run(jobs, instance);
    }
    let listener = jobs.clone();
    let news = move |init: &InitHandle, news| end::on_init_event(&listener, init, news);
    let init = inits::make(&config, account.uid, jobs.node.time(ACTION_TIME), news)?;
    let connect = |()| match config.has_network {
        true => address::connect(&jobs.node, init.pid, &record.addresses),
        false if config.sandboxed.is_some() => sandbox::start_loopback(init.pid),
        false => Ok(()),
    };
    let copy_aliases = |()| match config.view {
        View::Tree => aliases::copy_from_home(jobs, record),
        _ => Ok(()),
    };
    let watch = |()| if account.is_tenant { shortage::watch(job, init.pid) } else { Ok(()) };
    let slots = jobs.node.config.members().into_iter().map(|(slot, _)| slot);
    let largest = Numbers::covering(&jobs.cluster.state().machines, slots);
    let registered = register(jobs, &init, record, restored.is_some(), largest);
    let registered = registered.and_then(|()| create_stubs(jobs, record, &config.view, &init));
    if let Err(error) = registered.and_then(copy_aliases).and_then(connect).and_then(watch) {
        end::clear_away(&[instance], QUERY_TIME);
        return Err(error);
    }
    observe(jobs, record, &config, &init);
    Ok(init)
}

/// How far the clocks that a job reads at its home are ahead of this node's.
fn lead_of_home(jobs: &Jobs, record: &JobRecord) -> Result<Clocks> {
    let (cluster, home) = (&jobs.cluster, record.home);
    // A job that was restored has its own host name and its own clocks, like one that has moved.
    if record.moves > 0 || record.hostname.is_some() {
        let request = ReadJobClocks { job: record.job };
        return clock::lead_of(|| cluster.call(home, &request, QUERY_TIME));
    }
    let measure = || clock::lead_of(|| cluster.call(home, &ReadClocks, QUERY_TIME));
    let life = cluster.state().lives.get(&home).copied();
    let valid = jobs.node.time(leads::VALID_TIME);
    life.map_or_else(measure, |life| jobs.leads.of((home, life), valid, measure))
}

/// Begins to follow the writes of a run that has no process yet, and their errors.
fn observe(jobs: &Jobs, record: &JobRecord, config: &InitConfig, init: &InitHandle) {
    let scope = scope(&config.view);
    jobs.writes.begin(record, config.instance, init.pid, &scope);
    match &config.view {
        View::Portable(it) => jobs.witnesses.begin(record, Some(&it.carried)),
        _ if matches!(scope, Scope::Disk) => jobs.witnesses.begin(record, None),
        _ => {}
    }
}

/// Completes the root of a portable job whose command starts here. A service has declared its
/// files, and a sandbox must not learn of any others.
fn create_stubs(jobs: &Jobs, record: &JobRecord, view: &View, init: &InitHandle) -> Result<()> {
    let needs_stubs = matches!(view, View::Portable(it) if it.arrival.is_none())
        && !record.is_service()
        && record.account.sandbox.is_none();
    jobs.create_stubs.get().filter(|_| needs_stubs).map_or(Ok(()), |create| create(record, init))
}

/// The route to a job's address is bound to its unit, and a tenant's slice must end with its jobs.
fn shares_scope(record: &JobRecord) -> bool {
    let needs_unit = record.is_service() || !record.addresses.is_empty();
    record.may_share_scope && !needs_unit && !record.account.is_tenant
}

/// The parts of this node's disk that a job with this view can change.
fn scope(view: &View) -> Scope {
    match view {
        View::Own | View::Served | View::Returned(_) | View::CarriedBack(_) => Scope::Disk,
        View::Tree | View::Displaced(_) => Scope::Originals(Vec::new()),
        View::Portable(Portable { carried, .. }) => {
            let originals = carried.iter().filter(|it| matches!(it.source, Source::Original(_)));
            Scope::Originals(originals.map(|it| it.path().to_owned()).collect())
        }
    }
}

/// The clocks that a job's processes read on this node.
pub(super) fn clocks(jobs: &Jobs, job: u32) -> Result<Clocks, ApiError> {
    let init = jobs.inits.get(job).context("the job has no namespaces here");
    init.and_then(|init| Clocks::of_process(init.pid)).map_err(|error| {
        ApiError::new(Code::NotFound, format!("cannot read the clocks of job {job}"), error)
    })
}

/// Creates a job's init in advance. The only error that is returned is a mismatch of user or group
/// IDs.
pub(crate) fn prepare(jobs: &Arc<Jobs>, record: &JobRecord) -> Result<(), ApiError> {
    let Err(error) = ensure_init(jobs, record) else { return Ok(()) };
    log::warn!("cannot create the namespaces of job {}: {error:#}", record.job);
    match error.downcast::<IdMismatch>() {
        Ok(IdMismatch(why)) => {
            Err(stranger(&format!("job {} cannot run on this node", record.job), why))
        }
        Err(_) => Ok(()),
    }
}

/// The error for a job whose user has different IDs on this node.
pub(crate) fn stranger(what: &str, why: String) -> ApiError {
    ApiError::new(Code::Refused, what, why)
        .fix("give users and groups the same names and IDs on all nodes")
}

/// Registers a job's namespaces with the module. A job that spreads over the cluster's CPUs reads
/// at least `shown` as the possible numbers.
pub(crate) fn register(
    jobs: &Arc<Jobs>,
    init: &Arc<InitHandle>,
    record: &JobRecord,
    awaits_restore: bool,
    shown: Numbers,
) -> Result<()> {
    let Some(device) = &jobs.node.device else {
        return Ok(());
    };
    jobs.note_namespaces(record, init.home);
    let job = init.instance.job;
    let is_arriving = awaits_arrival(init.instance, record);
    let files = if is_arriving { record.files_at(init.home) } else { record.files };
    let may_spread = record.addresses.is_empty()
        && record.checkpoints.every_ms.is_none()
        && files.disk_node().is_none()
        && record.account.sandbox.is_none()
        && !record.is_service();
    let has_copies = if is_arriving { record.copies_files() } else { record.is_portable() };
    let flags = [
        (JOB_PLACE, may_spread && !jobs.node.config.place.is_empty()),
        (JOB_BALANCE, may_spread && record.balance),
        (JOB_ARRIVING, is_arriving || awaits_restore),
        (JOB_REJOINING, is_arriving && record.is_held()),
        (JOB_ADDRESS, !record.addresses.is_empty()),
        (JOB_PORTABLE, has_copies),
        (JOB_TANDEM, record.checkpoints.tandem),
        (JOB_DISPLACED, matches!(files, Location::Displaced(_))),
    ];
    let flags = flags.iter().filter(|(_, is_set)| *is_set).fold(0, |all, (flag, _)| all | flag);
    let uses_cluster = flags & JOB_BALANCE != 0 && !record.node_cpus;
    let shown = if uses_cluster { (shown.cpus, shown.numa_nodes) } else { (0, 0) };
    match device.job_add(job, init.home, init.pid, flags, record.account.uid, shown) {
        Ok(()) => fence::arm(jobs, init, record),
        Err(Errno::ENOTTY) => {
            log::error!("the module does not support migration, so job {job} cannot move");
            Ok(())
        }
        Err(errno) => Err(errno).context("cannot register the job with the module"),
    }
}

/// A job's record. If it is not known here, a node that runs the job is asked for it.
pub(crate) fn find_record(jobs: &Arc<Jobs>, job: u32, asked: u32) -> Option<JobRecord> {
    if let Some(record) = jobs.cluster.job(job) {
        return Some(record);
    }
    let record = jobs.cluster.call(asked, &GetJob { job }, QUERY_TIME).ok()?.record?;
    jobs.cluster.state().jobs.merge(record.clone());
    Some(record)
}

/// Handles the module's request to start a restore helper for an image.
pub(crate) fn restore(jobs: &Arc<Jobs>, event: &holon_uapi::proc::EvRestore) {
    let failed = |errno: Errno, why: &str| {
        log::warn!("cannot restore {}.{} here: {why}", event.job, event.pid);
        if let Some(device) = &jobs.node.device {
            let _ = device.image_fail(event.image, failed_at(Step::Fork)(errno));
        }
    };
    // The home replicates the record only once the command runs, which may be too late for this.
    let Some(record) = find_record(jobs, event.job, event.source) else {
        return failed(Errno::ESRCH, "there is no record of the job");
    };
    // The module lets nothing but the relocation itself be restored there.
    let awaiting = jobs
        .inits
        .get(event.job)
        .filter(|it| awaits_arrival(it.instance, &record) && record.moving_to.is_some());
    let init = match awaiting.map_or_else(|| ensure_init(jobs, &record), Ok) {
        Ok(init) => init,
        Err(error) => return failed(Errno::EHOSTUNREACH, &format!("{error:#}")),
    };
    let request = InitRequest::Restore { image: event.image, pid: event.pid };
    match init.call(&request, &[], jobs.node.time(ACTION_TIME)) {
        Ok(InitReply::Done { .. }) => {}
        Ok(InitReply::Failed { errno, .. }) => {
            let errno = Errno::from_raw(errno);
            failed(errno, errno.desc());
        }
        Ok(_) => failed(Errno::EIO, "unexpected reply from the job's init"),
        Err(error) => failed(Errno::EIO, &format!("{error:#}")),
    }
}

/// The directories that a job's init creates if it is a service.
pub(crate) fn scratch(record: &JobRecord) -> Scratch {
    Scratch {
        paths: record.service.iter().flat_map(|it| it.settings.scratch.clone()).collect(),
        uid: record.account.uid,
        gid: record.account.gid,
        mount_points: record.volumes().iter().map(|it| crate::volume::mount_point(it)).collect(),
    }
}
