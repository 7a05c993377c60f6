//! `clusterctl run`: determines the job's credentials, starts it on its home, and relays its
//! streams.

use super::requests::{ExecInJob, StartJob};
use super::{input, stand_in};
use crate::cluster::record::JobRecord;
use crate::host::caller::{permission, stray, Caller, Credentials, OF_A_JOB};
use crate::host::confinement;
use crate::host::users::{account, Account};
use crate::job::lifecycle::start::{self, Started};
use crate::job::lifecycle::{exec, login, other_user};
use crate::job::stdio::session::Client;
use crate::job::{namespaces, stdio, Jobs};
use crate::rpc::{CallError, ACTION_TIME};
use holon_api::frame::Connection;
use holon_api::inherit::Priorities;
use holon_api::request::{Reply, RunSpec};
use holon_api::service::Setting;
use holon_api::{ApiError, Code};
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// The credentials of a caller that is about to control a job. Fails if the caller is confined in a
/// way that the job would let it escape.
pub(crate) fn credentials_of(
    jobs: &Jobs,
    connection: &Connection,
    caller: Caller,
    what: &str,
) -> Result<Credentials, ApiError> {
    let socket = connection.socket();
    let stray = |why| stray(what, why).with_code(Code::RunFailed);
    stand_in::refuse(jobs, caller, what).map_err(|it| it.with_code(Code::RunFailed))?;
    caller.at_home(&jobs.inits.pids(), socket, OF_A_JOB).map_err(stray)?;
    let unknown = |e: anyhow::Error| ApiError::new(Code::RunFailed, what, format!("{e:#}"));
    let confinement = confinement_of(jobs, connection, caller).map_err(unknown)?;
    // This also checks that the PID has not been reused.
    let credentials = caller.credentials(socket).map_err(unknown)?;
    // It may have moved away in the meantime.
    stand_in::refuse_now(jobs, caller, what).map_err(|it| it.with_code(Code::RunFailed))?;
    if let Some(it) = confinement.or(credentials.is_filtered.then(|| "a seccomp filter".into())) {
        let why = format!("the caller has {it}, which the job would escape");
        return Err(
            ApiError::new(Code::RunFailed, what, why).fix("run clusterctl outside the sandbox")
        );
    }
    Ok(credentials)
}

/// Names what a security module confines the caller with.
fn confinement_of(
    jobs: &Jobs,
    connection: &Connection,
    caller: Caller,
) -> anyhow::Result<Option<String>> {
    if let Some(device) = &jobs.node.device {
        if device.is_sandboxed(caller.pid)? {
            return Ok(Some("a Landlock sandbox".into()));
        }
    }
    confinement::of_caller(caller.pid, connection.socket())
}

/// The account under which a caller's job runs. The daemon starts the job as root, so this must
/// ensure that it gets no more privileges than the caller has.
pub(crate) fn account_of(
    jobs: &Jobs,
    connection: &Connection,
    caller: Caller,
    spec: &mut RunSpec,
) -> Result<Account, ApiError> {
    let cant =
        |e: anyhow::Error| ApiError::new(Code::RunFailed, "cannot start the job", format!("{e:#}"));
    let credentials = credentials_of(jobs, connection, caller, "cannot start the job")?;
    let wanted = spec.uid.clone().unwrap_or_else(|| caller.uid.to_string());
    let mut account = account(&wanted)?;
    if !caller.is_root() {
        if account.uid != caller.uid {
            let error = permission("cannot run a job as another user").with_code(Code::RunFailed);
            return Err(error.about(spec.service.as_ref().map(|_| Setting::Uid)));
        }
        spec.limits = caller.limits().map_err(cant)?;
    }
    if !caller.is_root() || (spec.uid.is_none() && spec.inherited.is_some()) {
        account = account.in_groups(credentials.gid, credentials.groups);
    }
    if let Some(service) = &mut spec.service {
        service.started_by = caller.uid;
    }
    if let Some(inherited) = &mut spec.inherited {
        let priorities = &mut inherited.attributes.priorities;
        *priorities = priorities.at_most(caller.priorities(connection.socket()).map_err(cant)?);
    }
    account.denied = credentials.denied;
    account.login_uid = caller.login_uid(connection.socket()).map_err(cant)?;
    // The limits and the login UID must not be those of a surrogate either.
    stand_in::refuse_now(jobs, caller, "cannot start the job")
        .map_err(|it| it.with_code(Code::RunFailed))?;
    Ok(account)
}

/// Serves a `run` request until the command ends, or until it has started if it is detached.
pub(crate) fn serve(
    jobs: &Arc<Jobs>,
    connection: &Arc<Connection>,
    mut spec: RunSpec,
    (caller, account): (Caller, Account),
    mut fds: Vec<OwnedFd>,
) -> Result<(), ApiError> {
    let home = match &spec.on {
        None => jobs.node.own(),
        Some(name) => home_named(jobs, name)?,
    };
    let is_own = caller.uid == account.uid;
    stdio::settle(&mut spec, &mut fds, is_own && home == jobs.node.own());
    if !is_own {
        other_user::withhold_terminal(&mut fds);
    }
    if home == jobs.node.own() {
        here(jobs, connection, spec, account, fds)
    } else {
        elsewhere(jobs, connection, home, spec, account)
    }
}

