//! Serves the requests about waiting jobs, sweeps and the history, which only their homes have.

use super::dispatch::send;
use super::events::is_closed;
use super::jobs::{self, check_owner};
use super::{follow, hidepid, Api};
use crate::attach::run;
use crate::cluster::record::{JobRecord, JobState};
use crate::host::caller::Caller;
use crate::host::users::Account;
use crate::job::lifecycle::status::STOP_SIGNALS;
use crate::job::{namespaces, stdio};
use crate::queue::cancel::{CancelQueued, Which};
use crate::queue::requests::{FindJob, Found, GetQueues, ListKept, SubmitJob};
use crate::queue::submit;
use crate::queue::sweeps::{CloseSweep, GetSweeps, Part};
use crate::rpc::{CallError, Request, ACTION_TIME, QUERY_TIME};
use holon_api::frame::Connection;
use holon_api::queue::{QueueReply, QueueRequest, Selection, Sweep, SweepEnd};
use holon_api::request::{Reply, RunSpec};
use holon_api::rows::List;
use holon_api::{ApiError, Case, Code, ProcessId};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often a client that waits is looked at, and how often the home of its job is asked.
const LOOK_TIME: Duration = Duration::from_secs(1);
const ASK_TIME: Duration = Duration::from_secs(3);

/// Serves `run --queue`.
pub(super) fn submit(
    api: &Api,
    connection: &Connection,
    mut spec: RunSpec,
    account: Account,
) -> Result<(), ApiError> {
    spec.add_implied();
    stdio::settle(&mut spec, &mut Vec::new(), false);
    let granted = spec.inherited.as_ref().map(|it| it.granted());
    let home = spec.on.as_ref().map(|name| run::home_named(&api.jobs, name)).transpose()?;
    let job = match home.filter(|it| *it != api.node.own()) {
        None => submit::submit(&api.queue, spec, account)?,
        Some(home) => {
            let reply = api.cluster.call(home, &SubmitJob { spec, account }, ACTION_TIME);
            reply.map_err(|it| run::not_started(&api.jobs, home, "cannot queue the job", it))?
        }
    };
    granted.map_or(Ok(()), |it| send(connection, &Reply::Inherited(it)))?;
    send(connection, &Reply::Started { job, process: ProcessId { job, pid: 1 }, streamed: false })
}

pub(super) fn serve(
    api: &Arc<Api>,
    connection: &Connection,
    caller: Caller,
    request: QueueRequest,
) -> Result<Reply, ApiError> {
    Ok(match request {
        QueueRequest::Summary => {
            let (replies, silent) = ask_all(api, &GetQueues);
            let mut list =
                List::new("QueueList", replies.into_iter().flat_map(|it| it.1).collect());
            list.missing = names(api, silent.into_iter().filter(|it| api.cluster.is_up(*it)));
            Reply::Queue(QueueReply::Summary(list))
        }
        QueueRequest::Jobs(selection) => list(api, connection, caller, &selection)?,
        QueueRequest::Sweep { name } => Reply::Queue(QueueReply::Sweep(sweep(api, caller, name)?)),
        QueueRequest::Wait { job, home } => wait(api, connection, caller, (job, Some(home)), true)?,
        QueueRequest::Close(end) if caller.is_root() || caller.uid == end.uid => {
            close(api, end).map(|()| Reply::Done { note: String::new() })?
        }
        QueueRequest::Close(_) => {
            return Err(crate::host::caller::permission("cannot close the sweep"))
        }
        QueueRequest::Kill { name, signal } => kill_sweep(api, caller, name, signal)?,
    })
}

/// The replies of all nodes, and the slots of those that are down or silent. A node that refuses
/// runs release 0.3.0, and has no queue.
fn ask_all<R: Request>(api: &Api, request: &R) -> (Vec<(u32, R::Reply)>, Vec<u32>) {
    let mut silent = BTreeSet::from_iter(api.node.config.nodes.iter().map(|it| it.slot));
    let mut replies = Vec::new();
    for (slot, reply) in api.cluster.call_each(&api.cluster.all_up(), request, QUERY_TIME) {
        if matches!(reply, Ok(_) | Err(CallError::Refused(_))) {
            silent.remove(&slot);
        }
        replies.extend(reply.map(|it| (slot, it)));
    }
    (replies, silent.into_iter().collect())
}

