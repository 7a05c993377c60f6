//! Reads a stored checkpoint that a lender may have written.

use super::saved::Saved;
use crate::checkpoint::Checkpoints;
use crate::cluster::record::JobRecord;
use crate::job_files::Audience;
use anyhow::{ensure, Result};
use holon_checkpoint_file::Reader;

/// Confines it like an exported file, and also to what the job had when it was started.
pub(super) fn read<'a>(it: &Checkpoints, reader: &'a Reader, job: &JobRecord) -> Result<Saved<'a>> {
    let account = job.command_account();
    ensure!(account.sandbox.is_some(), "the record of the job has no sandbox");
    let mut saved = Saved::read(&it.files.digests, reader, &account, Audience::User)?;
    saved.job.node = it.node.config.name(job.home);
    saved.files.bind(&it.files, job)?;
    saved.confine(&account, &job.limits)?;
    Ok(saved)
}
