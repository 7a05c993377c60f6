//! Finds the machine that has an item, and prints the reply.

use super::{node, own, tables};
use crate::args::files::FilesCommand;
use crate::args::{Args, Format};
use crate::commands::{done, odd};
use crate::ssh::serve::Area;
use crate::ssh::tunnel::Session;
use crate::ssh::via;
use crate::{client, output};
use holon_api::files::{FilesReply, FilesRequest, Item};
use holon_api::request::{Reply, Request};
use holon_api::{ApiError, Code};
use std::path::{Path, PathBuf};

/// Returns the exit status.
pub(crate) fn run(args: &Args, command: &FilesCommand) -> Result<u8, ApiError> {
    match command {
        FilesCommand::List { id: None } => list(args)?,
        FilesCommand::List { id: Some(id) } => {
            print(args, ask(args, FilesRequest::Show { id: id.clone() })?)?;
        }
        FilesCommand::Recover { id, paths, to } => return recover(args, id, paths, to.as_deref()),
        FilesCommand::Free { ids, only_copy } => {
            for id in ids {
                let request = FilesRequest::Free { id: id.clone(), only_copy: *only_copy };
                print(args, ask(args, request)?)?;
            }
        }
    }
    Ok(0)
}

fn print(args: &Args, reply: FilesReply) -> Result<(), ApiError> {
    match reply {
        FilesReply::Done { note } => done(args, Reply::Done { note }),
        FilesReply::Entries(list) => output::list(args, &list, tables::entries),
        FilesReply::Kept(list) => {
            output::list(args, &list, tables::kept)?;
            if let Some(line) = tables::limit(&list.items).filter(|_| args.output != Format::Json) {
                output::note(&line);
            }
            Ok(())
        }
    }
}

/// Connects if the command line has `--via`. This machine's own items need no connection.
fn session(args: &Args) -> Result<Option<&'static Session>, ApiError> {
    match (client::session(), &args.via) {
        (None, Some(destination)) => Session::open(destination).map(client::redirect).map(Some),
        (session, _) => Ok(session),
    }
}

fn is_own(id: &str) -> bool {
    own::list().is_ok_and(|rows| rows.iter().any(|row| row.id == id))
}

fn ask(args: &Args, request: FilesRequest) -> Result<FilesReply, ApiError> {
    if request.id().is_some_and(is_own) {
        return own::answer(request);
    }
    let progress = |line: String| output::note(&line);
    match session(args)? {
        Some(_) => node::ask(&args.socket, &request, &progress),
        None => node::answer(&Area::new(&args.socket)?, &request, &progress),
    }
}

fn list(args: &Args) -> Result<(), ApiError> {
    let mut list = match ask(args, FilesRequest::List)? {
        FilesReply::Kept(list) => list,
        other => return Err(odd(&Reply::Files(other))),
    };
    match own::list() {
        Ok(rows) => list.items.extend(rows),
        // An account without a home directory can still have files in the cluster.
        Err(error) => output::note(&format!("clusterctl: {}", error.why)),
    }
    list.items.sort_by(|a, b| a.time.cmp(&b.time));
    print(args, FilesReply::Kept(list))
}

fn recover(args: &Args, id: &str, paths: &[PathBuf], to: Option<&Path>) -> Result<u8, ApiError> {
    let absolute = to.map(std::path::absolute).transpose();
    let absolute = absolute.map_err(|it| ApiError::new(Code::Usage, "invalid directory", it))?;
    let request = FilesRequest::Recover {
        id: id.into(),
        paths: paths.iter().map(|it| it.as_os_str().into()).collect(),
        to: absolute.as_ref().map(|it| it.as_os_str().into()),
        is_local: false,
    };
    let session = if is_own(id) { None } else { session(args)? };
    match (Item::of(id), session, to) {
        (Item::Results(job), Some(session), Some(_)) if paths.is_empty() => {
            return via::fetch(args, session, job, to)
        }
        (Item::Results(job), None, Some(_)) if paths.is_empty() => {
            let to = absolute.map(|it| it.as_os_str().into());
            done(args, client::ask_with_progress(args, &Request::JobFetch { job, to })?)?;
        }
        (Item::Workspace(_), Some(session), _) if paths.is_empty() => match job_of(args, id)? {
            Some(job) => return via::fetch(args, session, job, to),
            None => print(args, ask(args, request)?)?,
        },
        (Item::Versions(_), Some(session), Some(to)) => {
            let is_complete = via::receive(session, to, || ask(args, request).map(drop))?;
            done(args, Reply::Done { note: format!("recovered {id} to {}", to.display()) })?;
            return Ok(if is_complete { 0 } else { Code::Partial.status() });
        }
        _ => print(args, ask(args, request)?)?,
    }
    Ok(0)
}

/// The job whose results are waiting in a workspace.
fn job_of(args: &Args, id: &str) -> Result<Option<u32>, ApiError> {
    let FilesReply::Kept(list) = ask(args, FilesRequest::List)? else { return Ok(None) };
    Ok(list.items.into_iter().find(|row| row.id == id).and_then(|row| row.job))
}
