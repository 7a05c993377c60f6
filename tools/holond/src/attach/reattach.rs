//! Reattaches a client to its job, after a daemon restart or after the job was restarted on another
//! node.
//!
//! A client with a terminal gets that terminal back. Any other client only waits for the exit
//! status: its command has inherited the client's streams, or writes to a log on its new home.

use super::requests::{Reattach, SignalMain};
use super::{input, run};
use crate::cluster::record::life::Event;
use crate::cluster::record::{log_path, JobRecord, JobState};
use crate::host::caller::Caller;
use crate::host::tasks;
use crate::job::lifecycle::other_user;
use crate::job::lifecycle::start::Started;
use crate::job::requests::MarkKilled;
use crate::job::stdio::session::{self, Client, Purpose};
use crate::job::stdio::{self, fd_store};
use crate::job::Jobs;
use crate::rpc::{CallError, ACTION_TIME, QUERY_TIME};
use crossbeam_channel::{bounded, select, Receiver};
use holon_api::frame::Connection;
use holon_api::request::{Attach, Reply, Restart, RunInput, WindowSize};
use holon_api::{ApiError, Code, ProcessId, EXIT_NODE_LOST};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// How long a client may take to reconnect before its terminal is hung up, at timescale 1.
const AWAY_TIME: Duration = Duration::from_secs(60);
/// How long a client waits for a lost job to be restarted, at timescale 1.
const LOST_TIME: Duration = Duration::from_secs(120);
/// The interval for checking whether the job's home is up.
const LOOK_TIME: Duration = Duration::from_secs(1);

/// Takes over the terminals that an earlier daemon left.
pub(crate) fn adopt(jobs: &Arc<Jobs>) {
    for (job, terminal) in fd_store::take() {
        jobs.sessions.leave(job, terminal);
        let (own, record) = (jobs.node.own(), jobs.cluster.job(job));
        if let Some(record) = record.filter(|record| record.has_terminal) {
            // Otherwise the job's home is moving, and the end of the move takes care of it.
            if record.home == own {
                // This opens the log, on which its owner may hold a lease.
                let jobs = jobs.clone();
                tasks::spawn(move || detach(&jobs, job));
            }
            continue;
        }
        let jobs = jobs.clone();
        tasks::spawn(move || {
            std::thread::sleep(jobs.node.time(AWAY_TIME));
            if jobs.sessions.take_left(job).is_some() {
                log::info!("job {job}: its client did not reconnect; hanging up its terminal");
                fd_store::forget(job);
                input::hang_up(&jobs, job);
            }
        });
    }
}

/// Gives a peer's clients time to reconnect to their jobs here, and then hangs up on the rest.
/// Called when the peer is down, or when its daemon has restarted with the new `life`.
pub(crate) fn clients_away(jobs: &Arc<Jobs>, slot: u32, life: Option<u64>) {
    let away = jobs.sessions.of_peer(slot, life);
    if away.is_empty() {
        return;
    }
    let jobs = jobs.clone();
    tasks::spawn(move || {
        std::thread::sleep(jobs.node.time(AWAY_TIME));
        // Clients that have reconnected have new sessions, which this does not affect.
        away.into_iter().for_each(|session| input::client_gone(&jobs, session));
    });
}

