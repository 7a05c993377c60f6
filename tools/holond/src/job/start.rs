//! Starts a job on its home, and creates its namespaces on other nodes.

use super::init_handle::InitHandle;
use super::requests::{BindTrace, ReadClocks};
use super::session::{self, Client};
use super::stdio::{self, DaemonEnds, Stdio};
use super::{end, inits, quota, Jobs};
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::requests::{GetJob, UpdateJobs};
use crate::cluster::{load, number, store};
use crate::host::cgroup::Instance;
use crate::host::users::Account;
use crate::host::{clock, tasks};
use crate::init::proto::{InitConfig, InitReply, InitRequest, SpawnSpec, SpawnStep, View};
use crate::restore::failed_at;
use crate::rpc::{ACTION_TIME, QUERY_TIME};
use anyhow::{Context, Result};
use holon_api::arg::{command_line, Arg};
use holon_api::request::{Restart, RunSpec};
use holon_api::rows::EventRow;
use holon_api::time::now_rfc3339;
use holon_api::{ApiError, Code, EventKind, ProcessId};
use holon_uapi::proc::{JOB_BALANCE, JOB_PLACE};
use nix::errno::Errno;
use sched_migrate::Step;
use serde::{Deserialize, Serialize};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::Instant;

/// A job that has just been started.
#[derive(Serialize, Deserialize)]
pub(crate) struct Started {
    /// Its first process.
    pub(crate) process: ProcessId,
    /// The home's number of the session; 0 if detached.
    pub(crate) session: u64,
}

fn cant(why: impl std::fmt::Display) -> ApiError {
    ApiError::new(Code::RunFailed, "cannot start the job", why)
}

/// Starts a job whose home is this node.
pub(crate) fn start(
    jobs: &Arc<Jobs>,
    mut spec: RunSpec,
    account: Account,
    client: Option<Client>,
    fds: Vec<OwnedFd>,
) -> Result<Started, ApiError> {
    let trace = spec.take_trace();
    let cordoned = jobs.cluster.state().cordons.why(jobs.node.own()).cloned();
    if let Some(reason) = cordoned {
        return Err(cant(format!("{} is cordoned: {reason}", jobs.node.name()))
            .fix("choose another node with --on, or run `clusterctl undrain` for this one"));
    }
    let new = record(jobs, 0, &spec, &account);
    if let Some(problem) = quota::problem(jobs.cluster.state().jobs.all(), &account, &new) {
        return Err(cant(problem).fix("end some jobs first; see `clusterctl job list`"));
    }
    if spec.restart == Restart::Exec && !fds.is_empty() && !jobs.restartables.admits(account.uid) {
        let why = format!(
            "the standard streams of too many ended jobs of {} block on close",
            account.name
        );
        return Err(cant(why).fix("check the file systems or sockets behind them, or use --detach"));
    }
    let record = numbered(jobs, &spec, &account)?;
    let job = record.job;
    if let Some(id) = trace {
        // The trace itself reports a node that does not respond.
        let request = BindTrace { id, job, uid: account.uid };
        jobs.cluster.call_each(&jobs.cluster.all_up(), &request, QUERY_TIME);
    }
    // Check only now that the record exists, so that a later loss of the quorum fences the job.
    let result = match spec.restart == Restart::Exec && jobs.cluster.others_may_decide(None) {
        true => {
            Err(cant("no quorum: other nodes could restart the job while it is still running here")
                .fix("see `clusterctl status`, or run it without --restart exec"))
        }
        false => start_record(jobs, &record, spec, client, fds),
    };
    if let Err(error) = &result {
        jobs.cluster.change_job(job, |r| {
            r.state = JobState::Ended;
            r.status = Some(i32::from(error.code.status()));
        });
        end::forget_logged(jobs, job, record.restarts);
    }
    result
}