fn names(api: &Api, slots: impl IntoIterator<Item = u32>) -> Vec<String> {
    slots.into_iter().map(|it| api.node.config.name(it)).collect()
}

fn list(
    api: &Api,
    connection: &Connection,
    caller: Caller,
    selection: &Selection,
) -> Result<Reply, ApiError> {
    let page = |after| ListKept { selection: selection.clone(), after };
    let deliver = |items, missing| {
        let reply = Reply::Queue(QueueReply::Jobs(List { missing, ..List::new("JobList", items) }));
        send(connection, &hidepid::filtered(&api.cluster, caller, connection.socket(), reply))
    };
    let (replies, mut silent) = ask_all(api, &page(0));
    for (slot, mut rows) in replies {
        while let Some(last) = rows.last().map(|it| it.job) {
            deliver(rows, Vec::new())?;
            let next =
                selection.job.is_none().then(|| api.cluster.call(slot, &page(last), QUERY_TIME));
            rows = next
                .transpose()
                .inspect_err(|_| silent.push(slot))
                .ok()
                .flatten()
                .unwrap_or_default();
        }
    }
    deliver(Vec::new(), names(api, silent.into_iter().filter(|it| api.cluster.is_up(*it))))?;
    Ok(Reply::Done { note: String::new() })
}

/// A job that the caller may control, with the slot of the node that knows it.
fn find(api: &Api, caller: Caller, job: u32, what: &str) -> Result<(u32, Found), ApiError> {
    let (replies, silent) = ask_all(api, &FindJob { job });
    // A queue reports a job as lost if it has missed its end on another home.
    let rank = |it: &(u32, Found)| match &it.1 {
        Found::Waiting(row) => (row.started.clone(), false, (0, 0)),
        Found::Recorded(it) => {
            let time = it.queued.as_ref().map_or(&it.started, |it| &it.submitted);
            (time.clone(), true, (it.restarts(), it.revision()))
        }
    };
    let found = replies.into_iter().filter_map(|(slot, it)| Some((slot, it?))).max_by_key(rank);
    let Some((slot, found)) = found else {
        let error = ApiError::new(Code::NotFound, what, "no such job");
        return Err(match names(api, silent).join(", ").as_str() {
            "" => error.with_case(Case::UnknownToAll).fix("see `clusterctl job list --all`"),
            nodes => error.fix(format!("if it is from {nodes}, try again when that node is up")),
        });
    };
    let owner = match &found {
        Found::Waiting(row) => (row.uid, &*row.user),
        Found::Recorded(record) => (record.account.uid, &*record.account.name),
    };
    check_owner(caller, owner, what).map(|()| (slot, found))
}

/// The record of a job that the caller may control, however long ago it has ended. If it is still
/// in a queue, `on_wait` is called with each new reason, and this returns when the job has left it.
/// `home` is the node with that queue, if the caller knows it.
pub(super) fn record(
    api: &Api,
    connection: &Connection,
    caller: Caller,
    (job, mut home): (u32, Option<u32>),
    what: &str,
    on_wait: impl Fn(&str) -> Result<(), ApiError>,
) -> Result<JobRecord, ApiError> {
    let news = api.cluster.state().jobs.watch_if(move |it| it.job == job);
    let (mut told, mut asked) = (None, None::<Instant>);
    while !is_closed(connection) {
        if api.cluster.job(job).is_some() {
            return jobs::owned(api, caller, job, what);
        }
        if asked.is_none_or(|at| at.elapsed() >= ASK_TIME) {
            asked = Some(Instant::now());
            let member = home.filter(|it| api.node.config.node(*it).is_some());
            let why =
                match member.map(|it| (it, api.cluster.call(it, &FindJob { job }, QUERY_TIME))) {
                    Some((home, Err(_))) => {
                        Some(format!("{} does not respond", api.node.config.name(home)))
                    }
                    Some((_, Ok(Some(Found::Waiting(row))))) => {
                        check_owner(caller, (row.uid, &row.user), what)?;
                        row.waits_for.map(|it| it.text)
                    }
                    Some((_, Ok(Some(Found::Recorded(it)))))
                        if it.has_ended() && it.state() == JobState::Ended =>
                    {
                        return check_owner(caller, (it.account.uid, &it.account.name), what)
                            .map(|()| *it);
                    }
                    _ => match find(api, caller, job, what)? {
                        (_, Found::Recorded(record)) if record.has_ended() => return Ok(*record),
                        // It has just started, and its record is on the way.
                        (_, Found::Recorded(_)) => None,
                        (slot, Found::Waiting(row)) => {
                            home = Some(slot);
                            Some(row.waits_for.map_or("it is being started".into(), |it| it.text))
                        }
                    },
                };
            if let Some(why) = why.filter(|it| told.as_ref() != Some(it)) {
                on_wait(told.insert(why))?;
            }
        }
        let _ = news.recv_timeout(LOOK_TIME);
    }
    Err(ApiError::new(Code::Cancelled, what, "the client has disconnected"))
}

