//! Answers a request on a node, for a user there or for a client of `serve`.

use super::host_name;
use crate::client;
use crate::commands::odd;
use crate::ssh::serve::Area;
use holon_api::files::{FilesReply, FilesRequest, Item, KeptRow};
use holon_api::request::{Reply, Request};
use holon_api::rows::List;
use holon_api::{ApiError, Code};
use holon_workspace::Summary;
use jiff::Timestamp;
use std::path::Path;
use std::time::SystemTime;

/// Answers from the account's workspaces, or asks `holond`. `progress` gets its lines of progress.
pub(crate) fn answer(
    area: &Area,
    request: &FilesRequest,
    progress: &dyn Fn(String),
) -> Result<FilesReply, ApiError> {
    let name = match request.id().map(Item::of) {
        None => return list(area).map(FilesReply::Kept),
        Some(Item::Workspace(name)) => name,
        Some(_) => return ask(&area.socket, request, progress),
    };
    let found = area.list().into_iter().find(|it| it.name == name);
    let found = found.ok_or_else(|| request.not_found())?;
    match request {
        FilesRequest::Free { only_copy: false, .. } if found.has_only_copy => {
            Err(request.only_copy())
        }
        FilesRequest::Free { id, only_copy } => {
            area.free(name, *only_copy)?;
            Ok(FilesReply::Done { note: format!("freed {id} on {}", host_name()) })
        }
        _ => {
            let why = format!("it is the directory {} on {}", found.path.display(), host_name());
            Err(request.error(Code::Refused, why).fix("copy the files that you need from there"))
        }
    }
}

fn list(area: &Area) -> Result<List<KeptRow>, ApiError> {
    let mut list = List::new("KeptList", Vec::new());
    match ask(&area.socket, &FilesRequest::List, &drop) {
        Ok(FilesReply::Kept(kept)) => list = kept,
        Ok(other) => return Err(odd(&Reply::Files(other))),
        // A machine that only borrows has no daemon.
        Err(error) if error.code == Code::NotReady => {
            list.missing.extend(client::is_node().then(|| "holond".into()));
        }
        Err(error) => return Err(error),
    }
    list.items.extend(area.list().iter().map(row));
    Ok(list)
}

/// Asks `holond`, or `serve` if the process has connected with `--via`.
pub(super) fn ask(
    socket: &Path,
    request: &FilesRequest,
    progress: &dyn Fn(String),
) -> Result<FilesReply, ApiError> {
    let is_absent = |error: &ApiError| error.code == Code::NotReady && !client::is_node();
    let connection = client::connect_to(socket).map_err(|error| match request.id() {
        Some(_) if is_absent(&error) => request.not_found().fix(error.fix),
        _ => error,
    })?;
    client::send(&connection, &Request::Files(request.clone()), &[])?;
    loop {
        match client::receive(&connection)?.0 {
            Reply::Progress { line } => progress(line),
            Reply::Files(reply) => return Ok(reply),
            other => return Err(odd(&other)),
        }
    }
}

fn rfc3339(time: SystemTime) -> Option<String> {
    Timestamp::try_from(time).ok().map(|it| format!("{it:.0}"))
}

fn row(workspace: &Summary) -> KeptRow {
    let note = match workspace.jobs.as_slice() {
        [] if workspace.has_only_copy => "has results that were not sent back".into(),
        [] => "speeds up the next run".into(),
        jobs => format!("not fetched: job {}", jobs.join(", ")),
    };
    KeptRow {
        node: host_name(),
        job: workspace.jobs.iter().filter_map(|it| it.parse().ok()).max(),
        directories: vec![workspace.directory.clone()],
        bytes: Some(workspace.bytes),
        time: rfc3339(workspace.used),
        expires: workspace.expires.and_then(rfc3339),
        only_copy: workspace.has_only_copy,
        note,
        ..Item::Workspace(&workspace.name).row()
    }
}
