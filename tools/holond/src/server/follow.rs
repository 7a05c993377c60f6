//! `clusterctl job logs` and `job wait`, which follow a job across restarts and moves of its home.

use super::events::is_closed;
use crate::cluster::record::checkpoints::Restored;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::Cluster;
use crate::job::logs::reader::{Chunk, Cursor, Gap};
use crate::job::requests::ReadLog;
use crate::rpc::{CallError, QUERY_TIME};
use holon_api::frame::Connection;
use holon_api::request::Reply;
use holon_api::{ApiError, Code};
use std::time::Duration;

/// The interval for checking whether the client has gone, or a home is back.
const LOOK_TIME: Duration = Duration::from_secs(1);

/// The last reply about such a job.
fn end_of(record: &JobRecord) -> Option<Reply> {
    let (status, note) = record.has_ended().then(|| record.outcome())?;
    Some(Reply::Exited { status, note, again: false })
}

/// The present record of the same job. Its number may have been reused.
fn current(cluster: &Cluster, job: &JobRecord, what: &str) -> Result<JobRecord, ApiError> {
    let found = cluster.job(job.job).filter(|now| now.started == job.started);
    let found = found.or_else(|| job.has_ended().then(|| job.clone()));
    found.ok_or_else(|| ApiError::new(Code::NotFound, what, "the record of the job has expired"))
}

fn client_gone(what: &str) -> ApiError {
    ApiError::new(Code::Cancelled, what, "the client has disconnected")
}

/// What to tell a client about the checkpoints of a job. `told` is the last cause that it has got.
fn checkpoint_news(record: &JobRecord, told: &mut Option<String>) -> Option<String> {
    let news = match record.checkpoint_failure() {
        Some(now) if told.as_ref() == Some(&now.why) => return None,
        Some(now) => format!("its checkpoints are failing: {}", told.insert(now.why.clone())),
        None if told.is_some() && record.failing.is_none() => {
            *told = None;
            "its checkpoints succeed again".into()
        }
        None => return None,
    };
    Some(format!("job {}: {news}", record.job))
}

/// Waits until a job has ended. With `warn`, the client learns when its checkpoints fail.
pub(super) fn wait(
    cluster: &Cluster,
    connection: &Connection,
    job: &JobRecord,
    warn: bool,
    what: &str,
) -> Result<Reply, ApiError> {
    let number = job.job;
    let (news, mut told) = (cluster.state().jobs.watch_if(move |it| it.job == number), None);
    while !is_closed(connection) {
        let record = current(cluster, job, what)?;
        if let Some(line) = checkpoint_news(&record, &mut told).filter(|_| warn) {
            connection.send(&Reply::Progress { line }).map_err(|_| client_gone(what))?;
        }
        if let Some(end) = end_of(&record) {
            return Ok(end);
        }
        let _ = news.recv_timeout(LOOK_TIME);
    }
    Err(client_gone(what))
}