/// Serves a client that has reconnected, until its job ends.
pub(crate) fn serve(
    jobs: &Arc<Jobs>,
    connection: &Arc<Connection>,
    caller: Caller,
    attach: Attach,
    mut fds: Vec<OwnedFd>,
) -> Result<(), ApiError> {
    let job = attach.job;
    let what = format!("cannot reattach to job {job}");
    let Some(record) = jobs.cluster.job(job) else {
        return Err(ApiError::new(Code::NotFound, what, "there is no longer a record of the job"));
    };
    if !caller.is_root() && !record.account.is_of(caller.uid) {
        let why = format!("the job belongs to {}", record.account.name);
        return Err(ApiError::new(Code::Permission, what, why));
    }
    // Input to a job's terminal runs with the job's privileges.
    let credentials = run::credentials_of(jobs, connection, caller, &what)?;
    if !record.account.denied.covers(credentials.denied) {
        let why = "the job has privileges that the caller has dropped";
        return Err(ApiError::new(Code::Permission, what, why));
    }
    if let Some(size) = attach.terminal.filter(|_| !attach.lost) {
        // A move may begin before this node has heard of it, which makes the first attempt fail.
        for _ in 0..=u32::from(record.is_portable()) {
            let Some(record) = after_move(jobs, connection, job) else { break };
            if had_terminal(jobs, connection, &record, size) {
                return Ok(());
            }
        }
    }
    if attach.detached {
        let why = "its terminal is not available";
        return Err(ApiError::new(Code::NotFound, format!("cannot attach to job {job}"), why)
            .fix(format!("see `clusterctl job show {job}`")));
    }
    let is_ours = record.home == jobs.node.own() && !record.state().is_over();
    let keeps = is_ours && record.restart == Restart::Exec && !attach.lost;
    let uid = record.account.uid;
    let keeps = keeps && jobs.restartables.admits(uid);
    if caller.uid != uid {
        other_user::withhold_terminal(&mut fds);
    }
    let streams = Some(fds).filter(|fds| keeps && fds.len() >= 3);
    let kept = streams.map_or_else(Weak::new, |streams| jobs.restartables.keep(job, uid, streams));
    let process = ProcessId { job, pid: record.main_pid() };
    let _ = connection.send(&Reply::Started { job, process, streamed: false });
    // The job may already have been restarted.
    let lost = attach.lost.then(|| record.restarts().saturating_sub(1));
    follow(jobs, connection, job, lost, &kept);
    Ok(())
}

/// The record of a job when its home is not moving. `None` if that takes too long.
fn after_move(jobs: &Jobs, connection: &Connection, job: u32) -> Option<JobRecord> {
    let news = jobs.cluster.state().jobs.watch();
    let end = Instant::now() + jobs.node.time(LOST_TIME);
    let mut is_announced = false;
    loop {
        let record = jobs.cluster.job(job)?;
        if record.moving_to.is_none() || record.state().is_over() {
            return Some(record);
        }
        if news.recv_timeout(LOOK_TIME).is_err() && !std::mem::replace(&mut is_announced, true) {
            connection
                .send(&Reply::Progress { line: "waiting for its home to move".into() })
                .ok()?;
        }
        if Instant::now() > end {
            return None;
        }
    }
}

/// Connects the client to its job's terminal until either ends. Returns `false` if there is no
/// terminal, and the client should only wait for the exit status.
fn had_terminal(
    jobs: &Arc<Jobs>,
    connection: &Arc<Connection>,
    record: &JobRecord,
    size: WindowSize,
) -> bool {
    let (job, home) = (record.job, record.home);
    let told = |process| {
        let _ = connection.send(&Reply::Started { job, process, streamed: true });
    };
    if home == jobs.node.own() {
        let Ok(started) = resume(jobs, job, Client::Local(connection.clone()), Some(size)) else {
            return false;
        };
        told(started.process);
        input::pass_here(jobs, connection, started.session);
        return true;
    }
    let ours = jobs.sessions.add_remote(home, connection.clone());
    jobs.sessions.note_job(ours, job);
    match jobs.cluster.call(home, &Reattach { job, session: ours, size }, QUERY_TIME) {
        Ok(Started { process, session: theirs, .. }) => {
            told(process);
            input::pass_on(jobs, connection, home, (ours, theirs));
            true
        }
        Err(error) => {
            jobs.sessions.remove_remote(ours);
            cut_if_unanswered(connection, &jobs.node.config.name(home), &error)
        }
    }
}

/// Tells the client to retry if the home's daemon did not reply, and returns whether it did so.
/// That daemon may be restarting too and still hold the terminal, so a client that only waited for
/// the exit status would miss the job's output.
fn cut_if_unanswered(connection: &Connection, home: &str, error: &CallError) -> bool {
    if !matches!(error, CallError::TimedOut | CallError::Busy(_)) {
        return false;
    }
    let _ = connection.send(&Reply::Cut { why: format!("{home}: {error}") });
    true
}

/// Lets the output of a detached job's terminal go only to its log.
pub(crate) fn detach(jobs: &Arc<Jobs>, job: u32) {
    if let Err(error) = resume(jobs, job, Client::Nobody, None) {
        log::warn!("{error}");
    }
}

