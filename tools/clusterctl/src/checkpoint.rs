//! `checkpoint` and `restore`.

use crate::args::{Args, CheckpointArgs, RestoreArgs, RestoreOptions, RunArgs};
use crate::commands::{done, odd};
use crate::{client, job, lists, output, run, table, text};
use holon_api::frame::Connection;
use holon_api::id::JobRef;
use holon_api::request::{CheckpointRequest, Reply, Request};
use holon_api::rows::JobSaved;
use holon_api::{ApiError, Code};
use holon_filetree::discard::remove_own;
use holon_filetree::publish::{Draft, Existing};
use nix::sys::signal::{SigSet, Signal};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{fchown, OpenOptionsExt};
use std::path::Path;

/// Executes `checkpoint`.
pub(crate) fn save(args: &Args, it: &CheckpointArgs) -> Result<(), ApiError> {
    let (job, reset_connections) = (job::number(args, &it.job)?, it.reset_connections);
    match &it.to {
        Some(path) => {
            output::outcome(args, &write_file(args, job, path, it.stop, reset_connections)?, |it| {
                summary(it, path)
            })
        }
        None => stored(
            args,
            CheckpointRequest::Store { job, reset_connections },
            &format!("job {job} saved as"),
        ),
    }
}

/// Executes `restore`.
pub(crate) fn restore(args: &Args, it: &RestoreArgs) -> Result<(), ApiError> {
    let name = it.source.display();
    let usage = |why| ApiError::new(Code::Usage, format!("cannot restore {name}"), why);
    let job = it.source.to_str().and_then(|text| text.parse::<JobRef>().ok());
    // A job often has the name of its program or of its directory.
    let is_file = is_checkpoint(&it.source);
    match job.map(|job| job::number(args, &job)) {
        Some(Ok(job)) if is_file => Err(usage("it could mean a file or a job").fix(format!(
            "write ./{name} for the file, or run `clusterctl restore {job}` in another directory"
        ))),
        Some(Ok(_)) if it.options.is_some() => Err(usage("the options apply only to a file")),
        Some(Ok(job)) => {
            let request = CheckpointRequest::RollBack { job, previous: it.previous };
            stored(args, request, &format!("job {job} continues from"))
        }
        Some(Err(error)) if error.code != Code::NotFound => Err(error),
        Some(Err(_)) if !it.source.exists() => {
            Err(usage("no file and no job has this name").with_code(Code::NotFound))
        }
        _ if it.previous => Err(usage("--previous applies only to a job")),
        _ => import(args, &it.source, it.options.clone().unwrap_or_default()),
    }
}

/// A named pipe must not block this.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(path)
}

pub(crate) fn is_checkpoint(path: &Path) -> bool {
    open(path).is_ok_and(|it| holon_checkpoint_file::is_checkpoint(&it))
}

fn stored(args: &Args, request: CheckpointRequest, lead: &str) -> Result<(), ApiError> {
    match client::ask_with_progress(args, &Request::Checkpoint(request))? {
        Reply::Checkpoint(it) => output::outcome(args, &it, |it| {
            format!("{lead} checkpoint {}\n", lists::checkpoint(it))
        }),
        other => Err(odd(&other)),
    }
}

