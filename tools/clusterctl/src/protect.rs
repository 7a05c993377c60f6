//! Warns of what a new portable job lacks, and makes `run --checkpoint-every` wait until the job
//! can survive the loss of its home.

use crate::args::Args;
use crate::{client, job, output};
use holon_api::request::{CheckpointRequest, Request};
use holon_api::rows::{unavailable, JobRow};
use holon_api::ApiError;
use std::time::Duration;

/// A program that is just starting may briefly hold something that cannot be saved.
const ATTEMPTS_MAX: u32 = 4;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Stores the first checkpoint of a new job. A failure is only a warning, because the job runs, and
/// its home keeps trying.
pub(crate) fn wait(args: &Args, job: u32) {
    let request = Request::Checkpoint(CheckpointRequest::Store { job, reset_connections: false });
    let store = || client::ask_with_progress(args, &request).map(drop);
    if let Some(why) = problem(store, || job::row(args, job, "find").ok(), RETRY_PAUSE) {
        output::note(&format!("clusterctl: job {job} has started, but is unprotected: {why}"));
    }
}

/// Names the files that a new job was not given, as far as that is known by now.
pub(crate) fn warn_of_files(args: &Args, job: u32) {
    if let Some(text) = job::row(args, job, "find").ok().and_then(|it| unavailable(&it.unavailable))
    {
        output::note(&format!("clusterctl: job {job} has started, but {text}"));
    }
}

/// Why a job is unprotected. The answer of its replica's node is the more specific one.
fn reason(row: JobRow) -> Option<String> {
    let obstacle = row.restore_obstacle.map(|why| format!("it cannot be restored on {why}"));
    row.unprotected.map(|why| obstacle.unwrap_or(why))
}

fn problem(
    mut store: impl FnMut() -> Result<(), ApiError>,
    row: impl Fn() -> Option<JobRow>,
    pause: Duration,
) -> Option<String> {
    let mut why = None;
    for _ in 0..ATTEMPTS_MAX {
        match store() {
            // The record on this node may lag behind that of the home.
            Ok(()) => return reason(row().filter(|it| it.checkpoint.is_some())?),
            Err(error) => why = Some(error.why),
        }
        std::thread::sleep(pause);
        if let Some(row) = row().filter(|it| it.checkpoint.is_some() || it.state == "ended") {
            return reason(row);
        }
    }
    why
}

#[cfg(test)]
mod tests {
    use super::*;
    use holon_api::Code;

    #[test]
    fn a_new_job_is_saved_or_its_user_is_warned() {
        let outcome = |failures: u32, state: &str| {
            let mut calls = 0;
            let store = || {
                calls += 1;
                (calls > failures).then_some(()).ok_or(ApiError::new(Code::Refused, "", "socket"))
            };
            let row = || Some(JobRow { state: state.into(), ..JobRow::default() });
            (problem(store, row, Duration::ZERO), calls)
        };
        assert_eq!(outcome(1, "running"), (None, 2));
        assert_eq!(outcome(9, "running"), (Some("socket".into()), ATTEMPTS_MAX));
        assert_eq!(outcome(9, "ended"), (None, 1));
    }
}