/// Starts a new session on the terminal of a local job, in place of the previous one.
pub(crate) fn resume(
    jobs: &Arc<Jobs>,
    job: u32,
    client: Client,
    size: Option<WindowSize>,
) -> Result<Started, ApiError> {
    let what = format!("cannot reattach to job {job}");
    let error = |why: String| ApiError::new(Code::NotFound, what.clone(), why);
    let record =
        || jobs.cluster.job(job).ok_or_else(|| error("there is no record of the job".into()));
    let purpose = match record()? {
        JobRecord { moving_to: Some(_), .. } if !matches!(client, Client::Nobody) => {
            return Err(error("its home is moving".into()));
        }
        JobRecord { has_terminal: true, account, .. } => {
            Purpose::Detached(stdio::log(job, &account, true).map_err(|e| error(format!("{e:#}")))?)
        }
        _ => Purpose::Foreground,
    };
    let ours = jobs.sessions.take_terminal(jobs, job);
    let ours = ours.ok_or_else(|| error("the job has no terminal".into()))?;
    let begun = ours.and_then(|ours| session::begin(jobs, job, client, ours, purpose));
    let session = begun.inspect_err(|_| fd_store::forget(job)).map_err(|e| error(e.to_string()))?;
    if let Some(size) = size {
        session.resize(size);
    }
    // An exit from now on finds the new session.
    let record = record()?;
    if let Some(status) =
        end_of(&record).or(record.status().filter(|_| record.state() == JobState::Finishing))
    {
        // The job ended while no client was attached, but its last output can still be read.
        let (jobs, session) = (jobs.clone(), session.clone());
        tasks::spawn(move || session.finish(&jobs, status, None));
    }
    Ok(Started::new(ProcessId { job, pid: record.main_pid() }, session.id))
}

/// The exit status of a job's command, if it has ended and will not be restarted.
fn end_of(record: &JobRecord) -> Option<i32> {
    match record.state() {
        _ if record.is_unconfirmed() || record.is_delivering() => None,
        JobState::Starting | JobState::Running | JobState::Fenced => None,
        JobState::Finishing | JobState::Ended => Some(record.status().unwrap_or(EXIT_NODE_LOST)),
        JobState::Lost => Some(EXIT_NODE_LOST),
    }
}

/// The state of a job, as a client that waits for its exit sees it.
#[derive(Debug, PartialEq, Eq)]
enum Standing {
    /// It has ended with this status, and perhaps a note for the user.
    Over(i32, Option<String>),
    /// It runs on the home with this slot.
    Runs(u32),
    /// It is not running, and may yet be restarted.
    Lost,
}

fn standing(record: Option<&JobRecord>, is_up: impl Fn(u32) -> bool) -> Standing {
    let Some(record) = record else {
        return Standing::Over(
            EXIT_NODE_LOST,
            Some("there is no longer a record of the job".into()),
        );
    };
    let is_there = is_up(record.home);
    match end_of(record) {
        Some(status) if record.state() == JobState::Lost => {
            Standing::Over(status, Some("its home failed".into()))
        }
        Some(status) => Standing::Over(status, None),
        None if matches!(record.state(), JobState::Running | JobState::Finishing) && is_there => {
            Standing::Runs(record.home)
        }
        None if record.restart == Restart::Never && !is_there => {
            Standing::Over(EXIT_NODE_LOST, Some("its home failed".into()))
        }
        None => Standing::Lost,
    }
}

/// The node on which the job was restarted after the run numbered `lost`, even if it has ended
/// since. `None` if there was no restart, for example because its home was only unreachable.
fn run_again_at(record: &JobRecord, now: &Standing, lost: u32) -> Option<u32> {
    let is_run = match now {
        Standing::Runs(_) => true,
        Standing::Over(..) => record.state() != JobState::Lost,
        Standing::Lost => false,
    };
    (is_run && record.restarts() > lost).then_some(record.home)
}

