//! Forwards a client's input, window size and signals to its job on the home node.

use super::reattach;
use super::requests::{SessionClosed, SessionInput};
use crate::init::proto::InitRequest;
use crate::job::lifecycle::restart;
use crate::job::stdio::session::{Purpose, Session};
use crate::job::Jobs;
use crate::rpc::{CallError, ACTION_TIME, QUERY_TIME};
use holon_api::frame::Connection;
use holon_api::request::{Reply, RunInput};
use std::sync::Arc;
use std::time::Duration;

/// The size limit of a client's message, not counting the input data for the command.
pub(crate) const INPUT_LEN_MAX: usize = 4096;
/// The timeout for forwarding a chunk of input, which the home's daemon normally accepts at once.
const PIECE_TIME: Duration = Duration::from_secs(60);

/// Passes a client's input, window size or signal to the command.
pub(crate) fn take(jobs: &Jobs, session: &Session, input: RunInput, bytes: Vec<u8>) {
    match input {
        RunInput::Stdin => session.input(bytes),
        RunInput::Resize(size) => session.resize(size),
        RunInput::Signal { signal } => {
            if signal == libc::SIGCONT {
                session.note_client_running();
            }
            signal_command(jobs, session, signal);
        }
        RunInput::Foreground { wanted } if !session.is_exec() => {
            ask_init(jobs, session.job, &InitRequest::Foreground { wanted });
        }
        RunInput::Foreground { .. } => {}
    }
}

/// Ends the session of a client that has disconnected, and hangs up on its command unless the job
/// is detached.
pub(crate) fn client_gone(jobs: &Arc<Jobs>, id: u64) {
    let Some(session) = jobs.sessions.get(id) else { return };
    if matches!(session.purpose, Purpose::Detached(_)) {
        return reattach::detach(jobs, session.job);
    }
    if jobs.sessions.remove(id).is_some() {
        signal_command(jobs, &session, libc::SIGHUP);
        signal_command(jobs, &session, libc::SIGCONT);
        session.input(Vec::new());
    }
}

/// Sends a job's command the signals of a terminal hangup.
pub(crate) fn hang_up(jobs: &Jobs, job: u32) {
    signal_group(jobs, job, libc::SIGHUP);
    signal_group(jobs, job, libc::SIGCONT);
}

/// Forwards a local client's input to a local job, until the client disconnects.
pub(crate) fn pass_here(jobs: &Arc<Jobs>, connection: &Connection, session: u64) {
    while let Ok(Some(frame)) = connection.receive_within::<RunInput>(INPUT_LEN_MAX) {
        if let Some(session) = jobs.sessions.get(session) {
            take(jobs, &session, frame.value, frame.blob);
        }
    }
    client_gone(jobs, session);
}

/// Like [`pass_here`], for a job on another home. `ours` and `theirs` are the IDs of the session on
/// this node and on the home.
pub(crate) fn pass_on(
    jobs: &Arc<Jobs>,
    connection: &Connection,
    home: u32,
    (ours, theirs): (u64, u64),
) {
    jobs.sessions.note_theirs(ours, theirs);
    let life = jobs.cluster.state().lives.get(&home).copied();
    if life.is_some_and(|life| theirs < life) {
        // The home's daemon has restarted since it assigned this ID.
        home_restarted(jobs, home);
    }
    while let Ok(Some(frame)) = connection.receive_within::<RunInput>(INPUT_LEN_MAX) {
        let request = SessionInput { session: theirs, input: frame.value };
        match jobs.cluster.call_with_blob(home, &request, &frame.blob, PIECE_TIME) {
            // Keep the client if the home is down, because it has yet to be told of that.
            Ok(()) | Err(CallError::Down) => {}
            Err(_) => break,
        }
    }
    jobs.sessions.remove_remote(ours);
    let _ = jobs.cluster.call(home, &SessionClosed { session: theirs }, ACTION_TIME);
}

/// Disconnects the clients of a home whose daemon has restarted. The terminals of its jobs survive
/// a restart, but their pipes do not.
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

/// Signals the process group of a session's command.
fn signal_command(jobs: &Jobs, session: &Session, signal: i32) {
    if !session.is_exec() {
        signal_group(jobs, session.job, signal);
    } else if let Some(process) = jobs.execs.process_of(session.id) {
        signal_group_of(jobs, process.job, process.pid, signal);
    }
}

/// Signals the process group of the job's first process.
pub(crate) fn signal_group(jobs: &Jobs, job: u32, signal: i32) {
    match jobs.cluster.job(job).filter(|r| r.main_pid() > 1) {
        Some(record) => {
            // A command that catches the signal must not run again for an earlier loss.
            if record.lost().is_some() {
                restart::note_signal(jobs, job, signal);
            }
            signal_group_of(jobs, job, record.main_pid(), signal);
        }
        None if cancels_restart(jobs, job, signal) => {
            restart::signal_without_command(jobs, job, signal);
        }
        None => {}
    }
}

/// Whether a client's signal would kill the command that is about to be restarted.
pub(super) fn cancels_restart(jobs: &Jobs, job: u32, signal: i32) -> bool {
    jobs.cluster.job(job).and_then(|it| it.spec).unwrap_or_default().is_ended_by(signal)
}

fn signal_group_of(jobs: &Jobs, job: u32, leader: u32, signal: i32) {
    let pid = i32::try_from(leader).map_or(0, |pid| -pid);
    ask_init(jobs, job, &InitRequest::Signal { pid, signal });
}

fn ask_init(jobs: &Jobs, job: u32, request: &InitRequest) {
    let Some(init) = jobs.inits.get(job) else { return };
    if let Err(error) = init.call(request, &[], jobs.node.time(QUERY_TIME)) {
        log::warn!("job {job}: cannot pass on {request:?}: {error:#}");
    }
}
