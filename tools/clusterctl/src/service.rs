//! The subcommands of `clusterctl service`, and `run` for a service.

mod change;
mod file;
mod print;
mod settings;
#[cfg(test)]
mod tests;

use crate::args::{ApplyArgs, Args, Format, RunArgs, ServiceCommand, TargetArgs};
use crate::commands::odd;
use crate::{client, job, lists, output};
use change::Change;
use holon_api::frame::Connection;
use holon_api::id::JobRef;
use holon_api::request::{Reply, Request, RunSpec};
use holon_api::rows::{JobRow, List};
use holon_api::service::{Basis, Health, Mode, ServiceReply, ServiceRequest, ServiceRow};
use holon_api::{ApiError, Code};
use settings::Settings;

/// How often `apply` begins again because another update has come first.
const ATTEMPTS: u32 = 10;
const CANNOT_APPLY: &str = "cannot set up the service";

/// Starts the service or replaces its settings, and prints its job number.
pub(crate) fn run(args: &Args, flags: &RunArgs) -> Result<(), ApiError> {
    let change = Change::read(flags.clone(), args.via.is_some())?;
    let (spec, lines) = change.for_run()?;
    let connection = send(args, &Request::Run(Box::new(spec)))?;
    match client::receive_after_progress(&connection).map_err(|it| change.locate(it, &lines))? {
        Reply::Started { job, .. } => output::print(&format!("{job}\n"))?,
        other => return Err(odd(&other)),
    }
    wait(&connection, flags.service.no_wait)?.iter().for_each(|note| output::note(note));
    Ok(())
}

pub(crate) fn execute(args: &Args, command: &ServiceCommand) -> Result<(), ApiError> {
    let set_mode = |mode| move |job| ServiceRequest::SetMode { job, mode };
    match command {
        ServiceCommand::Apply(it) => apply(args, it),
        ServiceCommand::List => output::list(args, &list(args, false)?, lists::services),
        ServiceCommand::Show { service, file: false, .. } => job::show(args, find(args, service)?),
        ServiceCommand::Show { service, secrets, .. } => show_file(args, service, *secrets),
        ServiceCommand::Stop(it) => control(args, it, set_mode(Mode::Stopped)),
        ServiceCommand::Start(it) => control(args, it, set_mode(Mode::Active)),
        ServiceCommand::Restart(it) => control(args, it, |job| ServiceRequest::Restart { job }),
        ServiceCommand::Remove(it) => control(args, it, |job| ServiceRequest::Remove { job }),
        ServiceCommand::Maintenance { service, on } => {
            let mode = if *on { Mode::Maintenance } else { Mode::Active };
            control(args, &TargetArgs { service: service.clone(), no_wait: false }, set_mode(mode))
        }
    }
}

fn usage(why: &str, fix: &str) -> ApiError {
    ApiError::new(Code::Usage, CANNOT_APPLY, why).fix(fix)
}

fn send(args: &Args, request: &Request) -> Result<Connection, ApiError> {
    let connection = client::connect(args)?;
    client::send(&connection, request, &[]).map(|()| connection)
}

/// Waits until a change that has been stored has taken effect, and returns the daemon's note.
fn wait(connection: &Connection, no_wait: bool) -> Result<Option<String>, ApiError> {
    if no_wait {
        return Ok(None);
    }
    match client::receive_after_progress(connection)? {
        Reply::Done { note } => Ok(Some(note)),
        other => Err(odd(&other)),
    }
}

fn print_json(job: u32, note: Option<String>) -> Result<(), ApiError> {
    let is_done = note.is_some();
    output::json(&serde_json::json!({ "job": job, "done": is_done, "note": note }))
}

fn list(args: &Args, brief: bool) -> Result<List<JobRow>, ApiError> {
    let mut list = job::list(args, true, brief)?;
    list.items.retain(|row| row.service.is_some() && job::is_live(row));
    list.items.sort_by(|a, b| (&a.name, a.job).cmp(&(&b.name, b.job)));
    Ok(List { kind: "ServiceList".into(), ..list })
}

