//! Has `holond` write a checkpoint to a file here, and sends that to the client.

use super::workspace::Area;
use crate::client;
use crate::ssh::tunnel::{files, mux};
use holon_api::frame::Connection;
use holon_api::request::{CheckpointRequest, Reply, Request};
use holon_api::{ApiError, Code};
use holon_filetree::discard::{self, Confirmation, Receipt};
use std::io;
use std::net::Shutdown;
use std::os::fd::AsRawFd;
use std::sync::mpsc;

/// The client has confirmed that its copy is on its disk.
struct Received;
impl Confirmation for Received {}

/// With `stop`, the file is all that remains of the job, so it is kept until the client confirms
/// that its copy is on disk.
pub(super) fn serve(
    client: &Connection,
    area: &Area,
    job: u32,
    stop: bool,
    reset_connections: bool,
) -> Result<(), ApiError> {
    let failed =
        |error: io::Error| ApiError::new(Code::Failure, format!("cannot save job {job}"), error);
    let (file, name) = area.temporary_file(&format!("job-{job}-"))?.into_parts();
    let name = stop.then_some(name);
    let daemon = client::connect_to(&area.socket)?;
    let request = Request::Checkpoint(CheckpointRequest::Export { job, stop, reset_connections });
    client::send(&daemon, &request, &[file.as_raw_fd()])?;
    let confirmed = watch(client, &daemon).map_err(failed)?;
    let outcome = loop {
        match client::receive(&daemon) {
            Ok((saved @ Reply::JobSaved(_), _)) => break Ok(saved),
            Ok((progress, _)) => drop(client.send(&progress)),
            Err(error) => break Err(error),
        }
    };
    let is_refused = outcome.as_ref().is_err_and(|it| it.code == Code::Refused);
    let is_useless = is_refused || file.metadata().is_ok_and(|it| it.len() == 0);
    let kept = name.filter(|_| !is_useless).and_then(|name| name.keep().ok());
    let saved = outcome.map_err(|error| match &kept {
        Some(path) => error.fix(format!("if the job has ended, see {} there", path.display())),
        None => error,
    })?;
    // The client would take an error reply for data, but it notices a short file.
    let sent = client.send(&saved).and_then(|()| files::send(&file, client, |_, _| {}));
    if let Some(path) = kept.filter(|_| sent.is_ok() && confirmed.recv().is_ok()) {
        let _ = discard::delete(&path, &Receipt::confirmed(&Received));
    }
    Ok(())
}

/// Reports the client's confirmation. If its stream ends instead, this cancels the export.
fn watch(client: &Connection, daemon: &Connection) -> io::Result<mpsc::Receiver<()>> {
    let (client, daemon) = (client.socket().try_clone()?, daemon.socket().try_clone()?);
    let (confirm, confirmed) = mpsc::channel();
    mux::spawn(move || {
        if let Ok(Some(_)) = Connection::new(client).receive::<()>() {
            let _ = confirm.send(());
        }
        let _ = daemon.shutdown(Shutdown::Write);
    })?;
    Ok(confirmed)
}
