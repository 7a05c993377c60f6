//! Saves a job to a file that a client has opened, on the job's home or on any other node.
//!
//! A thread with the client's credentials does the writing. Quotas therefore apply, and a file
//! system that hangs cannot keep the job frozen.

mod direct;
mod queue;

use super::save;
use super::Checkpoints;
use crate::host::rights::as_user;
use crate::host::tasks;
use crate::host::users::Account;
use crate::job_files::blocked::refusal;
use crate::job_files::Audience;
use crate::rpc::request;
use anyhow::{anyhow, ensure, Context, Result};
use holon_api::rows::JobSaved;
use holon_api::ApiError;
use holon_checkpoint_file::{Buffer, Sink, Writer};
use parking_lot::Mutex;
use queue::{Queue, Step};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long one write or sync of the client's file may take.
const WRITE_TIME: Duration = Duration::from_secs(100);

/// Asks a job's home to save it to a [`Destination`] of the sender.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ExportJob {
    pub(crate) job: u32,
    pub(crate) destination: u64,
    pub(crate) requester: u32,
    pub(crate) stop: bool,
    #[serde(default)]
    pub(crate) reset_connections: bool,
}
request!(ExportJob => JobSaved);

/// Asks what the [`ExportJob`] for a destination is doing; `None` if none is in progress.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetExportProgress(pub(crate) u64);
request!(GetExportProgress => Option<String>);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct WriteExport {
    destination: u64,
    step: Step,
    /// Whether a write may bypass the page cache.
    #[serde(default)]
    is_direct: bool,
}
request!(WriteExport => ());

/// The exports in which this node takes part, by the ID of their destination.
#[derive(Default)]
pub(crate) struct Exports {
    queues: Mutex<HashMap<u64, Arc<Mutex<Queue>>>>,
    progress: Mutex<HashMap<u64, String>>,
}

/// A client's file. Dropping this cancels an export that is not complete.
pub(crate) struct Destination<'a> {
    exports: &'a Exports,
    pub(crate) id: u64,
}

impl<'a> Destination<'a> {
    pub(crate) fn new(it: &'a Checkpoints, file: File, client: Account) -> Result<Self> {
        let (queue, worker) = Queue::new();
        let serve = move || {
            if let Err(error) = as_user(&client, || worker.serve(file)) {
                worker.fail(error);
            }
        };
        ensure!(tasks::spawn(serve), "cannot create a thread");
        let id = RandomState::new().hash_one(());
        it.exports.queues.lock().insert(id, Arc::new(Mutex::new(queue)));
        Ok(Self { exports: &it.exports, id })
    }
}

impl Drop for Destination<'_> {
    fn drop(&mut self) {
        self.exports.queues.lock().remove(&self.id);
    }
}

/// A [`Destination`] as the job's home sees it.
struct Client {
    it: Arc<Checkpoints>,
    slot: u32,
    destination: u64,
    is_direct: bool,
}

impl Client {
    fn request(&self, step: Step) -> WriteExport {
        WriteExport { destination: self.destination, step, is_direct: self.is_direct }
    }

    fn send(&self, step: Step, bytes: &[u8]) -> Result<()> {
        let request = self.request(step);
        if self.slot == self.it.node.own() {
            return write(&self.it, &request, |buffer| buffer.assign(bytes));
        }
        self.it.files.ask_target(self.slot, &request, bytes).map_err(|it| anyhow!(it.error.why))
    }
}

impl Sink for Client {
    fn write_at(&mut self, position: u64, bytes: &[u8]) -> Result<()> {
        self.send(Step::Write(position), bytes)?;
        // This waits for the header, without which the job's directory would include this file.
        if position == 0 {
            self.send(Step::Write(0), &[])?;
        }
        Ok(())
    }

    fn write_buffer(&mut self, position: u64, buffer: &mut Buffer) -> Result<()> {
        if self.slot != self.it.node.own() {
            return self.write_at(position, buffer);
        }
        write(&self.it, &self.request(Step::Write(position)), |idle| std::mem::swap(idle, buffer))
    }