/// Sends a job's log from `cursor` on, and returns the last reply.
pub(super) fn logs(
    cluster: &Cluster,
    connection: &Connection,
    job: &JobRecord,
    (mut cursor, follow): (Cursor, bool),
    what: &str,
) -> Result<Reply, ApiError> {
    if let Some(why) = job.not_started() {
        return Err(ApiError::new(Code::NotFound, what, why));
    }
    if !job.has_log {
        return Err(ApiError::new(Code::NotFound, what, "its output goes to its client")
            .fix("only jobs that were started with --detach have a log"));
    }
    let (news, mut home, mut moves) = (cluster.state().jobs.watch(), job.home, job.moves);
    let (mut restored, mut missed) = (job.checkpoints.restored, None);
    while !is_closed(connection) {
        // Read before the log, so that all output of an ended job is sent.
        let record = current(cluster, job, what)?;
        if awaits_restore(&record, follow) {
            let _ = news.recv_timeout(LOOK_TIME);
            continue;
        }
        if record.checkpoints.hold_output {
            // A restore undoes nothing that a reader has seen.
            restored = record.checkpoints.restored;
        } else if let Some(new) = record.checkpoints.restored.filter(|it| Some(*it) != restored) {
            (restored, cursor) = (Some(new), rewound(cursor, new, record.output_dropped));
            let line = format!(
                "job {} went back to checkpoint {}; its output continues from there",
                job.job, new.number
            );
            connection.send(&Reply::Progress { line }).map_err(|_| client_gone(what))?;
        } else if record.home != home && record.moves == moves {
            // A move takes the log along, but a restart on another node begins a new one.
            cursor = Cursor::START;
        }
        (home, moves) = (record.home, record.moves);
        let end = end_of(&record);
        let wait = follow && end.is_none();
        match read(cluster, &record, &ReadLog { job: job.job, cursor, wait }) {
            // The cursor does not apply to a log that was rolled back during the request.
            _ if current(cluster, job, what)?.checkpoints.restored != restored => {}
            Ok(chunk) => {
                cursor = chunk.next;
                missed = missed.or(send_chunk(connection, &record, &chunk, what)?);
                // Without this, a job that keeps writing would be followed for ever.
                if !wait && (chunk.is_last || chunk.data.as_bytes().is_empty()) {
                    let missed =
                        missed.map(|gap| gap.to_string()).or(record.ending().log_error.clone());
                    let last = end.filter(|_| follow).unwrap_or(Reply::Done { note: "".into() });
                    return missed.map_or(Ok(last), |why| Err(incomplete(what, why)));
                }
            }
            Err(CallError::Down) if follow && record.state() == JobState::Lost && end.is_some() => {
                return end.ok_or_else(|| client_gone(what));
            }
            Err(error) if is_passing(cluster, &record, &error, wait) => {
                let _ = news.recv_timeout(LOOK_TIME);
            }
            Err(error) => return Err(error.for_user(what, &cluster.node.config.name(home))),
        }
    }
    Err(client_gone(what))
}

fn incomplete(what: &str, why: impl std::fmt::Display) -> ApiError {
    ApiError::new(Code::Failure, what, why).fix("redirect its output to a file to keep all of it")
}

/// Sends a part of a log. Returns a gap for which the reader has to fail once it has got the rest.
fn send_chunk(
    connection: &Connection,
    record: &JobRecord,
    chunk: &Chunk,
    what: &str,
) -> Result<Option<Gap>, ApiError> {
    // Only held output is promised to be complete. Its notices must not be taken for data.
    let missed = chunk.gap.filter(|_| record.checkpoints.hold_output);
    if missed == Some(Gap::Trimmed) {
        return Err(incomplete(what, Gap::Trimmed));
    }
    if let Some(gap) = chunk.gap {
        let line = format!("job {}: {gap}", record.job);
        connection.send(&Reply::Progress { line }).map_err(|_| client_gone(what))?;
    }
    if missed.is_none() {
        let sent = connection.send_with(&Reply::Stdout, chunk.data.as_bytes(), &[]);
        sent.map_err(|_| client_gone(what))?;
    }
    Ok(missed)
}

/// Asks the job's home or, if that fails, the node that has a copy of its final log.
fn read(cluster: &Cluster, record: &JobRecord, request: &ReadLog) -> Result<Chunk, CallError> {
    cluster.call(record.home, request, QUERY_TIME).or_else(|error| {
        let copy = record.checkpoints.final_log.filter(|_| record.has_ended());
        copy.and_then(|it| cluster.call(it.holder?, request, QUERY_TIME).ok()).ok_or(error)
    })
}

/// Whether a reader has to wait, because the log is incomplete until a restore has succeeded.
fn awaits_restore(record: &JobRecord, follow: bool) -> bool {
    record.is_restored_run()
        && (record.state() == JobState::Starting || follow && record.state() == JobState::Fenced)
}

