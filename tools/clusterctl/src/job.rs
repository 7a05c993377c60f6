//! The subcommands of `clusterctl job`.

use crate::args::{Args, Format, JobCommand, JobFilter};
use crate::commands::{done, odd, processes};
use crate::run::exit_status;
use crate::terminal::room;
use crate::{attach, client, lists, output, text};
use holon_api::frame::Connection;
use holon_api::id::{JobRef, ProcessRef};
use holon_api::request::{Reply, Request};
use holon_api::rows::{JobMoved, JobRow, List};
use holon_api::{ApiError, Code, ProcessId};
use std::path::{self, Path};
use std::time::{Duration, Instant};

/// How long `job wait` tries to reach a daemon that is restarting, and the pause in between.
const RESTART_TIME: Duration = Duration::from_secs(60);
const RESTART_PAUSE: Duration = Duration::from_millis(200);

/// Executes the command; its exit status.
pub(crate) fn run(args: &Args, command: &JobCommand) -> Result<u8, ApiError> {
    match command {
        JobCommand::List { all, filter } => {
            let mut list = list(args, *all || filter.state.is_some(), false)?;
            list.items.retain(|row| matches(filter, row));
            output::list(args, &list, lists::jobs)?;
        }
        JobCommand::Show { job } => show(args, number(args, job)?)?,
        JobCommand::Logs { job, follow, tail } => {
            return logs(args, number(args, job)?, *tail, *follow).map(|_| 0)
        }
        JobCommand::Wait { jobs, timeout } => return wait(args, jobs, *timeout),
        JobCommand::Attach { job } => {
            let row = row(args, number(args, job)?, "attach to")?;
            return match row.terminal && row.status.is_none() {
                true => attach::run(args, row.job),
                false => logs(args, row.job, Some(0), true),
            };
        }
        JobCommand::Exec(exec) => return crate::run::exec(args, exec),
        JobCommand::Fetch { job, dir, discard } => {
            fetch(args, number(args, job)?, dir.as_deref(), *discard)?;
        }
        JobCommand::Move { job, to, dry_run, reset_connections } => {
            let request = Request::JobMove {
                job: number(args, job)?,
                to: to.clone(),
                dry_run: *dry_run,
                reset_connections: *reset_connections,
            };
            match client::ask_with_progress(args, &request)? {
                Reply::JobMoved(it) => output::outcome(args, &it, moved)?,
                reply => done(args, reply)?,
            }
        }
        JobCommand::Trace(trace) => return crate::trace::job(args, trace),
        JobCommand::Kill { job, signal } => {
            let request = Request::JobKill { job: number(args, job)?, signal: *signal };
            done(args, client::ask(args, &request)?)?;
        }
    }
    Ok(0)
}

fn fetch(args: &Args, job: u32, dir: Option<&Path>, discard: bool) -> Result<(), ApiError> {
    let absolute = || path::absolute(dir.unwrap_or(Path::new(&format!("job-{job}"))));
    let to = (!discard).then(absolute).transpose().map_err(|error| {
        ApiError::new(Code::Usage, "cannot find the working directory", error)
            .fix("change to another directory, or give an absolute path")
    })?;
    let request = Request::JobFetch { job, to: to.map(|it| it.as_os_str().into()) };
    done(args, client::ask_with_progress(args, &request)?)
}

pub(crate) fn list(args: &Args, all: bool, brief: bool) -> Result<List<JobRow>, ApiError> {
    match client::ask(args, &Request::JobList { all, brief })? {
        Reply::Jobs(list) => Ok(list),
        other => Err(odd(&other)),
    }
}

fn matches(filter: &JobFilter, row: &JobRow) -> bool {
    let JobFilter { user, home, name, state } = filter;
    user.as_ref().is_none_or(|user| *user == row.user)
        && home.as_ref().is_none_or(|home| home.eq_ignore_ascii_case(&row.home))
        && (name.is_none() || *name == row.name)
        && state.as_ref().is_none_or(|state| *state == row.state)
}

/// The number of the job that a user means.
pub(crate) fn number(args: &Args, job: &JobRef) -> Result<u32, ApiError> {
    match job {
        JobRef::Number(number) => Ok(*number),
        JobRef::Name(name) => named(&list(args, true, true)?.items, name, client::uid()),
    }
}

/// The process that a user means.
pub(crate) fn process(args: &Args, process: &ProcessRef) -> Result<ProcessId, ApiError> {
    Ok(ProcessId { job: number(args, &process.job)?, pid: process.pid })
}

