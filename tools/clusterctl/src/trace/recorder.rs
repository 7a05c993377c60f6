//! Receives the records of a trace from the daemon, and hands them to the timeline and the summary.

use super::summary::Summary;
use super::timeline::Timeline;
use crate::args::Args;
use crate::client;
use crate::commands::odd;
use holon_api::frame::Connection;
use holon_api::request::{Reply, Request};
use holon_api::trace::TraceSpec;
use holon_api::{ApiError, Code};
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// A trace that the nodes are recording.
pub(super) struct Recorder {
    pub(super) id: u64,
    connection: Connection,
    path: PathBuf,
    file: File,
    interval_ms: u64,
}

fn cannot_write(path: &Path, error: &io::Error) -> ApiError {
    ApiError::new(Code::Failure, format!("cannot write the trace to {}", path.display()), error)
        .fix("choose a file in a writable directory with enough free space")
}

impl Recorder {
    /// Starts the trace. The file is replaced only if the daemon has accepted the request.
    pub(super) fn start(args: &Args, spec: TraceSpec, path: &Path) -> Result<Self, ApiError> {
        let connection = client::connect(args)?;
        client::send(&connection, &Request::Trace(spec), &[])?;
        let id = match client::receive(&connection)?.0 {
            Reply::Tracing { id } => id,
            other => return Err(odd(&other)),
        };
        let file = File::create(path).map_err(|error| cannot_write(path, &error))?;
        Ok(Self { id, connection, path: path.into(), file, interval_ms: spec.interval_ms })
    }

    /// The socket. Shutting down its writing side ends the trace.
    pub(super) fn socket(&self) -> Result<UnixStream, ApiError> {
        let socket = self.connection.socket().try_clone();
        socket.map_err(|error| ApiError::new(Code::Failure, "cannot record a trace", error))
    }

    /// Writes the file until the trace ends. If the daemon is lost, the file is valid but short.
    pub(super) fn record(self, shows_progress: bool) -> Result<Summary, ApiError> {
        let failed = |error| cannot_write(&self.path, &error);
        let mut timeline = Timeline::new(BufWriter::new(&self.file)).map_err(failed)?;
        let (mut summary, began) = (Summary::new(&self.path, self.interval_ms), Instant::now());
        let progress = |text: &str| {
            if shows_progress {
                let _ = write!(io::stderr(), "\r\x1b[K{text}");
            }
        };
        loop {
            match client::receive(&self.connection).map(|(reply, _)| reply) {
                Ok(Reply::Trace { node, batch }) => {
                    summary.add(&node, &batch);
                    timeline.add(&node, batch.records).map_err(failed)?;
                    let (seconds, tracks) = (began.elapsed().as_secs(), timeline.tracks_made());
                    progress(&format!("{seconds} s recorded, {tracks} tracks"));
                }
                Ok(Reply::TraceLost { node, why }) => summary.lose(&node, &why),
                Ok(Reply::Done { .. }) => break,
                Ok(other) => return Err(odd(&other)),
                Err(error) => {
                    summary.lose("all nodes", &error.to_string());
                    break;
                }
            }
        }
        progress("");
        timeline.finish().map_err(failed)?;
        summary.duration_us = began.elapsed().as_micros().try_into().unwrap_or(u64::MAX);
        Ok(summary)
    }
}
