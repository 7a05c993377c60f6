//! Reads a stored checkpoint that a lender may have written.

use super::saved::Saved;
use crate::cluster::record::JobRecord;
use crate::relocate::checkpoint::file::Reader;
use crate::relocate::checkpoint::Audience;
use crate::relocate::Relocator;
use anyhow::{ensure, Result};

/// Confines it like an exported file, and also to what the job had when it was started.
pub(super) fn read<'a>(it: &Relocator, reader: &'a Reader, job: &JobRecord) -> Result<Saved<'a>> {
    let account = job.command_account();
    ensure!(account.sandbox.is_some(), "the record of the job has no sandbox");
    let mut saved = Saved::read(&it.digests, reader, &account, Audience::User)?;
    saved.job.node = it.node.config.name(job.home);
    saved.files.bind(it, job)?;
    saved.confine(&account, &job.limits)?;
    Ok(saved)
}
