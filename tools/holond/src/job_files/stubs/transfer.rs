//! Takes a job's stubs and file identities to its new home, or into a checkpoint and back.

use super::create;
use super::identities::{self, OpenFile, Renumbered};
use super::listing::{self, Directory};
use crate::cluster::record::files::Location;
use crate::host::rights;
use crate::job::carried::Place;
use crate::job_files::arriving;
use crate::job_files::blocked::{refusal, Blocked, Cause};
use crate::job_files::candidate::Candidate;
use crate::job_files::JobFiles;
use crate::rpc::request;
use anyhow::{Context, Result};
use holon_checkpoint_file::{Reader, Writer};
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const IDENTITIES_SECTION: &str = "identities";
const STUBS_SECTION: &str = "stubs";

/// What a job needs beside the copies of its files.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Continuity {
    files: Vec<OpenFile>,
    /// Empty for a job that was started as a portable one, and so has never seen other files.
    surroundings: Vec<Directory>,
}

/// Sent during the freeze, when the copy is complete.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct SetContinuity {
    job: u32,
    value: Continuity,
    /// Whether the job has a disk node to wait for.
    waits: bool,
}
request!(SetContinuity => ());

/// Registers the request handler of this module.
pub(crate) fn register(handle: &Arc<JobFiles>) {
    handle.cluster.handlers.add(handle, |it, SetContinuity { job, value, waits }, _| {
        let unnamed = arriving::copies(it, job).map_err(refusal)?.lock().renumbered.clone();
        value.apply(it, job, waits, &unnamed).map_err(refusal)
    });
}

/// Completes the files of a frozen job on its new home.
pub(crate) fn send(
    it: &JobFiles,
    job: &Candidate,
    to: u32,
    has_unnamed: bool,
) -> Result<(), Blocked> {
    let record = &job.record;
    let mut value = Continuity::of(job).map_err(|error| Blocked::new(Cause::Job, error))?;
    // Temporary files keep their numbers in a move, whose target may run the previous release.
    let has_no_aliases =
        || !has_unnamed && job.device.aliases(record.job).is_ok_and(|all| all.is_empty());
    if record.carried.is_empty() && value.surroundings.is_empty() && has_no_aliases() {
        return Ok(());
    }
    if record.disk_node() == Some(to) {
        value.surroundings.clear();
    }
    let waits = record.files != Location::Portable;
    it.ask_target(to, &SetContinuity { job: record.job, value, waits }, &[])
}

/// Adds the sections for a frozen job to a checkpoint.
pub(crate) fn save(job: &Candidate, writer: &mut Writer) -> Result<()> {
    let Continuity { files, surroundings } = Continuity::of(job)?;
    writer.section(IDENTITIES_SECTION, &files)?;
    writer.section(STUBS_SECTION, &surroundings)
}

impl Continuity {
    fn of(job: &Candidate) -> Result<Self> {
        let mut carried = job.carried_paths();
        // A shared disk can have another device number on each node.
        carried.extend(job.record.volumes().iter().map(|name| crate::volume::mount_point(name)));
        carried.extend(crate::job::namespaces::scratch(&job.record).paths);
        let surroundings = match job.record.is_portable() {
            true => create::stored(&job.root()),
            false => listing::around(job, &carried),
        };
        Ok(Self {
            files: identities::of_open_files(job, &carried)
                .context("cannot read the inode numbers of its files")?,
            surroundings: surroundings.context("cannot list the files that it leaves behind")?,
        })
    }

    /// Reads and validates the sections of a checkpoint.
    pub(crate) fn read(reader: &Reader) -> Result<Self> {
        let files: Vec<_> = reader.section(IDENTITIES_SECTION)?;
        identities::check(&files).context("its list of open files is damaged")?;
        let mut surroundings: Vec<_> = reader.section(STUBS_SECTION)?;
        listing::check(&surroundings).context("its list of stubs is damaged")?;
        listing::confine(&mut surroundings);
        Ok(Self { files, surroundings })
    }

    /// The paths of the files that the job in a checkpoint has open or mapped.
    pub(crate) fn open_paths(reader: &Reader) -> Result<Vec<PathBuf>> {
        let files: Option<Vec<OpenFile>> = reader.optional_section(IDENTITIES_SECTION)?;
        Ok(files.into_iter().flatten().map(|it| OsString::from(it.path).into()).collect())
    }

    /// Applies it to a restored job that has all its files, and no process yet.
    pub(crate) fn install(&self, it: &JobFiles, job: u32, unnamed: &[Renumbered]) -> Result<()> {
        let waits = it.cluster.job(job).is_some_and(|it| it.disk_node().is_some());
        self.apply(it, job, waits, unnamed)
    }

    fn apply(&self, it: &JobFiles, job: u32, waits: bool, unnamed: &[Renumbered]) -> Result<()> {
        let device = it.node.device.as_ref().context("the module is not loaded")?;
        let known = it.cluster.job(job).zip(it.jobs.inits.get(job));
        let (record, init) = known.context("the job has ended")?;
        let root = File::open(format!("/proc/{}/root", init.pid))?;
        let aliases = rights::as_user(&record.account, || {
            Ok(identities::aliases(&root, &self.files, unnamed))
        })?;
        device.set_aliases(job, &aliases).context("cannot set the job's inode numbers")?;
        if self.surroundings.is_empty() {
            return Ok(());
        }
        let trap = |entry: &File, kind, path: &Path| {
            let added = device.add_trap(job, entry, kind, path);
            added.with_context(|| format!("cannot make a stub of {}", path.display()))
        };
        create::create(&root, &self.surroundings, &trap)
            .context("cannot create the job's stubs")?;
        for (index, carried) in record.carried.iter().enumerate() {
            let copy = Place::of(&it.node, &record, index).copy();
            if carried.is_partial && copy.try_exists()? {
                create::trap_in_copy(&copy, carried.path(), &trap)?;
            }
        }
        device.set_stubs_wait(job, waits).context("cannot activate the job's stubs")
    }
}