/// Saves a job to a file. SIGINT and SIGTERM stay blocked in the calling thread.
pub(crate) fn write_file(
    args: &Args,
    job: u32,
    path: &Path,
    stop: bool,
    reset_connections: bool,
) -> Result<JobSaved, ApiError> {
    let cannot_write =
        |error| ApiError::new(Code::Failure, format!("cannot write {}", path.display()), error);
    let owner = job::owner(args, job)?.filter(|_| nix::unistd::geteuid().is_root());
    let connection = client::connect(args)?;
    cancel_on_signal(&connection).map_err(cannot_write)?;
    let mut draft = draft_for(path).map_err(cannot_write)?;
    // Root restores a file as its owner, and a user's job must not come back as root's.
    let owned = fchown(&draft.file, owner, None).map_err(cannot_write);
    let request = Request::Checkpoint(CheckpointRequest::Export { job, stop, reset_connections });
    let sent = owned.and_then(|()| client::send(&connection, &request, &[draft.file.as_raw_fd()]));
    let (is_sent, name) = (sent.is_ok(), draft.path.display().to_string());
    let is_empty = || draft.file.metadata().is_ok_and(|it| it.len() == 0);
    let saved = match sent.and_then(|()| client::receive_after_progress(&connection)) {
        Ok(Reply::JobSaved(saved)) => saved,
        Ok(other) => return Err(odd(&other)),
        // Only the reply may be lost, in which case this is all that remains of the job.
        Err(error) if stop && is_sent && error.code != Code::Refused && !is_empty() => {
            return Err(error.fix(format!("if the job has ended, try `clusterctl restore {name}`")));
        }
        Err(error) => {
            let _ = remove_own(&draft.path);
            return Err(error);
        }
    };
    let renamed = draft.rename(path, Existing::Replace);
    renamed.map_err(|it| cannot_write(it).fix(format!("the checkpoint is in {name}")))?;
    let _ = draft.sync_directory();
    Ok(saved)
}

/// Lets the daemon decide the outcome of an interrupted export, because the job may just have been
/// stopped. A second signal ends this process.
fn cancel_on_signal(connection: &Connection) -> io::Result<()> {
    let signals = SigSet::from_iter([Signal::SIGINT, Signal::SIGTERM]);
    let socket = connection.socket().try_clone()?;
    signals.thread_block()?;
    let wait = move || {
        let _ = (signals.wait(), socket.shutdown(std::net::Shutdown::Write), signals.wait());
        std::process::exit(Code::Cancelled.status().into())
    };
    std::thread::Builder::new().spawn(wait).map(drop)
}

/// The draft outlives an error, because it may be all that remains of the job. Its directory need
/// not be readable, so a failure to sync that is ignored.
fn draft_for(target: &Path) -> io::Result<Draft> {
    if fs::symlink_metadata(target).is_ok_and(|it| !it.is_file()) {
        return Err(io::Error::other("it exists and is not a regular file"));
    }
    let mut prefix = std::path::absolute(target)?.into_os_string();
    prefix.push(".part-");
    let mut draft = Draft::create(prefix)?;
    draft.is_kept = true;
    // The file must have a name on disk before the job is stopped.
    let _ = draft.sync_directory();
    Ok(draft)
}

fn summary(it: &JobSaved, path: &Path) -> String {
    let (size, total) = (table::size(it.total_bytes), text::ms(it.total_us));
    let fate = match it.stopped {
        true => "the job is stopped".into(),
        false => format!("paused {}", text::ms(it.pause_us)),
    };
    format!("job {} saved to {}: {size} in {total}, {fate}\n", it.job, path.display())
}

fn import(args: &Args, path: &Path, options: RestoreOptions) -> Result<(), ApiError> {
    let what = format!("cannot restore {}", path.display());
    let file = open(path).map_err(|error| {
        let is_missing = error.kind() == io::ErrorKind::NotFound;
        ApiError::new(if is_missing { Code::NotFound } else { Code::Failure }, &what, error)
    })?;
    restore_file(args, &file, what, options)
}

/// Starts a job from a checkpoint file. `what` begins the message of a refusal.
pub(crate) fn restore_file(
    args: &Args,
    file: &File,
    what: String,
    options: RestoreOptions,
) -> Result<(), ApiError> {
    let RestoreOptions { check, name, memory, cpus, uid } = options;
    let run = RunArgs { name, memory, cpus, uid, detach: true, ..RunArgs::default() };
    let spec = Box::new(run::spec(&run)?);
    let request = Request::Checkpoint(CheckpointRequest::Import { spec, only_check: check });
    let connection = client::connect(args)?;
    client::send(&connection, &request, &[file.as_raw_fd()])?;
    match client::receive_after_progress(&connection).map_err(|it| ApiError { what, ..it })? {
        Reply::Started { job, .. } => {
            output::outcome(args, &serde_json::json!({ "job": job }), |_| format!("{job}\n"))
        }
        reply => done(args, reply),
    }
}