/// Serves `job wait` for one job. With `warn`, the client learns what delays or endangers it.
pub(super) fn wait(
    api: &Api,
    connection: &Connection,
    caller: Caller,
    (job, home): (u32, Option<u32>),
    warn: bool,
) -> Result<Reply, ApiError> {
    let what = format!("cannot wait for job {job}");
    let tell = |why: &str| match warn && home.is_none() {
        true => send(connection, &Reply::Progress { line: format!("job {job} is waiting: {why}") }),
        false => Ok(()),
    };
    let record = record(api, connection, caller, (job, home), &what, tell)?;
    follow::wait(&api.cluster, connection, &record, warn, &what)
}

/// Cancels a job if it has not started. Returns `None` if it is for the caller to signal.
pub(super) fn cancel(
    api: &Arc<Api>,
    caller: Caller,
    (job, signal): (u32, i32),
    what: &str,
) -> Result<Option<Reply>, ApiError> {
    let (home, uid) = match api.cluster.job(job) {
        Some(it) if it.state() == JobState::Starting && it.restarts() == 0 => match &it.queued {
            Some(queued) => (queued.on, jobs::owned(api, caller, job, what)?.account.uid),
            None => return Ok(None),
        },
        Some(_) => return Ok(None),
        None => match find(api, caller, job, what) {
            Ok((home, Found::Waiting(row))) => (home, row.uid),
            Ok((_, Found::Recorded(it))) if it.queued.is_some() => (it.home, it.account.uid),
            Err(error) if error.code == Code::Permission => return Err(error),
            Ok(_) | Err(_) => return Ok(None),
        },
    };
    let request = CancelQueued { uid, which: Which::Job(job), signal };
    let reply = api.cluster.call(home, &request, 2 * ACTION_TIME);
    let reply = reply.map_err(|it| it.for_user(what, &api.node.config.name(home)))?;
    if reply.count > 0 {
        return Ok(Some(Reply::Done {
            note: format!("job {job} was cancelled before it started"),
        }));
    }
    if reply.started.is_empty() && !STOP_SIGNALS.contains(&signal) && api.cluster.job(job).is_none()
    {
        return Err(ApiError::new(Code::NotFound, what, format!("job {job} is not running"))
            .fix("if it is waiting, only TERM, INT and KILL cancel it"));
    }
    if !reply.started.is_empty() {
        namespaces::find_record(&api.jobs, job, home);
    }
    Ok(None)
}

/// The caller's sweep with this name or, for root, that of the only user who has one.
fn sweep(api: &Api, caller: Caller, name: String) -> Result<Option<Sweep>, ApiError> {
    let uid = Some(caller.uid).filter(|_| !caller.is_root());
    let (replies, silent) = ask_all(api, &GetSweeps { name: name.clone(), uid });
    let with_slot = |(slot, parts): (u32, Vec<Part>)| parts.into_iter().map(move |it| (slot, it));
    let mut parts = Vec::from_iter(replies.into_iter().flat_map(with_slot));
    if parts.iter().any(|it| it.1.uid == caller.uid) {
        parts.retain(|it| it.1.uid == caller.uid);
    }
    let what = format!("cannot find the jobs named {name}");
    let Some(uid) = parts.first().map(|it| it.1.uid) else { return Ok(None) };
    if parts.iter().any(|it| it.1.uid != uid) {
        return Err(ApiError::new(Code::Usage, what, "several users have jobs with this name")
            .fix("run the command as their user"));
    }
    let doubt = doubt(api, (uid, &name), &parts, &silent);
    let is_open = parts.iter().any(|it| it.1.is_open);
    let end = SweepEnd { uid, name, submitted: Vec::new() };
    let mut sweep = Sweep { members: Vec::new(), end, missing: names(api, silent), doubt };
    for (slot, part) in parts {
        let is_past = is_open && !part.is_open;
        sweep.members.extend(part.members.into_iter().filter(|it| !is_past || it.stage.is_live()));
        sweep.end.submitted.push((slot, part.submitted));
    }
    sweep.members.sort_by_key(|it| it.job);
    Ok(Some(sweep))
}