fn record(jobs: &Jobs, job: u32, spec: &RunSpec, account: &Account) -> JobRecord {
    JobRecord {
        job,
        home: jobs.node.own(),
        account: account.clone(),
        restart: spec.restart,
        balance: jobs.node.config.balance.applies(spec.balance),
        command: command_line(&spec.argv),
        state: JobState::Starting,
        main_pid: 0,
        started: now_rfc3339(),
        taken_over: None,
        restarts: 0,
        revision: 0,
        status: None,
        spec: (spec.restart == Restart::Exec).then(|| Box::new(spec.clone())),
        has_log: spec.detach,
        output_dropped: false,
        oom_kills: Vec::new(),
    }
}

/// Creates the record of a new job, with an unused job number.
fn numbered(jobs: &Arc<Jobs>, spec: &RunSpec, account: &Account) -> Result<JobRecord, ApiError> {
    let end = Instant::now() + jobs.node.time(number::TIME);
    loop {
        let job = number::next(&jobs.cluster, end)?;
        let record = record(jobs, job, spec, account);
        if jobs.cluster.state().jobs.merge(record.clone()) {
            return Ok(record);
        }
    }
}

/// Starts (or starts again) a job whose record says that this is its home.
pub(crate) fn start_record(
    jobs: &Arc<Jobs>,
    record: &JobRecord,
    mut spec: RunSpec,
    client: Option<Client>,
    fds: Vec<OwnedFd>,
) -> Result<Started, ApiError> {
    let job = record.job;
    let account = record.account.clone();
    let Stdio { command, ours } =
        streams(record, &spec, client.is_some(), fds).map_err(|e| cant(format!("{e:#}")))?;
    let init = ensure_init(jobs, record).map_err(|e| cant(format!("{e:#}")))?;
    set_account_env(&mut spec, &account);
    set_cluster_env(jobs, &mut spec, record);
    let terminal = spec.terminal.is_some();
    let session = match client {
        Some(client) => Some(
            session::begin(jobs, job, client, ours, terminal)
                .map_err(|e| cant(format!("cannot set up its standard streams: {e}")))?,
        ),
        None => None,
    };
    let raw = [0, 1, 2].map(|i: usize| command[i].as_raw_fd());
    let spawned = spawn(jobs, &init, &spec, &account, &raw);
    let pid = match spawned {
        Ok(pid) => pid,
        Err(error) => {
            if let Some(session) = session {
                jobs.sessions.remove(session.id);
            }
            return Err(error);
        }
    };
    if record.restart == Restart::Exec {
        jobs.restartables.keep(job, account.uid, command);
    }
    if !note_started(jobs, job, pid) {
        return Err(cant("it was ended while it was starting"));
    }
    let session = session.map_or(0, |session| session.id);
    Ok(Started { process: ProcessId { job, pid }, session })
}

/// Records that the command has started. Returns `false` if the job has ended in the meantime.
pub(crate) fn note_started(jobs: &Arc<Jobs>, job: u32, pid: u32) -> bool {
    let Some((record, early)) =
        jobs.cluster.state().jobs.command_started(jobs.node.own(), job, pid)
    else {
        return false;
    };
    let restarts = record.restarts;
    // Save the record now, because a restarted daemon kills jobs that it has no record of.
    store::write(&jobs.cluster);
    jobs.cluster.broadcast(UpdateJobs { records: vec![record] });
    jobs.node.note(EventRow {
        kind: if restarts == 0 { EventKind::JobStarted } else { EventKind::JobRestarted }.into(),
        job: Some(job),
        process: Some(ProcessId { job, pid }),
        to: Some(jobs.node.name().into()),
        ..EventRow::default()
    });
    if let Some(status) = early {
        let jobs = jobs.clone();
        tasks::spawn(move || end::main_ended(&jobs, job, pid, status));
    }
    true
}