/// Where a reader continues in a log that was rolled back. It must not skip as many bytes as it has
/// seen since the checkpoint, because the new run may print something else.
fn rewound(cursor: Cursor, restored: Restored, was_trimmed: bool) -> Cursor {
    let offset = match cursor {
        Cursor::Tail(_) | Cursor::Held { .. } => return cursor,
        // The two offsets are not comparable if the log was trimmed in between.
        Cursor::At { .. } if was_trimmed => restored.log_len,
        Cursor::At { offset, .. } => offset.min(restored.log_len),
    };
    Cursor::At { offset, removed: 0, life: 0 }
}

/// Whether a failure to read the log is likely to pass, because the job is getting another home or
/// its daemon is restarting.
fn is_passing(
    cluster: &Cluster,
    record: &JobRecord,
    error: &CallError,
    is_following: bool,
) -> bool {
    let has_changed = cluster.job(record.job).is_some_and(|now| now.home != record.home);
    let is_moving = record.moving_to.is_some() && !record.state().is_over();
    match error {
        // A former home refuses, and may have heard of the takeover before this node.
        _ if is_following && record.checkpoints.hold_output => true,
        CallError::Refused(_) => has_changed || is_moving || record.state() == JobState::Starting,
        _ => is_following,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::logs::reader::tests::BusyLog;
    use parking_lot::Mutex;
    use std::os::unix::net::UnixStream;
    use std::sync::Arc;

    /// More than a log keeps without a reader.
    fn output() -> Vec<u8> {
        let filler = "x".repeat(994);
        (0..20_000).map(|line| format!("{line:05}{filler}\n")).collect::<String>().into_bytes()
    }

    /// Follows a job that has printed [`output`], and that ends once all of it has been read.
    /// Returns the client's standard output and the last reply.
    fn follow_slowly(daemon_restarts: bool) -> (Vec<u8>, Result<Reply, ApiError>) {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        let mut job = JobRecord { has_log: true, ..crate::cluster::record::tests::record(3, 0) };
        job.checkpoints.hold_output = true;
        cluster.state().jobs.merge(job.clone());
        let log = Mutex::new(BusyLog::new(&output()));
        let home = Arc::new((cluster.clone(), log, daemon_restarts));
        cluster.handlers.add(&home, |home, ReadLog { job, cursor, wait }, _| {
            let (cluster, log, restarts) = &**home;
            let chunk = log.lock().read(cursor, wait, *restarts);
            if chunk.is_last {
                let end = |it: &mut JobRecord| {
                    (it.forge().state, it.forge().status) = (JobState::Ended, Some(0))
                };
                cluster.state().jobs.change(job, end);
            }
            Ok(chunk)
        });
        let (server, client) = UnixStream::pair().expect("a pair");
        let reader = std::thread::spawn(move || {
            let (client, mut got) = (Connection::new(client), Vec::new());
            while let Some(frame) = client.receive::<Reply>().expect("valid") {
                assert!(matches!(frame.value, Reply::Stdout), "{:?}", frame.value);
                got.extend_from_slice(&frame.blob);
            }
            got
        });
        let last = logs(&cluster, &Connection::new(server), &job, (Cursor::START, true), "");
        (reader.join().expect("no panic"), last)
    }

    #[test]
    fn a_slow_follower_gets_all_held_output() {
        let (got, last) = follow_slowly(false);
        assert!(got == output(), "it has got {} bytes", got.len());
        assert!(matches!(last, Ok(Reply::Exited { status: 0, .. })), "{last:?}");
    }

    #[test]
    fn a_follower_that_misses_held_output_fails_without_a_notice_in_its_data() {
        let (got, last) = follow_slowly(true);
        assert!(!got.is_empty() && output().starts_with(&got), "it has got {} bytes", got.len());
        assert_eq!(last.err(), Some(incomplete("", Gap::Trimmed)));
    }
}
