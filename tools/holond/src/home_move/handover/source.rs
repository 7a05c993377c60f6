//! The old home's part of a handover.

use super::target::{CheckProcesses, ResumeProcesses, WriteProcesses};
use super::Steps;
use crate::checkpoint::save;
use crate::cluster::Cluster;
use crate::home_move::HomeMoves;
use crate::job::lifecycle::end;
use crate::job_files::blocked::{Blocked, Cause};
use crate::job_files::candidate::Candidate;
use crate::job_files::copy::send::Sender;
use crate::job_files::{kernel_state, stubs, Progress};
use crate::kernel::save::Saving;
use crate::rpc::ACTION_TIME;
use crate::volume;
use anyhow::{anyhow, Result};
use holon_api::ProcessId;
use holon_checkpoint_file::{Pipeline, Sink, Writer};
use std::sync::Arc;
use std::time::Duration;

/// Shared memory is copied again before the freeze while a pass sends more than this.
const SETTLED_LEN_MAX: u64 = 256 << 10;
const PASSES_MAX: u32 = 3;

/// The file on the new home.
struct Remote {
    cluster: Arc<Cluster>,
    job: u32,
    to: u32,
}

impl Sink for Remote {
    fn write_at(&mut self, position: u64, bytes: &[u8]) -> Result<()> {
        let Self { cluster, job, to } = self;
        Pipeline::BETWEEN_NODES.send_bytes(position, bytes, |offset, blob| {
            let request = WriteProcesses { job: *job, offset };
            let written = cluster.call_with_blob(*to, &request, blob, ACTION_TIME);
            written.map_err(|error| anyhow!("{}: {error}", cluster.node.config.name(*to)))
        })
    }

    /// The file is of no use after a crash.
    fn sync(&mut self) -> Result<()> {
        Ok(())
    }
}

/// One attempt, for which the new home has created the job's init.
pub(crate) struct Handover<'a> {
    it: &'a HomeMoves,
    job: &'a Candidate,
    to: u32,
    requester: u32,
    writer: Writer,
    progress: Progress<'a>,
}

impl<'a> Handover<'a> {
    pub(crate) fn new(
        it: &'a HomeMoves,
        job: &'a Candidate,
        (to, requester): (u32, u32),
        progress: Progress<'a>,
    ) -> Result<Self, Blocked> {
        let remote = Remote { cluster: it.cluster.clone(), job: job.record.job, to };
        let writer =
            Writer::create(Box::new(remote)).map_err(|error| Blocked::new(Cause::Target, error))?;
        Ok(Self { it, job, to, requester, writer, progress })
    }

    /// Does what keeps work out of the downtime.
    pub(crate) fn send_ahead(&mut self, sender: &mut Sender<'_>) -> Result<(), Blocked> {
        let Self { it, job, to, requester, progress, .. } = *self;
        let saving = Saving::begin(job.record.job).map_err(|error| self.blocked(error))?;
        let (_, frozen) = save::freeze(&it.checkpoints, job, &saving, requester)?;
        let mut steps = Steps::since(job.record.job, frozen.since);
        steps.note("first freeze");
        let saved = save::processes(job, (&saving, &frozen), true, &mut self.writer, progress);
        drop(saving);
        saved.and_then(|()| self.writer.commit()).map_err(|error| self.blocked(error))?;
        steps.note("private memory");
        progress("syncing its volumes".into());
        sync(job)?;
        steps.note("sync");
        for _ in 0..PASSES_MAX {
            let before = sender.copied_bytes();
            kernel_state::transfer::send(&it.files, job, to, sender)?;
            let len = sender.copied_bytes() - before;
            steps.note(&format!("{} KiB of shared memory", len >> 10));
            if len <= SETTLED_LEN_MAX {
                break;
            }
        }
        Ok(())
    }

    /// Moves the processes and the volumes, and returns the downtime. `finish_copy` sends the other
    /// files of the frozen job. Whatever the result, the move has to be settled afterwards.
    pub(crate) fn finish(
        mut self,
        finish_copy: impl FnOnce(ProcessId) -> Result<(), Blocked>,
    ) -> Result<Duration, Blocked> {
        let Self { it, job, to, requester, progress, .. } = self;
        let number = job.record.job;
        let saving = Saving::begin(number).map_err(|error| self.blocked(error))?;
        let (root, frozen) = save::freeze(&it.checkpoints, job, &saving, requester)?;
        let mut steps = Steps::since(number, frozen.since);
        steps.note("freeze");
        let commit = while_syncing(job, || {
            job.freeze_links()?;
            stubs::save(job, &mut self.writer).map_err(|error| self.blocked(error))?;
            steps.note("open files");
            finish_copy(root)?;
            steps.note("files and shared memory");
            let saved = save::processes(job, (&saving, &frozen), false, &mut self.writer, progress);
            let commit = saved.and_then(|()| self.writer.commit());
            steps.note("private memory");
            commit.map_err(|error| self.blocked(error))
        })?;
        steps.note("sync");
        it.files.ask_target(to, &CheckProcesses { job: number, commit }, &[])?;
        steps.note("check");
        progress(format!("moving its volumes to {}", it.node.config.name(to)));
        saving.leave().map_err(|error| self.blocked(error))?;
        end::forget(&it.jobs, number, job.record.restarts())
            .map_err(|error| self.blocked(error))?;
        steps.note("kill");
        // The new home asks for this again, and can take the synced volumes by force.
        if let Err(error) = volume::release(&it.cluster, job.record.volumes()) {
            log::warn!("job {number}: {error:#}");
        }
        steps.note("release");
        it.files.ask_target(to, &ResumeProcesses { job: number }, &[])?;
        steps.note("resume");
        Ok(frozen.since.elapsed())
    }

    fn blocked(&self, error: anyhow::Error) -> Blocked {
        Blocked::new(if self.writer.is_broken() { Cause::Target } else { Cause::Job }, error)
    }
}

/// Unlike the unmount, this reports a write that has failed.
fn sync(job: &Candidate) -> Result<(), Blocked> {
    volume::sync(job.record.volumes(), job.init.pid).map_err(|why| Blocked::new(Cause::Job, why))
}

fn while_syncing<T>(
    job: &Candidate,
    work: impl FnOnce() -> Result<T, Blocked>,
) -> Result<T, Blocked> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || sync(job));
        let done = work()?;
        let synced = thread.ok().and_then(|it| it.join().ok());
        synced.unwrap_or_else(|| sync(job)).map(|()| done)
    })
}