/// Restarts a job's command in its namespaces at home. It gets its original streams, or a log file
/// if those were lost in a daemon restart.
pub(crate) fn respawn(jobs: &Arc<Jobs>, record: &JobRecord) -> Result<(), ApiError> {
    let job = record.job;
    let spec = record.spec.as_deref().ok_or_else(|| cant("its record contains no command"))?;
    let mut spec = spec.clone();
    set_account_env(&mut spec, &record.account);
    set_cluster_env(jobs, &mut spec, record);
    let init = ensure_init(jobs, record).map_err(|e| cant(format!("{e:#}")))?;
    if jobs.restartables.streams(job).is_none() {
        let log = stdio::detached(job, &record.account, true);
        let log = log.map_err(|e| cant(format!("{e:#}")))?;
        jobs.restartables.keep(job, record.account.uid, log.command);
        jobs.cluster.state().jobs.change_own(jobs.node.own(), job, |r| r.has_log = true);
        spec.terminal = None;
    }
    let streams =
        jobs.restartables.streams(job).ok_or_else(|| cant("it was ended while it was starting"))?;
    let raw = [0, 1, 2].map(|i: usize| streams[i].as_raw_fd());
    jobs.cluster.state().jobs.change_own(jobs.node.own(), job, |r| r.restarts += 1);
    let pid = spawn(jobs, &init, &spec, &record.account, &raw)?;
    match note_started(jobs, job, pid) {
        true => Ok(()),
        false => Err(cant("it was ended while it was starting")),
    }
}

fn streams(
    record: &JobRecord,
    spec: &RunSpec,
    has_client: bool,
    fds: Vec<OwnedFd>,
) -> Result<Stdio> {
    match (spec.terminal, <[OwnedFd; 3]>::try_from(fds)) {
        _ if !has_client => stdio::detached(record.job, &record.account, record.restarts > 0),
        (Some(size), _) => stdio::terminal(size, record.account.uid),
        (None, Ok(command)) => Ok(Stdio { command, ours: DaemonEnds::default() }),
        (None, Err(_)) => stdio::pipes(),
    }
}

/// Sets `HOME`, `USER`, `LOGNAME` and `SHELL` for a job that was started with `--uid`.
fn set_account_env(spec: &mut RunSpec, account: &Account) {
    if spec.uid.is_none() {
        return;
    }
    let values = [
        ("HOME=", &account.home),
        ("USER=", &account.name),
        ("LOGNAME=", &account.name),
        ("SHELL=", &account.shell),
    ];
    for (name, value) in values {
        spec.env.retain(|e| !e.as_bytes().starts_with(name.as_bytes()));
        spec.env.push(Arg::Text(format!("{name}{value}")));
    }
}

/// Sets `HOLON_CPUS`. Programs count the CPUs of one node, so `-j$(nproc)` would never overload it.
fn set_cluster_env(jobs: &Jobs, spec: &mut RunSpec, record: &JobRecord) {
    if !record.balance {
        return;
    }
    let own = load::measure().cpus;
    let state = jobs.cluster.state();
    let open =
        state.up.iter().filter(|slot| !state.cordons.has(**slot) && !state.refuses_guests(**slot));
    let others: u32 = open.filter_map(|slot| state.loads.get(slot)).map(|it| it.cpus).sum();
    spec.env.retain(|entry| !entry.as_bytes().starts_with(b"HOLON_CPUS="));
    spec.env.push(Arg::Text(format!("HOLON_CPUS={}", own + others)));
}

fn spawn(
    jobs: &Jobs,
    init: &InitHandle,
    spec: &RunSpec,
    account: &Account,
    streams: &[RawFd],
) -> Result<u32, ApiError> {
    let request = InitRequest::Spawn(Box::new(SpawnSpec {
        run: spec.clone(),
        uid: account.uid,
        gid: account.gid,
        groups: account.groups.clone(),
        denied: account.denied,
    }));
    let reply = init
        .call(&request, streams, jobs.node.time(ACTION_TIME))
        .map_err(|error| cant(format!("{error:#}")))?;
    match reply {
        InitReply::Done { pid } => Ok(pid.unsigned_abs()),
        InitReply::Failed { step, errno } => Err(spawn_error(spec, step, Errno::from_raw(errno))),
        InitReply::Commands { .. }
        | InitReply::Exited { .. }
        | InitReply::Signalled { .. }
        | InitReply::Count { .. } => Err(cant("unexpected reply from the job's init")),
    }
}

