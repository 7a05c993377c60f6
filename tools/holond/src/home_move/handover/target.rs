//! The new home's part of a handover.

use super::Steps;
use crate::checkpoint::replicas::disk::require_room;
use crate::checkpoint::restore::device;
use crate::checkpoint::restore::processes::Processes;
use crate::cluster::record::JobRecord;
use crate::home_move::HomeMoves;
use crate::host::systemd;
use crate::job::init_handle::InitHandle;
use crate::job::namespaces::awaits_arrival;
use crate::job_files::arriving::{copies, receive};
use crate::job_files::blocked::refusal;
use crate::job_files::copy::{Op, BLOB_LEN_MAX};
use crate::job_files::stubs::Continuity;
use crate::rpc::request;
use crate::volume;
use anyhow::{anyhow, bail, ensure, Context, Result};
use holon_checkpoint_file::{unpack, Commit, Pipeline, Reader, Receiver};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::fs::{File, OpenOptions};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

const STARTED_OVER: &str = "the move has started over";

/// A `CopyFiles` whose blob is an LZ4 block. The buffers of a database compress well.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CopyPacked {
    pub(crate) job: u32,
    pub(crate) ops: Vec<Op>,
}
request!(CopyPacked => ());

/// Writes a part of the checkpoint file that has a job's processes. The blob is an LZ4 block.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct WriteProcesses {
    pub(super) job: u32,
    pub(super) offset: u64,
}
request!(WriteProcesses => ());

/// Asks whether the receiver can resume the frozen job. This is its last chance to refuse.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CheckProcesses {
    pub(super) job: u32,
    pub(super) commit: Commit,
}
request!(CheckProcesses => ());

/// Reports that the job's processes are dead on the sender, and has the receiver continue them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ResumeProcesses {
    pub(super) job: u32,
}
request!(ResumeProcesses => ());

/// What this node has of an arriving job's processes.
#[derive(Default)]
pub(crate) enum Stage {
    #[default]
    Nothing,
    Receiving(File, Receiver),
    Checked(Box<(Reader, Processes, Continuity)>),
    Running,
}

impl Stage {
    pub(crate) fn is_running(&self) -> bool {
        matches!(self, Self::Running)
    }

    fn write(&mut self, directory: &Path, offset: u64, packed: &[u8]) -> Result<()> {
        if matches!(self, Self::Nothing) && offset == 0 {
            let mut options = OpenOptions::new();
            options.read(true).write(true).mode(0o600).custom_flags(libc::O_TMPFILE);
            let receiver = Pipeline::BETWEEN_NODES.receiver(0..u64::MAX);
            *self = Self::Receiving(options.open(directory)?, receiver);
        }
        let Self::Receiving(file, receiver) = self else { bail!(STARTED_OVER) };
        receiver.append(offset, packed, |chunk| {
            require_room(file, chunk.len() as u64)?;
            Ok(file.write_all_at(chunk, offset)?)
        })
    }

    /// Opens the file, which cannot be written afterwards.
    fn open(&mut self, commit: &Commit) -> Result<Reader> {
        let Self::Receiving(file, _) = std::mem::take(self) else { bail!(STARTED_OVER) };
        Reader::open_received(file, commit).context("cannot read the copy of its memory")
    }
}

/// Registers the request handlers of this module.
pub(crate) fn register(handle: &Arc<HomeMoves>) {
    let handlers = &handle.cluster.handlers;
    handlers.add(handle, |it, CopyPacked { job, ops }, envelope| {
        // The last write of a batch can take it beyond its limit.
        let blob = unpack(&envelope.blob, 2 * BLOB_LEN_MAX).map_err(refusal)?;
        receive(&it.files, job, &ops, &blob).map_err(refusal)
    });
    handlers.add(handle, |it, WriteProcesses { job, offset }, envelope| {
        let stage = stage(it, job).map_err(refusal)?;
        let written = stage.lock().write(&it.node.state_dir, offset, &envelope.blob);
        written.context("cannot store its memory").map_err(refusal)
    });
    handlers.add(handle, |it, CheckProcesses { job, commit }, _| {
        check(it, job, &commit).map_err(refusal)
    });
    handlers.add(handle, |it, ResumeProcesses { job }, _| {
        let log = |error: &anyhow::Error| log::error!("cannot resume job {job}: {error:#}");
        resume(it, job).inspect_err(log).map_err(refusal)
    });
}