    fn bypass_cache(&mut self) {
        self.is_direct = true;
    }

    fn sync(&mut self) -> Result<()> {
        self.send(Step::Sync, &[])
    }
}

/// `fill` puts the data into the buffer of an earlier step.
fn write(it: &Checkpoints, request: &WriteExport, fill: impl FnOnce(&mut Buffer)) -> Result<()> {
    let queue = it.exports.queues.lock().get(&request.destination).cloned();
    let queue = queue.context("the client has disconnected")?;
    let step = (request.step, request.is_direct);
    let submitted = queue.lock().submit(step, fill, it.node.time(WRITE_TIME));
    submitted
}

/// A file is restored without a sandbox, so it must not have code from outside the cluster.
fn check_origin(it: &Checkpoints, job: u32) -> Result<(), ApiError> {
    let (why, fix) = match it.cluster.job(job) {
        Some(record) if record.checkpoints.lent.is_some() => (
            "it has been at a lender, whose code a restore of the file would run without a sandbox",
            "keep its checkpoints in the cluster; `clusterctl job fetch` copies its files",
        ),
        Some(record) if record.account.is_tenant => {
            ("it belongs to another cluster", "stop `clusterctl lend` to hand it back")
        }
        _ => return Ok(()),
    };
    Err(refusal(anyhow!(why)).fix(fix))
}

fn export(it: &Arc<Checkpoints>, request: &ExportJob, slot: u32) -> Result<JobSaved, ApiError> {
    let (ExportJob { job, destination, requester, stop, reset_connections }, began) =
        (request.clone(), Instant::now());
    check_origin(it, job)?;
    let progress = |line| drop(it.exports.progress.lock().insert(destination, line));
    progress("waiting for the job".into());
    let client = Client { it: it.clone(), slot, destination, is_direct: false };
    let mut writer = Writer::create(Box::new(client)).map_err(refusal)?;
    let options = save::Options { audience: Audience::User, requester, stop, reset_connections };
    let saved = save::take(it, job, &mut writer, &mut save::Memo::default(), options, &progress);
    let saved = saved.map_err(|blocked| blocked.error)?;
    let total_us = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
    let (pause_us, total_bytes) = (saved.pause_us, saved.commit.len);
    Ok(JobSaved { job, pause_us, total_us, total_bytes, stopped: stop })
}

/// Registers the request handlers of this module.
pub(crate) fn register(handle: &Arc<Checkpoints>) {
    let handlers = &handle.cluster.handlers;
    handlers.add(handle, |it, request: ExportJob, envelope| {
        let result = export(it, &request, envelope.from);
        it.exports.progress.lock().remove(&request.destination);
        let what = format!("cannot save job {}", request.job);
        result.map_err(|error| ApiError { what, ..error })
    });
    handlers.add(handle, |it, GetExportProgress(destination), _| {
        Ok(it.exports.progress.lock().get(&destination).cloned())
    });
    handlers.add(handle, |it, request: WriteExport, envelope| {
        write(it, &request, |buffer| buffer.assign(&envelope.blob)).map_err(refusal)
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::checkpoints::Lent;
    use crate::cluster::record::tests::record;

    #[test]
    fn foreign_code_is_not_exported() {
        let it = crate::daemon::tests::daemon().checkpoints.clone();
        let (mut returned, mut hosted) = (record(3, 0), record(4, 0));
        returned.checkpoints.lent = Some(Lent { run: 0, lender: "desk".into() });
        returned.forge().restarts = 1;
        hosted.account.is_tenant = true;
        for (job, why) in [(returned, "at a lender"), (hosted, "another cluster")] {
            let request = ExportJob {
                job: job.job,
                destination: 0,
                requester: 0,
                stop: false,
                reset_connections: false,
            };
            it.cluster.state().jobs.merge(job);
            assert!(export(&it, &request, 0).is_err_and(|error| error.why.contains(why)));
        }
    }
}
