//! `clusterctl job fetch`.

use super::{jobs, Api};
use crate::attach::run;
use crate::cluster::record::carried::Carried;
use crate::cluster::record::{JobRecord, JobState};
use crate::host::caller::Caller;
use crate::init::portable::below;
use crate::job_files::carry::fetch::{
    original_around, FetchDirectory, GetFetchProgress, ReleaseResults,
};
use crate::rpc::{CallError, ACTION_TIME, QUERY_TIME};
use holon_api::arg::Arg;
use holon_api::frame::Connection;
use holon_api::request::{Reply, RunSpec};
use holon_api::{ApiError, Code};
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

const PROGRESS_TIME: Duration = Duration::from_secs(2);
const FETCH_TIME: Duration = Duration::from_secs(86_400);

/// Copies a job's directories to `to`, or discards its results if that is `None`.
pub(super) fn serve(
    api: &Api,
    connection: &Connection,
    caller: Caller,
    job: u32,
    to: Option<Arg>,
) -> Result<Reply, ApiError> {
    let verb = if to.is_some() { "fetch" } else { "discard" };
    let what = format!("cannot {verb} the results of job {job}");
    let record = jobs::owned(api, caller, job, &what)?;
    let note = match to {
        Some(to) => fetch(api, connection, caller, &record, OsString::from(to).into()),
        None => discard(api, &record),
    };
    note.map(|note| Reply::Done { note }).map_err(|error| ApiError { what, ..error })
}

pub(super) fn has_ended(record: &JobRecord) -> bool {
    matches!(record.state(), JobState::Ended | JobState::Lost)
}

fn nothing_kept(record: &JobRecord) -> ApiError {
    // A member of a group names the job to which it has left its results.
    let ceded = record.carried.iter().filter(|_| record.group.is_some());
    let problems = record.carried.iter().filter_map(|it| it.problem.as_ref());
    let why = match problems.chain(ceded.filter_map(|it| it.changes.as_ref())).next() {
        Some(note) => note,
        None => "its files are in their original directories",
    };
    ApiError::new(Code::NotFound, "", why).fix(format!("see `clusterctl job show {}`", record.job))
}

pub(super) fn discard(api: &Api, record: &JobRecord) -> Result<String, ApiError> {
    if !has_ended(record) {
        return Err(ApiError::new(Code::Refused, "", "it has not ended")
            .fix(format!("end it with `clusterctl job kill {}`", record.job)));
    }
    if !record.has_copies() {
        return Err(nothing_kept(record));
    }
    (0..record.carried.len())
        .try_for_each(|index| release(api, record, index, "the results were discarded".into()))?;
    let others = others_in_copy(api, record).map(|it| format!(", {it}")).unwrap_or_default();
    Ok(format!("discarded the results of job {}{others}", record.job))
}

/// Names the other jobs whose results are in the copy of this one.
pub(super) fn others_in_copy(api: &Api, record: &JobRecord) -> Option<String> {
    let members = api.cluster.state().jobs.members(&record.group.as_ref()?.id);
    let others = members.iter().filter(|it| it.job != record.job).map(|it| it.job.to_string());
    let others = Vec::from_iter(others);
    let jobs = if others.len() == 1 { "job" } else { "jobs" };
    (!others.is_empty()).then(|| format!("with those of {jobs} {}", others.join(", ")))
}

fn release(api: &Api, record: &JobRecord, index: usize, note: String) -> Result<(), ApiError> {
    let Some(holder) = record.carried[index].copy_on else { return Ok(()) };
    // A node that is down removes its copy when it sees the record.
    let by = if api.cluster.is_up(holder) { holder } else { api.node.own() };
    let released =
        api.cluster.call(by, &ReleaseResults { record: record.clone(), index, note }, ACTION_TIME);
    released.map_err(|error| error.for_user("", &api.node.config.name(by)))
}

/// The node that has the job's version of a directory, apart from the files of other programs.
fn holder(record: &JobRecord, carried: &Carried) -> Option<u32> {
    carried
        .copy_on
        .or(carried.node.filter(|_| record.has_all_of(carried) && carried.problem.is_none()))
}

fn fetch(
    api: &Api,
    connection: &Connection,
    caller: Caller,
    record: &JobRecord,
    top: PathBuf,
) -> Result<String, ApiError> {
    if !top.is_absolute() {
        return Err(ApiError::new(Code::Usage, "", "the directory must be an absolute path"));
    }
    // The daemon writes for the caller, so the same confinements count as for a new job.
    let user = run::account_of(&api.jobs, connection, caller, &mut RunSpec::default())
        .map_err(|error| error.with_code(Code::Permission))?;
    // The new files would be a conflict at the write-back.
    let original = original_around(record, api.node.own(), &top, &user);
    if let Some(original) = original.filter(|_| !has_ended(record)) {
        let why = format!("{} is in {}, which the job carries", top.display(), original.display());
        let fix = format!("name a directory outside it: `clusterctl job fetch {} DIR`", record.job);
        return Err(ApiError::new(Code::Refused, "", why).fix(fix));
    }
    let mut fetched = Vec::new();
    for (index, carried) in record.carried.iter().enumerate() {
        let Some(node) = holder(record, carried) else { continue };
        let path =
            if record.carried.len() == 1 { top.clone() } else { below(&top, carried.path()) };
        let (job, to, user) = (record.job, path.as_os_str().into(), user.clone());
        copy(api, connection, node, &FetchDirectory { job, index, to, user })
            .map_err(|error| error.for_user("", &api.node.config.name(node)))?;
        fetched.push((index, path));
    }
    if fetched.is_empty() {
        return Err(nothing_kept(record));
    }
    let mut lines = Vec::new();
    if record.carried.len() > 1 {
        let top = top.display();
        lines.push(format!(
            "the job has several directories, so each has its full path below {top}"
        ));
    }
    for (index, path) in fetched {
        let (from, to) = (record.carried[index].path().display(), path.display());
        if has_ended(record) {
            let note = format!("the results were fetched to {to} on {}", api.node.name());
            release(api, record, index, note)?;
        }
        lines.push(format!("fetched {from} of job {} to {to}", record.job));
    }
    if !has_ended(record) {
        lines.push("the job is still running, so files that it writes may be incomplete".into());
    }
    Ok(lines.join("\n"))
}

fn copy(
    api: &Api,
    connection: &Connection,
    node: u32,
    request: &FetchDirectory,
) -> Result<(), CallError> {
    let replies = api.cluster.start_calls(&[node], request, FETCH_TIME);
    loop {
        if let Ok((_, reply)) = replies.recv_timeout(PROGRESS_TIME) {
            return reply;
        }
        match api.cluster.call(node, &GetFetchProgress(request.to.clone()), QUERY_TIME) {
            Ok(Some(len)) => {
                let line = format!("fetching to {}: {} MiB", request.to.to_lossy(), len >> 20);
                // The copy continues if the client has gone.
                let _ = connection.send(&Reply::Progress { line });
            }
            Err(CallError::TimedOut) => {}
            // The reply is on its way, unless that daemon has restarted and lost the request.
            Ok(None) | Err(_) => {
                let late = replies.recv_timeout(api.node.time(ACTION_TIME));
                return late.map_err(|_| CallError::TimedOut)?.1;
            }
        }
    }
}
