//! Ends the jobs of a test and deletes their logs, even if the test itself is killed.
//!
//! A child in its own session waits for the end of a pipe from the test, and then kills the jobs
//! that have the test's prefix. If that child is killed too, attached jobs are hung up, and the
//! detached one exits after [`Limits::lifetime`].

use super::session::{explain, odd_reply, Session, POLL_TIME};
use super::settings::Limits;
use crate::{client, job, sys};
use holon_api::request::{Reply, Request};
use holon_api::rows::JobRow;
use holon_filetree::discard::remove_own;
use std::io::{self, Read, Write};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

/// How long jobs are looked for after an interruption, which may have left a request in progress.
const LATE_START_TIME: Duration = Duration::from_secs(10);

pub(super) struct Cleaner(Child);

impl Cleaner {
    pub(super) fn start(session: &Session<'_>) -> io::Result<Self> {
        let mut command = session.clusterctl(&[]);
        session.add_process(&mut command);
        command.args(["--clean-up", &session.prefix]);
        sys::in_new_session(&mut command, false);
        sys::with_standard_streams_only(&mut command);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().map(Self)
    }

    /// Tells the child that the test is complete, and waits until the jobs have ended.
    pub(super) fn finish(mut self) -> Result<String, String> {
        let _ = self.0.stdin.take().map(|mut input| input.write_all(b"\n"));
        match self.0.wait_with_output() {
            Ok(output) if output.status.success() => Ok(String::new()),
            Ok(output) => Err(String::from_utf8_lossy(&output.stderr).trim().into()),
            Err(error) => Err(error.to_string()),
        }
    }
}

/// Any user can give a job such a name, but the test runs as root.
fn is_of_test(row: &JobRow, prefix: &str) -> bool {
    row.uid == 0 && row.name.as_ref().is_some_and(|name| name.starts_with(prefix))
}

/// The work of the child.
pub(super) fn run(socket: &Path, prefix: &str, limits: Limits) -> Result<(), String> {
    let is_complete = io::stdin().read_exact(&mut [0]).is_ok();
    let (began, late) = (Instant::now(), limits.scaled(LATE_START_TIME));
    let ask = |request| client::ask_at(socket, &request, Some(limits.step() / 3)).map_err(explain);
    loop {
        let result = ask(Request::JobList { all: false, brief: true }).and_then(|reply| {
            let Reply::Jobs(list) = reply else { return Err(odd_reply(&reply)) };
            let left = list.items.iter().filter(|it| is_of_test(it, prefix) && job::is_live(it));
            let left = Vec::from_iter(left.map(|it| it.job));
            for &job in left.iter().take_while(|_| began.elapsed() < limits.step()) {
                // The next list shows whether it has worked.
                let _ = ask(Request::JobKill { job, signal: libc::SIGKILL });
            }
            let why = || format!("the jobs {left:?} have not ended; see `clusterctl job list`");
            left.is_empty().then_some(()).ok_or_else(why)
        });
        let is_done = result.is_ok() && (is_complete || began.elapsed() >= late);
        if is_done || began.elapsed() >= limits.step() {
            let all = || ask(Request::JobList { all: true, brief: true });
            return result.and_then(|()| delete_logs(all()?, prefix));
        }
        std::thread::sleep(limits.scaled(POLL_TIME));
    }
}

/// A purge would keep these logs as a user's data. The test's detached jobs have their home here.
fn delete_logs(reply: Reply, prefix: &str) -> Result<(), String> {
    let Reply::Jobs(list) = reply else { return Err(odd_reply(&reply)) };
    let ours = list.items.iter().filter(|it| is_of_test(it, prefix));
    ours.filter_map(|it| it.output.as_ref())
        .try_for_each(|log| remove_own(log).map_err(|why| format!("cannot delete {log}: {why}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_jobs_of_this_test_are_killed() {
        let is_killed = |name: Option<&str>, uid| {
            is_of_test(&JobRow { name: name.map(Into::into), uid, ..JobRow::default() }, "test-1a-")
        };
        assert!(is_killed(Some("test-1a-3"), 0));
        assert!(!is_killed(Some("test-1a-3"), 1000));
        assert!(!is_killed(Some("test-1b-3"), 0) && !is_killed(None, 0));
    }
}