pub(crate) fn home_named(jobs: &Jobs, name: &str) -> Result<u32, ApiError> {
    let error = |code: Code, why: String| {
        ApiError::new(code, "cannot start the job", why).fix("see `clusterctl node list`")
    };
    let Some(config) = jobs.node.config.by_name(name) else {
        return Err(error(Code::RunFailed, format!("no node is named \"{name}\"")));
    };
    if !jobs.cluster.is_up(config.slot) {
        return Err(error(Code::RunFailed, format!("{name} is down")));
    }
    Ok(config.slot)
}

/// Tells a client that has asked for balancing that the job's home does not allow it.
fn warn_unbalanced(connection: &Connection, home: &str) {
    let line = format!(
        "the job is not balanced, because nodes.toml on {home} has jobs = \"none\" under [balance]"
    );
    let _ = connection.send(&Reply::Progress { line });
}

/// Whether the streams of a command on this node pass through the client's connection.
fn is_relayed(spec: &RunSpec, fds: &[OwnedFd]) -> bool {
    spec.terminal.is_some() || (!spec.detach && fds.is_empty())
}

/// Tells a client that its command runs. An older one would not understand what it has inherited.
fn announce(connection: &Connection, started: &Started, inherits: bool, streamed: bool) {
    if inherits {
        let _ = connection.send(&Reply::Inherited(started.granted));
    }
    let process = started.process;
    let _ = connection.send(&Reply::Started { job: process.job, process, streamed });
}

fn here(
    jobs: &Arc<Jobs>,
    connection: &Arc<Connection>,
    spec: RunSpec,
    account: Account,
    fds: Vec<OwnedFd>,
) -> Result<(), ApiError> {
    let client = (!spec.detach).then(|| Client::Local(connection.clone()));
    let (streamed, inherits) = (is_relayed(&spec, &fds), spec.inherited.is_some());
    if spec.balance == Some(true) && !jobs.node.config.balance.applies(spec.balance) {
        warn_unbalanced(connection, jobs.node.name());
    }
    let start = if spec.login { login::start } else { start::start };
    let started = start(jobs, spec, account, client, fds)?;
    announce(connection, &started, inherits, streamed);
    if started.session != 0 {
        input::pass_here(jobs, connection, started.session);
    }
    Ok(())
}

fn elsewhere(
    jobs: &Arc<Jobs>,
    connection: &Arc<Connection>,
    home: u32,
    spec: RunSpec,
    account: Account,
) -> Result<(), ApiError> {
    let (detach, wants_balance) = (spec.detach, spec.balance == Some(true));
    let ours = if detach { 0 } else { jobs.sessions.add_remote(home, connection.clone()) };
    let inherits = spec.inherited.is_some();
    let request = StartJob { spec, account, session: ours };
    let theirs = match jobs.cluster.call(home, &request, ACTION_TIME) {
        Ok(started) => {
            let job = started.process.job;
            if wants_balance
                && namespaces::find_record(jobs, job, home).is_some_and(|it| !it.balance)
            {
                warn_unbalanced(connection, &jobs.node.config.name(home));
            }
            announce(connection, &started, inherits, true);
            started.session
        }
        Err(error) => {
            jobs.sessions.remove_remote(ours);
            return Err(not_started(jobs, home, "cannot start the job", error));
        }
    };
    if !detach {
        input::pass_on(jobs, connection, home, (ours, theirs));
    }
    Ok(())
}

pub(crate) fn not_started(jobs: &Jobs, home: u32, what: &str, error: CallError) -> ApiError {
    let error = error.for_user(what, &jobs.node.config.name(home));
    match error.code {
        Code::RunNotFound | Code::RunNotExecutable => error,
        _ => error.with_code(Code::RunFailed),
    }
}

/// Serves `job exec` until the command ends. The caller owns the job, or is root.
pub(crate) fn serve_exec(
    jobs: &Arc<Jobs>,
    connection: &Arc<Connection>,
    (caller, record): (Caller, &JobRecord),
    mut spec: RunSpec,
    mut fds: Vec<OwnedFd>,
) -> Result<(), ApiError> {
    let JobRecord { job, home, .. } = *record;
    let is_foreign = caller.uid != record.account.uid || record.account.sandbox.is_some();
    spec.uid = is_foreign.then(|| record.account.uid.to_string());
    if spec.uid.is_some() {
        // Another user or a lender controls the job.
        fds.clear();
        other_user::clean_env(&mut spec.env);
        let lower = |it: &mut Priorities| *it = it.at_most(Priorities::default());
        spec.change_inherited(|it| lower(&mut it.attributes.priorities));
    }
    stdio::settle(&mut spec, &mut fds, home == jobs.node.own());
    spec.portable = record.is_portable();
    let account = account_of(jobs, connection, caller, &mut spec)?;
    let inherits = spec.inherited.is_some();
    if home == jobs.node.own() {
        let (streamed, client) = (is_relayed(&spec, &fds), Client::Local(connection.clone()));
        let started = exec::start(jobs, job, (spec, account), client, fds)?;
        announce(connection, &started, inherits, streamed);
        input::pass_here(jobs, connection, started.session);
        return Ok(());
    }
    let ours = jobs.sessions.add_remote(home, connection.clone());
    let request = ExecInJob { job, command: StartJob { spec, account, session: ours } };
    let started = jobs.cluster.call(home, &request, ACTION_TIME).map_err(|error| {
        jobs.sessions.remove_remote(ours);
        not_started(jobs, home, &format!("cannot run a command in job {job}"), error)
    })?;
    announce(connection, &started, inherits, true);
    input::pass_on(jobs, connection, home, (ours, started.session));
    Ok(())
}
