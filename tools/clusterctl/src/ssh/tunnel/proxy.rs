//! Stands in for `holond` on the client, so that commands need not know that the daemon is remote.

use super::{files, mux};
use crate::output;
use holon_api::arg::Arg;
use holon_api::frame::{Connection, Frame};
use holon_api::request::{CheckpointRequest, Reply, Request};
use std::fs::File;
use std::io;

/// The variables that leave this machine, besides `LC_*`. Any other may hold a secret.
const SHARED: [&str; 15] = [
    "CC",
    "CFLAGS",
    "COLORTERM",
    "CPPFLAGS",
    "CXX",
    "CXXFLAGS",
    "LANG",
    "LANGUAGE",
    "LDFLAGS",
    "LDLIBS",
    "NO_COLOR",
    "RUSTFLAGS",
    "SOURCE_DATE_EPOCH",
    "TERM",
    "TZ",
];

/// Relays one request of a command, and the replies.
pub(super) fn relay(command: &Connection, server: &Connection) -> io::Result<()> {
    let Some(Frame { value: mut request, fds, .. }) = command.receive::<Request>()? else {
        return Ok(());
    };
    withhold_environment(&mut request);
    server.send(&request)?;
    // Without the descriptors of the standard streams, the daemon relays their data.
    let export = match (request, fds.into_iter().next().map(File::from)) {
        (Request::Checkpoint(CheckpointRequest::Export { .. }), file) => file,
        (Request::Checkpoint(CheckpointRequest::Import { .. }), Some(file)) => {
            upload(&file, server).map(|()| None)?
        }
        _ => None,
    };
    mux::forward(command.socket(), server.socket())?;
    while let Some(frame) = server.receive::<Reply>()? {
        if let (Reply::JobSaved(saved), Some(file)) = (&frame.value, &export) {
            let kept =
                format!("the checkpoint stays there as ~/.local/state/holon/job-{}-*", saved.job);
            let is_confirmed = download(file, server);
            if saved.stopped && !matches!(is_confirmed, Ok(true)) {
                output::note(&format!("clusterctl: the cluster has stopped the job; {kept}"));
            }
            is_confirmed?;
        }
        command.send_with(&frame.value, &frame.blob, &[])?;
    }
    Ok(())
}

/// Returns whether the server could be told of the success, which it cannot after Ctrl-C.
fn download(file: &File, server: &Connection) -> io::Result<bool> {
    let received = files::receive(file, server, files::progress("received"));
    // A part must not be taken for the checkpoint.
    received.and_then(|()| file.sync_all()).inspect_err(|_| drop(file.set_len(0)))?;
    // The server removes its copy on this confirmation, and then ends the stream.
    Ok(server.send(&()).and_then(|()| server.receive::<()>()).is_ok())
}

fn upload(file: &File, server: &Connection) -> io::Result<()> {
    use io::ErrorKind::{BrokenPipe, ConnectionReset};
    match files::send(file, server, files::progress("sent")) {
        // The server's reply says why it has stopped reading.
        Err(error) if matches!(error.kind(), BrokenPipe | ConnectionReset) => Ok(()),
        other => other,
    }
}

fn withhold_environment(request: &mut Request) {
    // The environment of a service has only what its user has listed.
    if let Some(spec) = super::protocol::spec_of(request).filter(|it| it.service.is_none()) {
        spec.env.retain(is_shared);
    }
}

fn is_shared(entry: &Arg) -> bool {
    let name = entry.as_bytes().split(|byte| *byte == b'=').next().unwrap_or_default();
    name.starts_with(b"LC_") || SHARED.iter().any(|it| it.as_bytes() == name)
}
