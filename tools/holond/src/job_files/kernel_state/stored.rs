//! Keeps the kernel state of a job in a checkpoint.

use super::format::{Origin, State};
use super::rebuild::{Place, Rebuild};
use super::survey::{self, Survey};
use super::system_v;
use crate::cluster::table::store::STATE_DIR;
use crate::host::ipc;
use crate::host::rights::as_user;
use crate::host::users::Account;
use crate::job::init_handle::InitHandle;
use crate::job_files::blocked::{Blocked, Cause};
use crate::job_files::candidate::{open_regular, Candidate};
use crate::job_files::copy::receive::Allocate;
use crate::job_files::copy::stored::{fill, save_content};
use crate::job_files::stubs::Renumbered;
use crate::job_files::JobFiles;
use crate::job_files::{arriving, Audience};
use anyhow::{ensure, Context, Result};
use holon_checkpoint_file::{Content, Reader, Writer};
use holon_filetree::Capacity;
use nix::sys::statfs::{fstatfs, TMPFS_MAGIC};
use serde::{Deserialize, Serialize};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

const SECTION: &str = "kernel-state";

/// The section, which is absent if it would be empty.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Saved {
    state: State,
    /// One for each of its files.
    contents: Vec<Content>,
}

/// Adds the blocks of large files while the job runs, so that the freeze has to write only those
/// that have changed. A file of another user may turn out to be unfit for an export.
pub(crate) fn save_ahead(job: &Candidate, writer: &mut Writer) -> Result<(), Blocked> {
    const SECTORS_MIN: u64 = (4 << 20) / 512;
    let Survey { state, files } = survey::of(job, false)?;
    for (it, file) in state.files.iter().zip(&files) {
        let is_large = file.metadata().is_ok_and(|data| data.blocks() >= SECTORS_MIN);
        if is_large && it.has_content() && it.owner.0 == job.record.account.uid {
            save_content(writer, file).map_err(|error| Blocked::new(Cause::Job, error))?;
        }
    }
    Ok(())
}

/// The job must be frozen. Returns the size of the content. With the `tables` of its namespace, a
/// job that has no state takes less time.
pub(crate) fn save(
    job: &Candidate,
    writer: &mut Writer,
    audience: Audience,
    tables: Option<&ipc::Tables>,
) -> Result<u64, Blocked> {
    if tables.is_some_and(|tables| survey::is_empty(job, tables)) {
        return Ok(0);
    }
    let (mut survey, account) = (survey::of(job, true)?, &job.record.account);
    if audience == Audience::User && account.uid != 0 {
        check_readable(&mut survey, account).map_err(|error| {
            Blocked::new(Cause::Job, error)
                .fix("leave out --to, so that the cluster keeps the checkpoint")
        })?;
    }
    write(survey, writer).map_err(|error| Blocked::new(Cause::Job, error))
}

fn write(Survey { state, files }: Survey, writer: &mut Writer) -> Result<u64> {
    let contents = state.files.iter().zip(&files).map(|(it, file)| match it.has_content() {
        true => save_content(writer, file).with_context(|| format!("cannot save {it}")),
        false => Ok(Content::default()),
    });
    let contents = contents.collect::<Result<Vec<_>>>()?;
    let len = contents.iter().map(Content::stored_len).sum();
    if !state.is_empty() {
        writer.section(SECTION, &Saved { state, contents })?;
    }
    Ok(len)
}

/// The content of the shared memory and the deleted files in a checkpoint.
pub(crate) fn contents(reader: &Reader) -> Result<Vec<Content>> {
    Ok(reader.optional_section::<Saved>(SECTION)?.unwrap_or_default().contents)
}

/// An owner could always change the permissions.
pub(super) fn check_readable(survey: &mut Survey, account: &Account) -> Result<()> {
    for header in survey.state.headers() {
        let is_own = [header.owner.0, header.creator.0].contains(&account.uid);
        ensure!(is_own, "the System V object {} belongs to another user", header.id);
    }
    let all = survey.state.files.iter().zip(&survey.files);
    for (it, file) in all.filter(|(it, _)| it.has_content() && it.owner.0 != account.uid) {
        as_user(account, || Ok(open_regular(file)?))
            .with_context(|| format!("{} cannot read {it}", account.name))?;
    }
    Ok(())
}

impl Saved {
    /// Reads and checks the section, and changes nothing.
    pub(crate) fn read(reader: &Reader) -> Result<Self> {
        let this: Self = reader.optional_section(SECTION)?.unwrap_or_default();
        this.state.check_limits()?;
        ensure!(this.contents.len() == this.state.files.len(), "the content of a file is missing");
        let (mut in_memory, mut total) = (0_u64, 0_u64);
        for (file, content) in this.state.files.iter().zip(&this.contents) {
            reader.check(content)?;
            ensure!(!file.has_content() || content.len() == file.len, "{file} has a wrong length");
            total = total.saturating_add(content.stored_len());
            if !matches!(file.identity.origin, Origin::Deleted { .. }) {
                in_memory = in_memory.saturating_add(content.stored_len());
            }
        }
        // A job that is being saved still occupies the space that its restore would need.
        if reader.is_draft() {
            return Ok(this);
        }
        let node = nix::sys::sysinfo::sysinfo()?;
        ensure!(
            in_memory <= node.ram_total() + node.swap_total(),
            "its {} MiB of shared memory exceed the memory of this node",
            in_memory >> 20
        );
        ensure!(
            total - in_memory <= node.ram_total().max(Capacity::available_for(STATE_DIR)),
            "this node has no room for its {} MiB of deleted files",
            (total - in_memory) >> 20
        );
        Ok(this)
    }

    /// Reduces it to what the user could have created.
    pub(crate) fn confine(&mut self, account: &Account) -> Result<()> {
        self.state.confine(account, system_v::setting("msgmnb")?)
    }

    /// Recreates the state, after the job's other files and before its processes.
    pub(crate) fn restore(
        &self,
        it: &JobFiles,
        reader: &Reader,
        init: &Arc<InitHandle>,
        account: &Account,
    ) -> Result<Vec<Renumbered>> {
        if self.state.is_empty() {
            return Ok(Vec::new());
        }
        let mut rebuild = Rebuild::new(Place::new(init.pid, account)?);
        let by_init = arriving::allocator(it, init.clone());
        let on_write: Allocate = Box::new(|_, _, _| Ok(()));
        for (file, content) in self.state.files.iter().zip(&self.contents) {
            let Some(copy) = rebuild.create(file)? else { continue };
            let filled = match fstatfs(&copy)?.filesystem_type() == TMPFS_MAGIC {
                true => fill(reader, content, &copy, &by_init),
                // Root could exceed the user's disk quota.
                false => as_user(account, || fill(reader, content, &copy, &on_write)),
            };
            filled.with_context(|| format!("cannot restore {file}"))?;
        }
        rebuild.install(it, init.instance.job, &self.state)
    }
}
