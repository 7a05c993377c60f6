//! Sends a directory to the server's workspace, and gets the changes back.

use crate::ssh::tunnel::protocol::{Order, Origin};
use crate::ssh::tunnel::{files, Service, Session};
use crate::{client, output};
use holon_api::frame::Connection;
use holon_api::{ApiError, Code};
use holon_workspace::{Error, Link, Report};
use std::path::Path;

pub(super) fn push(
    session: &Session,
    directory: &Path,
    origin: Origin,
) -> Result<Report, ApiError> {
    let what = format!("cannot send {} to {}", directory.display(), session.destination());
    let stream = begin(session, &Order::Push(origin))?;
    let pushed =
        copy(session, &stream, "sent", |state, link| holon_workspace::push(directory, state, link));
    let finished = pushed.and_then(|report| finish(session, &stream).map(|()| report));
    finished.map_err(|it| ApiError { what, ..it })
}

pub(super) fn pull(session: &Session, directory: &Path) -> Result<Report, ApiError> {
    let what = format!("cannot fetch the results from {}", session.destination());
    let stream = begin(session, &Order::Pull { version: holon_workspace::PULL_VERSION })?;
    let report = copy(session, &stream, "received", |state, link| {
        holon_workspace::pull(directory, state, link)
    })
    .map_err(|it| ApiError { what, ..it })?;
    // The files are here, whether or not the server still learns of it.
    if !report.is_held {
        let _ = finish(session, &stream);
    }
    Ok(report)
}

/// Gives an order that transfers no files.
pub(super) fn ask(session: &Session, order: &Order) -> Result<(), ApiError> {
    client::receive_after_progress(&begin(session, order)?).map(drop)
}

fn begin(session: &Session, order: &Order) -> Result<Connection, ApiError> {
    let stream = session.stream(Service::Workspace)?;
    let what = format!("lost the connection to {}", session.destination());
    stream.send(order).map(|()| stream).map_err(|it| ApiError::new(Code::Failure, what, it))
}

fn copy(
    session: &Session,
    stream: &Connection,
    verb: &'static str,
    transfer: impl FnOnce(&Path, Link<'_>) -> Result<Report, Error>,
) -> Result<Report, ApiError> {
    let (mut input, mut output) = (stream.socket(), stream.socket());
    let mut progress = files::progress(verb);
    let link = Link::new(&mut input, &mut output).with_progress(&mut progress);
    let report = holon_workspace::state_directory().and_then(|state| transfer(&state, link));
    let report = report.map_err(|error| match error {
        Error::Connection(_) => problem(session),
        error => ApiError::new(Code::Failure, "", error),
    })?;
    for line in report.messages(session.destination()) {
        output::note(&format!("clusterctl: {line}"));
    }
    Ok(report)
}

fn finish(session: &Session, stream: &Connection) -> Result<(), ApiError> {
    client::receive(stream).map(drop).map_err(|_| problem(session))
}

/// Why the stream of a transfer has ended early.
fn problem(session: &Session) -> ApiError {
    let why = match ask(session, &Order::Problem) {
        Err(error) if !session.is_lost() => format!("on the server: {}", error.why),
        _ => "the connection was lost".into(),
    };
    ApiError::new(Code::Failure, "", why)
}
