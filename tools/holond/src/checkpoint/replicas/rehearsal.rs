//! Checks the copy of a tandem job while the lease of its silent home runs out.
//!
//! The result is discarded. The takeover makes the same checks, but then finds the job's programs
//! and libraries read and hashed, which its clients would otherwise wait for.

use super::disk;
use crate::checkpoint::{restore, Checkpoints};
use crate::cluster::record::{JobRecord, JobState};
use crate::host::tasks;
use anyhow::{anyhow, Result};
use holon_checkpoint_file::{Commit, Reader};
use std::fs::File;
use std::sync::Arc;

/// Starts the rehearsals that are due. It does not block.
pub(crate) fn tick(it: &Arc<Checkpoints>) {
    let jobs = take_due(it);
    if jobs.is_empty() {
        return;
    }
    let it = it.clone();
    tasks::spawn(move || {
        // A rehearsal would only slow down a takeover that has begun.
        for job in jobs.iter().take_while(|job| it.replicas.progress(job.job).is_none()) {
            if let Err(error) = rehearse(&it, job) {
                log::debug!("job {}: cannot rehearse its restore: {error:#}", job.job);
            }
        }
    });
}

/// The tandem jobs of which this node has a copy, once for each failure of their home.
pub(super) fn take_due(it: &Checkpoints) -> Vec<JobRecord> {
    let mut jobs: Vec<JobRecord> = {
        let state = it.cluster.state();
        let is_stranded = |job: &&JobRecord| {
            job.checkpoints.tandem
                && job.state() == JobState::Running
                && state.down_since.contains_key(&job.home)
                && job.checkpoints.holders().contains(&it.node.own())
        };
        state.jobs.all().filter(is_stranded).cloned().collect()
    };
    let now = jobs.iter().map(|job| job.job).collect();
    let before = std::mem::replace(&mut *it.replicas.rehearsed.lock(), now);
    jobs.retain(|job| !before.contains(&job.job));
    jobs
}

fn rehearse(it: &Checkpoints, job: &JobRecord) -> Result<()> {
    let Some(last) = job.checkpoints.last.as_ref().filter(|last| !last.is_untrusted) else {
        return Ok(());
    };
    let file = File::open(disk::path(&it.node, job.job, last.file))?;
    // A later checkpoint is likely to be restored, so verifying this one would be wasted.
    let commit = Commit { len: last.len, digest: last.digest.clone() };
    let reader = Reader::open_received(file, &commit)?;
    restore::check_run(it, &reader, job).map(drop).map_err(|error| anyhow!("{}", error.why))
}
