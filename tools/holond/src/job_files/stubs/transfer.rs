//! Takes a job's stubs and file identities to its new home, or into a checkpoint and back.

use super::identities::{self, OpenFile, Renumbered};
use super::listing::{self, Directory};
use super::{absent, create};
use crate::cluster::record::files::Location;
use crate::cluster::record::JobRecord;
use crate::host::rights;
use crate::init::portable::{below, ABSENT_LISTING, STUB_LISTING};
use crate::init::software::Software;
use crate::job::carried::Place;
use crate::job::init_handle::InitHandle;
use crate::job_files::arriving;
use crate::job_files::blocked::{refusal, Blocked, Cause};
use crate::job_files::candidate::{link_to, Candidate};
use crate::job_files::copy::stub;
use crate::job_files::JobFiles;
use crate::rpc::request;
use anyhow::{ensure, Context, Result};
use holon_checkpoint_file::{Reader, Writer};
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const IDENTITIES_SECTION: &str = "identities";
const STUBS_SECTION: &str = "stubs";
pub(crate) const ABSENT_SECTION: &str = "absent";

/// What a job needs beside the copies of its files.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Continuity {
    files: Vec<OpenFile>,
    /// Empty for a job that was started as a portable one, and so has never seen other files.
    surroundings: Vec<Directory>,
    /// What such a job has instead.
    #[serde(default)]
    absent: Vec<Directory>,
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
    let node = handle.node.clone();
    let surround = move |record: &JobRecord, init: &InitHandle| {
        let Some(device) = &node.device else { return Ok(()) };
        let root = File::open(format!("/proc/{}/root", init.pid))?;
        let created =
            absent::list(record).and_then(|it| absent::create(device, record, &root, &it));
        created.context("cannot create the job's stubs")
    };
    handle.jobs.create_stubs.get_or_init(|| Box::new(surround));
}

/// Whether whatever a job leaves behind becomes a stub.
pub(crate) fn covers_all(job: &Candidate) -> bool {
    let has = |listing| below(&job.root(), listing).exists();
    job.record.files == Location::Leaving || has(STUB_LISTING) || has(ABSENT_LISTING)
}

fn absent_of(job: &Candidate) -> Result<Vec<Directory>> {
    match job.record.is_portable() {
        true => create::stored(&job.root(), ABSENT_LISTING),
        false => Ok(Vec::new()),
    }
}

/// Adds a section that never changes to a checkpoint.
pub(crate) fn save_absent(job: &Candidate, writer: &mut Writer) -> Result<()> {
    writer.section(ABSENT_SECTION, &absent_of(job)?)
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
    value.absent = absent_of(job).map_err(|error| Blocked::new(Cause::Job, error))?;
    // Temporary files keep their numbers in a move, whose target may run the previous release.
    let has_no_aliases =
        || !has_unnamed && job.device.aliases(record.job).is_ok_and(|all| all.is_empty());
    let has_no_stubs = value.surroundings.is_empty() && value.absent.is_empty();
    if record.carried.is_empty() && has_no_stubs && has_no_aliases() {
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
    let Continuity { files, surroundings, .. } = Continuity::of(job)?;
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
            true => create::stored(&job.root(), STUB_LISTING),
            false => listing::around(job, &carried),
        };
        Ok(Self {
            files: identities::of_open_files(job, &carried)
                .context("cannot read the inode numbers of its files")?,
            surroundings: surroundings.context("cannot list the files that it leaves behind")?,
            absent: Vec::new(),
        })
    }

    /// Reads and validates the sections of a checkpoint.
    pub(crate) fn read(reader: &Reader) -> Result<Self> {
        let files: Vec<_> = reader.section(IDENTITIES_SECTION)?;
        identities::check(&files).context("its list of open files is damaged")?;
        let mut surroundings: Vec<_> = reader.section(STUBS_SECTION)?;
        listing::check(&surroundings).context("its list of stubs is damaged")?;
        listing::confine(&mut surroundings);
        let absent: Vec<_> = reader.optional_section(ABSENT_SECTION)?.unwrap_or_default();
        listing::check(&absent).context("its list of absent files is damaged")?;
        Ok(Self { files, surroundings, absent })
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
        let software = Software::of_init(init.pid)?;
        let covered = Vec::from_iter(software.present().map(|it| it.path()));
        // A mount is lost if the copy has had to replace its mount point.
        for path in &covered {
            let is_mounted = |it: File| it.metadata().is_ok_and(|it| !stub::is_stub(it.uid()));
            let found = super::open_below(&root, path).is_ok_and(is_mounted);
            ensure!(found, "{} has been replaced meanwhile", path.display());
        }
        if !self.absent.is_empty() && self.surroundings.is_empty() {
            let created = absent::create(device, &record, &root, &self.absent);
            created.context("cannot create the job's stubs")?;
        }
        if self.surroundings.is_empty() {
            return Ok(());
        }
        let trap = |entry: &File, kind, path: &Path| {
            let added = device.add_trap(job, entry, kind, path);
            added.with_context(|| format!("cannot make a stub of {}", path.display()))
        };
        create::create(&root, &self.surroundings, &trap)
            .context("cannot create the job's stubs")?;
        std::fs::write(
            below(&link_to(&root), STUB_LISTING),
            serde_json::to_vec(&self.surroundings)?,
        )?;
        for (index, carried) in record.carried.iter().enumerate() {
            let copy = Place::of(&it.node, &record, index).copy();
            if carried.is_partial && copy.try_exists()? {
                create::trap_in_copy(&copy, carried.path(), &covered, &trap)?;
            }
        }
        device.set_stubs_wait(job, waits).context("cannot activate the job's stubs")
    }
}
