//! Moves the terminal of a job with its home.
//!
//! The new home creates a terminal of the same name. While the job is frozen, the old home stops
//! taking input, empties the output into the log, and sends the terminal's state. An attached
//! client is then told to attach again, and repeats the input that was not acknowledged.

pub(crate) mod inner;
mod state;

pub(crate) use state::State;

use super::check::PATIENCE;
use super::Transfers;
use crate::attach::reattach;
use crate::cluster::record::life::Event;
use crate::cluster::record::JobRecord;
use crate::host::tasks;
use crate::job::init_handle::InitHandle;
use crate::job::stdio::{self, fd_store};
use crate::job_files::blocked::{refusal, Blocked, Cause};
use crate::rpc::request;
use anyhow::{ensure, Context, Result};
use holon_api::request::Restart;
use serde::{Deserialize, Serialize};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

/// How long the new home waits for a client that was attached, at timescale 1. A job that fills its
/// terminal meanwhile is blocked.
const FOLLOW_TIME: Duration = Duration::from_secs(5);

/// Sends the state of a frozen job's terminal, if it has one. Its input stays paused until the move
/// is settled. This must precede the last copy of the log.
pub(crate) fn send(it: &Transfers, job: u32, to: u32) -> Result<(), Blocked> {
    let Some(state) = capture(it, job)? else { return Ok(()) };
    let has_client = it.jobs.sessions.of_job(job).is_some_and(|session| session.has_client());
    it.files.ask_target(to, &SetTerminal { job, state, has_client }, &[])
}

/// Pauses the input of a frozen job's terminal, empties its output into the log, and returns its
/// state.
pub(crate) fn capture(it: &Transfers, job: u32) -> Result<Option<State>, Blocked> {
    let Some(master) = it.jobs.sessions.terminal_of(job) else { return Ok(None) };
    let take = || {
        let (sessions, time) = (&it.jobs.sessions, it.node.time(PATIENCE));
        ensure!(sessions.pause_input(job, time), "its input is full, or its client does not reply");
        let state = State::of(master?.as_fd())?;
        ensure!(sessions.wait_output_read(job, time), "its client does not read the output");
        Ok(state)
    };
    let state = take().context("its terminal cannot move");
    state.map(Some).map_err(|error| Blocked::new(Cause::Job, error).fix("try again"))
}

/// Creates the terminal on the new home. Nothing reads it until the job has arrived.
pub(crate) fn create(it: &Transfers, record: &JobRecord, init: &InitHandle) -> Result<()> {
    it.jobs.sessions.release_terminal(&it.jobs, record.job, None);
    it.expected_clients.lock().remove(&record.job);
    if record.has_open_terminal() {
        let master = stdio::portable_terminal(init.pid, record.account.uid)?.master;
        fd_store::keep(record.job, master.as_fd());
        it.jobs.sessions.leave(record.job, master);
    }
    Ok(())
}

/// Creates the terminal of a job that is restored from a checkpoint, if that has one.
pub(crate) fn restore(
    it: &Transfers,
    record: &JobRecord,
    init: &InitHandle,
    state: Option<&State>,
) -> Result<()> {
    let mut running = record.clone();
    running.note(Event::Started { pid: 0 });
    create(it, &running, init)?;
    let Some(state) = state.cloned() else { return Ok(()) };
    receive(it, &SetTerminal { job: record.job, state, has_client: false })
}

/// Handles [`SetTerminal`].
pub(crate) fn receive(it: &Transfers, request: &SetTerminal) -> Result<()> {
    let SetTerminal { job, state, has_client } = request;
    let master = it.jobs.sessions.terminal_of(*job).context("it has no terminal for the job")?;
    if *has_client {
        it.expected_clients.lock().insert(*job);
    }
    state.apply(master?.as_fd()).context("cannot set up the job's terminal")
}

/// Starts to serve the terminal of a job that has arrived. A client that follows the job has to get
/// all output since the commit, so the terminal stays unread until that client has attached.
pub(crate) fn serve(it: &Transfers, record: &JobRecord) {
    let (jobs, job) = (it.jobs.clone(), record.job);
    let Some(master) = jobs.sessions.terminal_of(job) else { return };
    if record.restart == Restart::Exec {
        match master.and_then(|master| stdio::slave_streams(master.as_fd())) {
            Ok(streams) => drop(jobs.restartables.keep(job, record.account.uid, streams)),
            Err(error) => log::warn!("job {job}: a restart will not get its terminal: {error}"),
        }
    }
    if !it.expected_clients.lock().remove(&job) {
        return reattach::detach(&jobs, job);
    }
    tasks::spawn(move || {
        std::thread::sleep(jobs.node.time(FOLLOW_TIME));
        let is_ours = jobs.cluster.job(job).is_some_and(|it| it.home == jobs.node.own());
        if is_ours && jobs.sessions.left_jobs().contains(&job) {
            reattach::detach(&jobs, job);
        }
    });
}

/// Closes the terminals of jobs that have not arrived, or have left without a cleanup.
pub(crate) fn remove_stale(it: &Transfers) {
    let own = it.node.own();
    let is_stale = |record: JobRecord| {
        let is_coming = record.moving_to == Some(own) && !record.state().is_over();
        record.is_portable() && record.home != own && !is_coming
    };
    for job in it.jobs.sessions.left_jobs() {
        if it.cluster.job(job).is_some_and(is_stale) {
            it.jobs.sessions.release_terminal(&it.jobs, job, None);
        }
    }
}

/// The state of the job's terminal during the freeze.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SetTerminal {
    pub(crate) job: u32,
    pub(crate) state: State,
    /// Whether a client is attached, and will follow the job.
    pub(super) has_client: bool,
}
request!(SetTerminal => ());

/// Registers the request handler of this module.
pub(crate) fn register(handle: &Arc<Transfers>) {
    handle
        .cluster
        .handlers
        .add(handle, |it, request: SetTerminal, _| receive(it, &request).map_err(refusal));
}