fn spawn_error(spec: &RunSpec, step: SpawnStep, errno: Errno) -> ApiError {
    let command = spec.argv.first().map(Arg::to_lossy).unwrap_or_default();
    let what = format!("cannot run {command}");
    match step {
        SpawnStep::Exec if errno == Errno::ENOENT => {
            ApiError::new(Code::RunNotFound, what, "command not found")
        }
        SpawnStep::Exec => ApiError::new(Code::RunNotExecutable, what, errno.desc()),
        SpawnStep::Directory => {
            let why = format!("directory {}: {}", spec.cwd.to_lossy(), errno.desc());
            ApiError::new(Code::RunFailed, what, why)
                .fix("use --cwd to choose a directory that exists on the job's home")
        }
        SpawnStep::Fork
        | SpawnStep::Terminal
        | SpawnStep::Streams
        | SpawnStep::Limits
        | SpawnStep::User
        | SpawnStep::Signal
        | SpawnStep::Request => ApiError::new(
            Code::RunFailed,
            what,
            format!("cannot {}: {}", step.action(), errno.desc()),
        ),
    }
}

/// The error for a user or group whose ID differs between this node and the job's home.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct IdMismatch(String);

/// Returns a job's init on this node. If there is none, creates and registers it.
pub(crate) fn ensure_init(jobs: &Arc<Jobs>, record: &JobRecord) -> Result<Arc<InitHandle>> {
    let job = record.job;
    let init = jobs.inits.get_or_make(job, || {
        // The job may have ended while this waited for the lock.
        if jobs.cluster.job(job).is_some_and(|now| now.state.is_over() || now.home != record.home) {
            anyhow::bail!("job {job} has ended or has a new home");
        }
        let is_home = record.home == jobs.node.own();
        let home =
            jobs.node.config.node(record.home).context("the job's home is not in nodes.toml")?;
        let account = &record.account;
        if let Some(why) = account.stranger(&home.name, jobs.node.name()).filter(|_| !is_home) {
            anyhow::bail!(IdMismatch(why));
        }
        if let Some(why) = account.unknown_to_server().filter(|_| !is_home) {
            anyhow::bail!(IdMismatch(why));
        }
        let view = match (is_home, &jobs.node.device) {
            (true, Some(_)) => View::Served,
            (true, None) => View::Own,
            (false, _) => View::Tree,
        };
        let instance = Instance { job, restarts: record.restarts };
        let config = InitConfig {
            instance,
            home: record.home,
            slot: jobs.node.own(),
            hostname: home.name.clone(),
            socket: inits::socket_path(instance),
            view,
            lead: (!is_home)
                .then(|| clock::lead_of(|| jobs.cluster.call(record.home, &ReadClocks, QUERY_TIME)))
                .transpose()?,
            strays: super::pids::ask(jobs, record),
        };
        let listener = jobs.clone();
        let time = jobs.node.time(ACTION_TIME);
        let news = move |init: &InitHandle, news| end::on_init_event(&listener, init, news);
        let init = inits::make(&config, account.uid, time, news)?;
        if let Err(error) = register(jobs, &init, record) {
            end::clear_away(&[instance], QUERY_TIME);
            return Err(error);
        }
        Ok(init)
    })?;
    // The news of a takeover can arrive before the old home's run has been cleaned up.
    anyhow::ensure!(
        init.home == record.home,
        "an earlier run of job {job} is still being cleaned up here"
    );
    Ok(init)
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

/// Registers a job's namespaces with the module.
pub(crate) fn register(jobs: &Arc<Jobs>, init: &Arc<InitHandle>, record: &JobRecord) -> Result<()> {
    let Some(device) = &jobs.node.device else {
        return Ok(());
    };
    jobs.note_activity();
    let job = init.instance.job;
    let place = if jobs.node.config.place.is_empty() { 0 } else { JOB_PLACE };
    let balance = if record.balance { JOB_BALANCE } else { 0 };
    match device.job_add(job, init.home, init.pid, place | balance, record.account.uid) {
        Ok(()) => Ok(()),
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
    let init = match ensure_init(jobs, &record) {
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
