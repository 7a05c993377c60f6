//! Forwards a client's input, window size and signals to its job on the home node.

use super::requests::{SessionClosed, SessionInput};
use crate::init::proto::InitRequest;
use crate::job::session::Session;
use crate::job::Jobs;
use crate::rpc::{CallError, ACTION_TIME, QUERY_TIME};
use holon_api::frame::Connection;
use holon_api::request::{Reply, RunInput};
use std::sync::Arc;
use std::time::Duration;

/// Longest word of a client, without the bytes for the command.
pub(crate) const INPUT_LEN_MAX: usize = 4096;
/// A piece of input is taken by the peer's daemon at once; its death ends the wait.
const PIECE_TIME: Duration = Duration::from_secs(60);

/// Passes it on to the command.
pub(crate) fn take(jobs: &Jobs, session: &Session, input: RunInput, bytes: Vec<u8>) {
    match input {
        RunInput::Stdin => session.input(bytes),
        RunInput::Resize(size) => session.resize(size),
        RunInput::Signal { signal } => signal_group(jobs, session.job, signal),
    }
}

/// The client went away: its command is told as by a terminal that hangs up.
pub(crate) fn client_gone(jobs: &Jobs, session: u64) {
    if let Some(session) = jobs.sessions.remove(session) {
        hang_up(jobs, session.job);
        session.input(Vec::new());
    }
}

/// Tells a job's command that its terminal hung up.
pub(crate) fn hang_up(jobs: &Jobs, job: u32) {
    signal_group(jobs, job, libc::SIGHUP);
    signal_group(jobs, job, libc::SIGCONT);
}

/// Passes on what a client here says to a job of ours, until it goes.
pub(crate) fn pass_here(jobs: &Jobs, connection: &Connection, session: u64) {
    while let Ok(Some(frame)) = connection.receive_within::<RunInput>(INPUT_LEN_MAX) {
        if let Some(session) = jobs.sessions.get(session) {
            take(jobs, &session, frame.value, frame.blob);
        }
    }
    client_gone(jobs, session);
}

/// The same for a job whose home is elsewhere: our number of the session, and the home's.
pub(crate) fn pass_on(
    jobs: &Arc<Jobs>,
    connection: &Connection,
    home: u32,
    (ours, theirs): (u64, u64),
) {
    jobs.sessions.note_theirs(ours, theirs);
    let life = jobs.cluster.state().lives.get(&home).copied();
    if life.is_some_and(|life| theirs < life) {
        // Its daemon was started anew since it gave this number.
        home_restarted(jobs, home);
    }
    while let Ok(Some(frame)) = connection.receive_within::<RunInput>(INPUT_LEN_MAX) {
        let request = SessionInput { session: theirs, input: frame.value };
        match jobs.cluster.call_with_blob(home, &request, &frame.blob, PIECE_TIME) {
            // Of a home that is down the client is told: it must not be taken for gone before.
            Ok(()) | Err(CallError::Down) => {}
            Err(_) => break,
        }
    }
    jobs.sessions.remove_remote(ours);
    let _ = jobs.cluster.call(home, &SessionClosed { session: theirs }, ACTION_TIME);
}

/// The daemon of a home was started anew: it has kept the terminals of its jobs, but no pipes.
pub(crate) fn home_restarted(jobs: &Jobs, home: u32) {
    let why = format!(
        "holond on {} was restarted; the job may still be running",
        jobs.node.config.name(home)
    );
    let life = jobs.cluster.state().lives.get(&home).copied();
    if life.is_some() {
        jobs.sessions.lose_home(home, life, &Reply::Cut { why });
    }
}

/// Signals the process group of the job's first process.
pub(crate) fn signal_group(jobs: &Jobs, job: u32, signal: i32) {
    let Some(record) = jobs.cluster.job(job).filter(|r| r.main_pid > 1) else {
        return;
    };
    let Some(init) = jobs.inits.get(job) else {
        return;
    };
    let pid = i32::try_from(record.main_pid).map_or(0, |pid| -pid);
    let request = InitRequest::Signal { pid, signal };
    if let Err(error) = init.call(&request, &[], jobs.node.time(QUERY_TIME)) {
        log::warn!("cannot signal job {job}: {error:#}");
    }
}