/// The UID of a job, if that exists. The UIDs of a remote cluster mean nothing here.
pub(crate) fn owner(args: &Args, job: u32) -> Result<Option<u32>, ApiError> {
    if args.via.is_some() {
        return Ok(None);
    }
    Ok(list(args, true, true)?.items.iter().find(|row| row.job == job).map(|row| row.uid))
}

pub(crate) fn is_service(args: &Args, job: u32) -> bool {
    let is_it = |row: &JobRow| row.job == job && row.service.is_some();
    list(args, false, true).is_ok_and(|list| list.items.iter().any(is_it))
}

pub(crate) fn is_live(row: &JobRow) -> bool {
    !["ended", "lost"].contains(&&*row.state)
}

/// Finds the caller's latest job with this name or, if it has none, that of the only user who has.
pub(crate) fn named(all: &[JobRow], name: &str, caller: u32) -> Result<u32, ApiError> {
    let what = format!("cannot find job {name}");
    let mut found: Vec<&JobRow> =
        all.iter().filter(|row| row.name.as_deref() == Some(name)).collect();
    // Root starts services as other users. Those can name them too, unless they have their own.
    let owner = |row: &JobRow| row.service.as_ref().and_then(|it| it.started_by).unwrap_or(row.uid);
    if found.iter().any(|row| owner(row) == caller) {
        found.retain(|row| owner(row) == caller);
    } else if found.iter().any(|row| row.uid == caller) {
        found.retain(|row| row.uid == caller);
    } else if caller == 0 && found.iter().any(|row| row.service.is_some() && is_live(row)) {
        found.retain(|row| is_live(row));
    }
    match found.iter().max_by_key(|row| (is_live(row), &row.started)) {
        None => Err(ApiError::new(Code::NotFound, what, "no job has this name")
            .fix("see `clusterctl job list --all`")),
        Some(latest) if found.iter().any(|row| owner(row) != owner(latest)) => {
            Err(ApiError::new(Code::Usage, what, "several users have a job with this name")
                .fix(format!("use its number; see `clusterctl job list --all --name {name}`")))
        }
        // Nodes that cannot reach each other can both accept a name.
        Some(_) if found.iter().filter(|row| is_live(row)).count() > 1 => {
            Err(ApiError::new(Code::Usage, what, "several running jobs have this name")
                .fix(format!("use its number; see `clusterctl job list --name {name}`")))
        }
        Some(latest) => Ok(latest.job),
    }
}

pub(crate) fn row(args: &Args, job: u32, verb: &str) -> Result<JobRow, ApiError> {
    list(args, true, false)?.items.into_iter().find(|row| row.job == job).ok_or_else(|| {
        ApiError::new(Code::NotFound, format!("cannot {verb} job {job}"), "no such job")
            .fix("see `clusterctl job list --all`")
    })
}

pub(crate) fn show(args: &Args, job: u32) -> Result<(), ApiError> {
    let row = row(args, job, "show")?;
    if args.output == Format::Json {
        return output::json(&row);
    }
    let mut rows = processes(args)?.items;
    rows.retain(|process| process.job == job);
    output::print(&lists::job(&row, &rows, room()))
}

/// Prints a job's log. If it is followed, this returns the job's exit status.
fn logs(args: &Args, job: u32, tail: Option<u64>, follow: bool) -> Result<u8, ApiError> {
    let connection = client::connect(args)?;
    client::send(&connection, &Request::JobLogs { job, tail, follow }, &[])?;
    loop {
        match client::receive(&connection)? {
            (Reply::Stdout, bytes) => output::write(bytes)?,
            (Reply::Progress { line }, _) => output::note(&format!("clusterctl: {line}")),
            (Reply::Done { .. }, _) => return output::flush().map(|()| 0),
            (Reply::Exited { status, note, .. }, _) => {
                return output::flush().map(|()| ended(job, status, note))
            }
            (other, _) => return Err(odd(&other)),
        }
    }
}

/// Prints why Holon has ended a job, if it has, and returns the exit status.
pub(crate) fn ended(job: u32, status: i32, note: Option<String>) -> u8 {
    if let Some(note) = note {
        output::note(&format!("clusterctl: job {job}: {note}"));
    }
    exit_status(status)
}