/// Fails if this node could not take a job's volumes.
pub(crate) fn check_volumes(it: &HomeMoves, record: &JobRecord) -> Result<()> {
    volume::problem_here(&it.cluster, record.volumes()).map_or(Ok(()), |why| Err(anyhow!(why)))
}

fn arriving(it: &HomeMoves, job: u32) -> Result<(JobRecord, Arc<InitHandle>)> {
    let record = it.files.expected(job)?;
    let is_awaited = |init: &Arc<InitHandle>| awaits_arrival(init.instance, &record);
    let init = it.jobs.inits.get(job).filter(is_awaited).filter(|_| !record.state().is_over());
    Ok((record, init.context("the job has been stopped")?))
}

fn check(it: &HomeMoves, job: u32, commit: &Commit) -> Result<()> {
    let (stage, (record, _)) = (stage(it, job)?, arriving(it, job)?);
    let mut stage = stage.lock();
    let reader = stage.open(commit)?;
    let processes = Processes::with_connections(&reader, job, Some(record.main_pid()))?;
    processes.check(device(&it.checkpoints)?, &reader, &record.account)?;
    processes.check_memory(record.resources).map_err(|error| anyhow!(error.why))?;
    let continuity = Continuity::read(&reader)?;
    check_volumes(it, &record)?;
    ensure!(it.cluster.has_quorum(), "it has no quorum");
    ensure!(!systemd::shutdown_has_begun(), "it is shutting down");
    *stage = Stage::Checked(Box::new((reader, processes, continuity)));
    Ok(())
}

fn resume(it: &HomeMoves, job: u32) -> Result<()> {
    let mut steps = Steps::since(job, std::time::Instant::now());
    let (stage, copies, (record, init)) =
        (stage(it, job)?, copies(&it.files, job)?, arriving(it, job)?);
    let (mut stage, copies) = (stage.lock(), copies.lock());
    // Once the processes have run, their images no longer match the volumes.
    let Stage::Checked(checked) = std::mem::take(&mut *stage) else { bail!(STARTED_OVER) };
    let (reader, processes, continuity) = *checked;
    volume::attach(&it.cluster, &record, init.instance, init.pid)?;
    steps.note("mount");
    ensure!(Arc::ptr_eq(&arriving(it, job)?.1, &init), STARTED_OVER);
    continuity.install(&it.files, job, &copies.renumbered)?;
    processes.start(device(&it.checkpoints)?, &reader, &record.account, &drop)?;
    steps.note("restore");
    *stage = Stage::Running;
    Ok(())
}

fn stage(it: &HomeMoves, job: u32) -> Result<Arc<Mutex<Stage>>> {
    let stage = it.incoming.stages.lock().get(&job).cloned();
    stage.context("its holond was restarted during the move")
}

#[cfg(test)]
mod tests {
    use super::*;
    use holon_checkpoint_file::{pack, Writer};

    #[test]
    fn only_the_announced_checkpoint_is_opened_and_only_once() -> Result<()> {
        let directory = tempfile::tempdir()?;
        let save = || {
            let path = directory.path().join("saved");
            let commit = Writer::create(Box::new(File::create(&path)?))?.commit()?;
            anyhow::Ok((commit, pack(&std::fs::read(path)?)))
        };
        let ((earlier, _), (commit, packed), mut stage) = (save()?, save()?, Stage::default());
        assert!(stage.write(directory.path(), 4096, &packed).is_err());
        stage.write(directory.path(), 0, &packed)?;
        assert!(stage.write(directory.path(), 0, &packed).is_err());
        assert!(stage.write(directory.path(), commit.len + 4096, &packed).is_err());
        assert!(stage.open(&earlier).is_err());
        stage.write(directory.path(), 0, &packed)?;
        assert!(stage.open(&commit).is_ok() && stage.open(&commit).is_err());
        assert!(Stage::Running.write(directory.path(), 0, &packed).is_err());
        Ok(())
    }
}
