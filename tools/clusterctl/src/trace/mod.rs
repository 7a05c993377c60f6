//! `job trace` and `run --trace`: writes a job's timeline to a file, and prints a summary.

mod recorder;
mod summary;
mod timeline;

use crate::args::{Args, TraceArgs};
use crate::output;
use holon_api::trace::TraceSpec;
use holon_api::{ApiError, Code};
use nix::sys::signal::{SigSet, Signal};
use recorder::Recorder;
use std::io::IsTerminal;
use std::net::Shutdown;
use std::path::Path;

/// Executes `job trace`; its exit status.
pub(crate) fn job(args: &Args, trace: &TraceArgs) -> Result<u8, ApiError> {
    let job = crate::job::number(args, &trace.job)?;
    let path = trace.file.clone().unwrap_or_else(|| format!("job-{job}.trace.json").into());
    let spec =
        TraceSpec { job: Some(job), interval_ms: trace.interval, duration_ms: trace.duration };
    let recorder = Recorder::start(args, spec, &path)?;
    let socket = recorder.socket()?;
    let signals: SigSet = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP].into_iter().collect();
    let _ = signals.thread_block();
    std::thread::spawn(move || {
        let _ = signals.wait();
        let _ = socket.shutdown(Shutdown::Write);
        // A second signal does not wait for the daemon's last records.
        let _ = signals.wait();
        let _ = socket.shutdown(Shutdown::Both);
    });
    output::note(&format!("Tracing job {job} into {}; press Ctrl-C to stop.", path.display()));
    let summary = recorder.record(std::io::stderr().is_terminal())?;
    output::outcome(args, &summary, summary::Summary::text)?;
    Ok(if summary.is_complete() { 0 } else { Code::Partial.status() })
}

/// Traces the job that `run` starts with the ID that it is given. The job's output and exit status
/// are not affected: the summary, or an error during the recording, goes to stderr.
pub(crate) fn around(
    args: &Args,
    path: &Path,
    interval_ms: u64,
    run: impl FnOnce(u64) -> Result<u8, ApiError>,
) -> Result<u8, ApiError> {
    let failed = |error: ApiError| error.with_code(Code::RunFailed);
    let spec = TraceSpec { job: None, interval_ms, duration_ms: None };
    let recorder = Recorder::start(args, spec, path).map_err(failed)?;
    let (id, socket) = (recorder.id, recorder.socket().map_err(failed)?);
    let recording = std::thread::spawn(move || recorder.record(false));
    let result = run(id);
    let _ = socket.shutdown(Shutdown::Write);
    match recording.join() {
        Ok(Ok(summary)) if result.is_ok() => output::note(summary.text().trim_end()),
        Ok(Err(error)) => output::error(args, &error),
        Ok(Ok(_)) | Err(_) => {}
    }
    result
}