/// Waits until a job ends, across restarts, and reports its status to the client. `kept` refers to
/// the client's streams for as long as a restart would reuse them.
fn follow(
    jobs: &Arc<Jobs>,
    connection: &Arc<Connection>,
    job: u32,
    mut lost: Option<u32>,
    kept: &Weak<Vec<OwnedFd>>,
) {
    let news = jobs.cluster.state().jobs.watch();
    let said = frames(connection);
    let mut end = Instant::now() + jobs.node.time(LOST_TIME);
    loop {
        let record = jobs.cluster.job(job);
        let now = standing(record.as_ref(), |slot| jobs.cluster.is_up(slot));
        let again = record.as_ref().zip(lost).and_then(|(r, lost)| run_again_at(r, &now, lost));
        if let Some(home) = again {
            lost = None;
            let mut line = format!("restarted on {}", jobs.node.config.name(home));
            if kept.strong_count() == 0 {
                line += &format!("; its output is in {} there", log_path(job).display());
            }
            let _ = connection.send(&Reply::Progress { line });
        }
        let home = match now {
            Standing::Over(status, note) => {
                let (status, note) = match record {
                    Some(record) if end_of(&record).is_some() => record.outcome(),
                    _ => (status, note.map(|why| with_kept_copy(jobs, why, Some(job)))),
                };
                let _ = connection.send(&Reply::Exited { status, note, again: false });
                return;
            }
            Standing::Runs(home) => {
                end = Instant::now() + jobs.node.time(LOST_TIME);
                Some(home)
            }
            Standing::Lost if Instant::now() > end => {
                let why = "it was not restarted in time; see `clusterctl job list`";
                let _ = connection.send(&gave_up(why));
                return;
            }
            Standing::Lost => {
                lost = lost.or(record.map(|record| record.restarts()));
                None
            }
        };
        select! {
            recv(news) -> _ => {}
            recv(said) -> input => match input {
                Ok(RunInput::Signal { signal }) if home.is_some() => {
                    signal_main(jobs, home, job, signal);
                }
                Ok(RunInput::Signal { signal }) if input::cancels_restart(jobs, job, signal) => {
                    if let Err(error) = give_up(jobs, job) {
                        let _ = connection.send(&gave_up(error));
                        return;
                    }
                }
                Ok(_) => {}
                Err(_) => {
                    // The client has gone, so send the signals of a terminal hangup.
                    signal_main(jobs, home, job, libc::SIGHUP);
                    signal_main(jobs, home, job, libc::SIGCONT);
                    return;
                }
            },
            default(LOOK_TIME) => {}
        }
    }
}

/// The last reply to a client that no longer waits for a restart.
fn gave_up(why: impl std::fmt::Display) -> Reply {
    Reply::Exited { status: EXIT_NODE_LOST, note: Some(why.to_string()), again: false }
}

/// Adds what becomes of a job's copies to the news that its home has failed.
fn with_kept_copy(jobs: &Jobs, why: String, job: Option<u32>) -> String {
    let record = job.and_then(|job| jobs.cluster.job(job)).filter(|it| !it.runs_again());
    let lost = record.map(|mut it| {
        it.note(Event::GivenUp);
        it
    });
    match lost.and_then(|it| it.results_note()) {
        Some(note) => format!("{why}; {note}"),
        None => why,
    }
}

fn signal_main(jobs: &Arc<Jobs>, home: Option<u32>, job: u32, signal: i32) {
    let Some(home) = home else { return };
    if let Err(error) = jobs.cluster.call(home, &SignalMain { job, signal }, ACTION_TIME) {
        log::warn!("cannot signal job {job}: {error}");
    }
}

/// Cancels the restart of a job at the user's request, unless it has already begun.
fn give_up(jobs: &Arc<Jobs>, job: u32) -> Result<(), CallError> {
    let home = jobs.cluster.job(job).map_or(jobs.node.own(), |record| record.home);
    let by = if jobs.cluster.is_up(home) { home } else { jobs.node.own() };
    jobs.cluster.call(by, &MarkKilled { job }, ACTION_TIME)
}

/// Passes the client's messages to a channel until it disconnects.
fn frames(connection: &Arc<Connection>) -> Receiver<RunInput> {
    let (sender, said) = bounded(1);
    let connection = connection.clone();
    tasks::spawn(move || {
        while let Ok(Some(frame)) = connection.receive_within::<RunInput>(input::INPUT_LEN_MAX) {
            if sender.send(frame.value).is_err() {
                return;
            }
        }
    });
    said
}