/// The job of the service that a user means.
fn find(args: &Args, service: &JobRef) -> Result<u32, ApiError> {
    let all = list(args, true)?.items;
    let missing = |name: &dyn std::fmt::Display, why| {
        ApiError::new(Code::NotFound, format!("cannot find service {name}"), why)
            .fix("see `clusterctl service list`")
    };
    match service {
        JobRef::Number(job) if all.iter().any(|row| row.job == *job) => Ok(*job),
        JobRef::Number(job) => Err(missing(job, "no service has this job number")),
        JobRef::Name(name) if all.iter().any(|row| row.name.as_ref() == Some(name)) => {
            job::named(&all, name, client::uid())
        }
        JobRef::Name(name) => Err(missing(name, "no service has this name")),
    }
}

fn control(
    args: &Args,
    target: &TargetArgs,
    request: impl FnOnce(u32) -> ServiceRequest,
) -> Result<(), ApiError> {
    let job = find(args, &target.service)?;
    let connection = send(args, &Request::Service(request(job)))?;
    let note = match client::receive_after_progress(&connection)? {
        Reply::Started { .. } => wait(&connection, target.no_wait)?,
        other => return Err(odd(&other)),
    };
    match args.output {
        Format::Json => print_json(job, note),
        Format::Table => note.map_or(Ok(()), |note| output::print(&(note + "\n"))),
    }
}

fn stored(args: &Args, job: u32) -> Result<(RunSpec, Basis), ApiError> {
    match client::ask(args, &Request::Service(ServiceRequest::Settings { job }))? {
        Reply::Service(ServiceReply::Settings { spec, basis }) => Ok((*spec, basis)),
        other => Err(odd(&other)),
    }
}

fn show_file(args: &Args, service: &JobRef, has_secrets: bool) -> Result<(), ApiError> {
    let text = print::file(&Settings::of(stored(args, find(args, service)?)?.0), has_secrets)?;
    match args.output {
        Format::Table => output::print(&text),
        Format::Json => output::json(&text.parse::<toml::Table>().map_err(|error| {
            ApiError::new(Code::Failure, "cannot encode the output as JSON", error.message())
        })?),
    }
}

/// The service with this name that the caller has started. That of another user is never meant,
/// because root's command and secrets would be merged with whatever that user has set.
fn own(args: &Args, name: &str) -> Result<Option<(RunSpec, Basis)>, ApiError> {
    let (caller, mut found) = (client::uid(), Vec::new());
    // The daemon waits for the end of one that is being removed, and then creates a new one.
    let is_leaving = |it: &ServiceRow| it.health == Health::Stopping && it.mode != Mode::Stopped;
    let is_candidate = |row: &&JobRow| {
        row.name.as_deref() == Some(name)
            && (caller == 0 || row.uid == caller)
            && !row.service.as_ref().is_some_and(is_leaving)
    };
    for row in list(args, true)?.items.iter().filter(is_candidate) {
        found.push(stored(args, row.job)?);
    }
    found.retain(|(spec, _)| spec.service.as_ref().is_some_and(|it| it.started_by == caller));
    if found.len() > 1 {
        let why = format!("you have started several services that are named {name}");
        return Err(usage(&why, "give its job number; see `clusterctl service list`"));
    }
    Ok(found.pop())
}

fn apply(args: &Args, options: &ApplyArgs) -> Result<(), ApiError> {
    let mut flags = options.flags();
    if let Some(JobRef::Name(name)) = &options.service {
        flags.name = Some(name.clone());
    }
    let change = Change::read(flags, args.via.is_some())?;
    for _ in 0..ATTEMPTS {
        let found = match &options.service {
            Some(number @ JobRef::Number(_)) => Some(stored(args, find(args, number)?)?),
            _ => own(args, &change.name()?)?,
        };
        let (old, basis) = found.unzip();
        let (spec, lines) = change.for_apply(old, options)?;
        let request = ServiceRequest::Apply { spec: Box::new(spec), basis };
        let connection = send(args, &Request::Service(request))?;
        let reply = client::receive_after_progress(&connection);
        let job = match reply.map_err(|it| change.locate(it, &lines))? {
            Reply::Service(ServiceReply::Outdated) => continue,
            Reply::Started { job, .. } => job,
            other => return Err(odd(&other)),
        };
        if args.output == Format::Json {
            return print_json(job, wait(&connection, options.options.no_wait)?);
        }
        output::print(&format!("{job}\n"))?;
        wait(&connection, options.options.no_wait)?.iter().for_each(|note| output::note(note));
        return Ok(());
    }
    let why = "others keep changing it, or another user has started it";
    Err(ApiError::new(Code::Refused, CANNOT_APPLY, why)
        .fix("try again with its job number; see `clusterctl service list`"))
}