/// Why a sweep probably has more than these parts. A node that is switched off and has shown no
/// sign of an open sweep is no such reason, or it would keep everybody from waiting.
fn doubt(
    api: &Api,
    (uid, name): (u32, &str),
    parts: &[(u32, Part)],
    silent: &[u32],
) -> Option<String> {
    let config = &api.node.config;
    if let Some((home, job)) =
        parts.iter().find_map(|(home, it)| Some((home, it.unreadable.first()?)))
    {
        return Some(format!("{} cannot read the file of job {job}", config.name(*home)));
    }
    let began = parts.iter().filter(|it| it.1.is_open).map(|it| &it.1.began).min();
    let state = api.cluster.state();
    let has_member = |home: u32| {
        let mut named =
            state.jobs.all().filter(|it| it.account.uid == uid && it.name.as_deref() == Some(name));
        named.any(|job| {
            let queued = job.queued.as_ref().filter(|it| it.on == home);
            queued.is_some_and(|it| !job.has_ended() || Some(&it.submitted) >= began)
        })
    };
    let is_up = |slot: u32| slot == api.node.own() || state.up.contains(&slot);
    let home = silent.iter().find(|it| began.is_none() || is_up(**it) || has_member(**it))?;
    Some(format!("{} does not respond, and may have some", config.name(*home)))
}

fn close(api: &Api, SweepEnd { uid, name, submitted }: SweepEnd) -> Result<(), ApiError> {
    for (home, submitted) in submitted.into_iter().take(api.node.config.nodes.len()) {
        let request = CloseSweep { uid, name: name.clone(), submitted };
        let reply = api.cluster.call(home, &request, ACTION_TIME);
        reply.map_err(|it| it.for_user("cannot close the sweep", &api.node.config.name(home)))?;
    }
    Ok(())
}

fn kill_sweep(
    api: &Arc<Api>,
    caller: Caller,
    name: String,
    signal: i32,
) -> Result<Reply, ApiError> {
    let what = format!("cannot signal all jobs named {name}");
    let Some(Sweep { end, members, missing, doubt }) = sweep(api, caller, name.clone())? else {
        return Err(ApiError::new(Code::NotFound, what, "no queued job has this name"));
    };
    let request = CancelQueued { uid: end.uid, which: Which::Named(name.clone()), signal };
    let homes = Vec::from_iter(end.submitted.iter().map(|it| it.0));
    let mut running =
        BTreeSet::from_iter(members.iter().filter(|it| it.stage.is_live()).map(|it| it.job));
    let (mut cancelled, mut signalled, mut problem) = (0, 0, None);
    for (home, reply) in api.cluster.call_each(&homes, &request, 2 * ACTION_TIME) {
        match reply {
            Ok(reply) => {
                cancelled += reply.count;
                reply
                    .started
                    .iter()
                    .for_each(|it| _ = namespaces::find_record(&api.jobs, *it, home));
                running.extend(reply.started);
            }
            Err(error) => problem = Some(error.for_user(&what, &api.node.config.name(home))),
        }
    }
    for job in running.into_iter().filter(|job| jobs::own_job(api, caller, *job, "").is_ok()) {
        match jobs::kill(api, job, signal, &what) {
            Ok(_) => signalled += 1,
            Err(error) => problem = Some(error),
        }
    }
    let doubt =
        doubt.map(|why| ApiError::new(Code::Partial, what, why).fix("repeat the command later"));
    if let Some(error) = problem.or(doubt) {
        return Err(error.with_code(Code::Partial));
    }
    if STOP_SIGNALS.contains(&signal) {
        close(api, end).unwrap_or_else(|error| log::warn!("{error}"));
    }
    let mut note =
        format!("{name}: signal {signal} sent to {signalled} jobs, {cancelled} cancelled");
    if !missing.is_empty() {
        note += &format!("; jobs that wait on {} are not affected", missing.join(", "));
    }
    Ok(Reply::Done { note })
}