/// Notifies the local clients of a failed home's jobs, and waits for that node's clients to return.
pub(crate) fn on_peer_down(jobs: &Arc<Jobs>, slot: u32) {
    let why = format!("{}, the job's home, failed", jobs.node.config.name(slot));
    jobs.sessions.lose_home_with(slot, None, |job| {
        let note = Some(with_kept_copy(jobs, why.clone(), job));
        Reply::Exited { status: EXIT_NODE_LOST, note, again: true }
    });
    clients_away(jobs, slot, None);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;
    use std::os::unix::net::UnixStream;

    #[test]
    fn a_lost_run_is_no_end_if_there_is_to_be_another() {
        let at = |restart, state, status| {
            JobRecord { restart, ..record(3, 1) }
                .in_state(state)
                .forged(|life| life.status = status)
        };
        let of = |record: &JobRecord, is_up| standing(Some(record), |_| is_up);
        let runs = at(Restart::Exec, JobState::Running, None);
        assert_eq!(of(&runs, true), Standing::Runs(1));
        assert_eq!(of(&runs, false), Standing::Lost);
        assert_eq!(of(&at(Restart::Exec, JobState::Fenced, Some(245)), true), Standing::Lost);
        assert_eq!(of(&at(Restart::Exec, JobState::Starting, None), true), Standing::Lost);
        let over = |record: &JobRecord| match of(record, false) {
            Standing::Over(status, _) => status,
            other => panic!("{other:?}"),
        };
        assert_eq!(over(&at(Restart::Exec, JobState::Finishing, Some(7))), 7);
        assert_eq!(over(&at(Restart::Never, JobState::Running, None)), EXIT_NODE_LOST);
        assert_eq!(over(&at(Restart::Never, JobState::Lost, Some(245))), EXIT_NODE_LOST);
    }

    #[test]
    fn only_a_later_run_is_told_as_one() {
        let at = |restarts, state| record(3, 1).in_run(restarts).in_state(state);
        let again = |record: &JobRecord, lost| {
            run_again_at(record, &standing(Some(record), |_| true), lost)
        };
        assert_eq!(again(&at(1, JobState::Running), 0), Some(1));
        assert_eq!(again(&at(0, JobState::Running), 0), None, "its home was out of sight");
        assert_eq!(again(&at(1, JobState::Finishing), 0), Some(1), "a short one");
        assert_eq!(again(&at(1, JobState::Lost), 0), None);
    }

    fn connected() -> (Arc<Connection>, Connection) {
        let (ours, theirs) = UnixStream::pair().expect("a socket pair");
        (Arc::new(Connection::new(ours)), Connection::new(theirs))
    }

    fn said(client: &Connection) -> Reply {
        client.receive().expect("good").expect("a word").value
    }

    #[test]
    fn a_client_asks_again_for_a_terminal_whose_daemon_is_silent() {
        let (connection, client) = connected();
        assert!(!cut_if_unanswered(&connection, "node2", &CallError::Down));
        assert!(cut_if_unanswered(&connection, "node2", &CallError::TimedOut));
        assert!(matches!(said(&client), Reply::Cut { why } if why.starts_with("node2: ")));
    }

    #[test]
    fn a_client_ends_as_the_next_run_does() {
        let jobs = crate::daemon::tests::daemon().jobs.clone();
        let state = |restarts, state| {
            JobRecord { restart: Restart::Exec, ..record(3, 0) }
                .in_state(state)
                .in_run(restarts)
                .forged(|life| life.status = Some(7))
        };
        jobs.cluster.state().jobs.merge(state(0, JobState::Fenced));
        let (connection, client) = connected();
        let follower = jobs.clone();
        let follower = std::thread::spawn(move || {
            follow(&follower, &connection, 3, Some(0), &Weak::new());
        });
        jobs.cluster.state().jobs.merge(state(1, JobState::Running));
        let Reply::Progress { line } = said(&client) else { panic!("not told") };
        assert_eq!(line, "restarted on node1; its output is in /var/log/holon/job-3.out there");
        jobs.cluster.state().jobs.change(3, |r| r.forge().state = JobState::Finishing);
        assert!(matches!(said(&client), Reply::Exited { status: 7, again: false, .. }));
        follower.join().expect("no panic");
    }

    #[test]
    fn who_does_not_wait_for_a_next_run_has_none() {
        let jobs = crate::daemon::tests::daemon().jobs.clone();
        let restart = Restart::Exec;
        jobs.cluster
            .state()
            .jobs
            .merge(JobRecord { restart, ..record(3, 0) }.in_state(JobState::Fenced));
        let (connection, client) = connected();
        client.send(&RunInput::Signal { signal: libc::SIGINT }).expect("sent");
        follow(&jobs, &connection, 3, Some(0), &Weak::new());
        assert!(matches!(said(&client), Reply::Exited { again: false, .. }));
        assert_eq!(jobs.cluster.job(3).map(|record| record.state()), Some(JobState::Ended));
    }
}