fn wait(args: &Args, jobs: &[JobRef], timeout_ms: Option<u64>) -> Result<u8, ApiError> {
    let end = timeout_ms.and_then(|ms| Instant::now().checked_add(Duration::from_millis(ms)));
    // A name is looked up at once, because a later job may reuse it.
    let jobs = jobs.iter().map(|job| number(args, job)).collect::<Result<Vec<_>, _>>()?;
    let statuses =
        jobs.iter().map(|job| wait_for(args, *job, end)).collect::<Result<Vec<_>, _>>()?;
    if args.output == Format::Json {
        let items = jobs
            .iter()
            .zip(&statuses)
            .map(|(job, status)| serde_json::json!({ "job": job, "status": status }));
        output::outcome(args, &List::new("JobStatusList", items.collect()), |_| String::new())?;
    }
    Ok(statuses.into_iter().find(|status| *status != 0).unwrap_or(0))
}

fn wait_for(args: &Args, job: u32, end: Option<Instant>) -> Result<u8, ApiError> {
    let mut lost_at: Option<Instant> = None;
    loop {
        let reply = match client::connect(args) {
            Ok(connection) => {
                let sent = client::send(&connection, &Request::JobWait { job, warn: true }, &[]);
                let reply = sent.and_then(|()| receive_end(&connection, end));
                lost_at = Some(Instant::now());
                reply
            }
            Err(error) => Err(error),
        };
        match reply {
            Ok(Reply::Exited { status, note, .. }) => return Ok(ended(job, status, note)),
            Ok(other) => return Err(odd(&other)),
            Err(error) if error.code != Code::NotReady => return Err(error),
            Err(_) if end.is_some_and(|end| Instant::now() >= end) => {
                let what = format!("stopped waiting for job {job}");
                return Err(ApiError::new(Code::TimedOut, what, "it has not ended in time"));
            }
            Err(_) if lost_at.is_some_and(|at| at.elapsed() < RESTART_TIME) => {
                std::thread::sleep(RESTART_PAUSE)
            }
            Err(error) => return Err(error),
        }
    }
}

/// Prints warnings about the job until another reply comes.
fn receive_end(connection: &Connection, end: Option<Instant>) -> Result<Reply, ApiError> {
    loop {
        let limit = end.map(|end| end.saturating_duration_since(Instant::now()).max(RESTART_PAUSE));
        match client::receive_within(connection, limit)? {
            Reply::Progress { line } => output::note(&format!("clusterctl: {line}")),
            reply => return Ok(reply),
        }
    }
}

pub(crate) fn moved(it: &JobMoved) -> String {
    let JobMoved { job, from, to, .. } = it;
    let (downtime, total) = (text::ms(it.freeze_us), text::ms(it.total_us));
    let files = crate::table::size(it.copied_bytes);
    format!(
        "job {job} moved from {from} to {to}: downtime {downtime}, total {total}, \
         {files} of files\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use holon_api::service::ServiceRow;

    #[test]
    fn a_name_means_the_callers_own_latest_job() {
        let row = |job: u32, uid, state: &str| JobRow {
            job,
            uid,
            state: state.into(),
            started: job.to_string(),
            name: Some("sim".into()),
            ..JobRow::default()
        };
        let all = [
            row(1, 1000, "ended"),
            row(2, 1000, "ended"),
            row(3, 1001, "running"),
            row(4, 1001, "lost"),
        ];
        let find = |all, name, caller| named(all, name, caller).map_err(|error| error.code);
        assert_eq!(find(&all, "sim", 1000), Ok(2));
        assert_eq!(find(&all, "sim", 1001), Ok(3));
        assert_eq!(find(&all[2..], "sim", 0), Ok(3));
        assert_eq!(find(&all, "sim", 0), Err(Code::Usage));
        assert_eq!(find(&all, "other", 1000), Err(Code::NotFound));
        let twins = [row(5, 1000, "running"), row(6, 1000, "running")];
        assert_eq!(find(&twins, "sim", 1000), Err(Code::Usage));

        let service = |job, uid, starter, state| {
            let service = ServiceRow { started_by: Some(starter), ..ServiceRow::default() };
            JobRow { service: Some(service), ..row(job, uid, state) }
        };
        let shops = [
            service(7, 0, 0, "ended"),
            service(8, 1000, 1000, "running"),
            service(9, 65534, 0, "running"),
        ];
        assert_eq!([0, 1000, 65534].map(|uid| find(&shops, "sim", uid)), [Ok(9), Ok(8), Ok(9)]);
        assert_eq!(find(&shops[..2], "sim", 0), Ok(7));
    }
}
