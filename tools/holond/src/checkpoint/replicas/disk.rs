//! The checkpoint files on this node, which only root can read.

#[cfg(test)]
pub(super) mod sync_tests;

use crate::cluster::record::checkpoints::{FileId, Stored, COPIES};
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::Cluster;
use crate::job_files::Progress;
use crate::node::Node;
use anyhow::{ensure, Context, Result};
use holon_checkpoint_file::{Commit, Reader, Sink};
use holon_filetree::discard::{self, Confirmation, Receipt};
use holon_filetree::Capacity;
use std::cmp::Ordering;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::PathBuf;
use std::time::Duration;

const DIRECTORY: &str = "checkpoints";
/// Jobs and the job table share the disk, so checkpoints leave this fraction of it free, up to
/// [`RESERVE_MAX`] bytes.
const RESERVE_DIVISOR: u64 = 20;
const RESERVE_MAX: u64 = 1 << 30;
/// A file that no record names is taken to be in transit for this long after its last write.
pub(super) const TRANSIT_TIME: Duration = Duration::from_secs(600);

pub(crate) fn path(node: &Node, job: u32, FileId { run, first, nonce }: FileId) -> PathBuf {
    node.state_dir.join(DIRECTORY).join(format!("{job}.{run}.{first}.{nonce}"))
}

/// The files on this node, each with its job and the time since it was last written.
pub(crate) fn list(node: &Node) -> Vec<(u32, FileId, Duration)> {
    let parse = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        let [job, run, first, nonce] = name.split('.').collect::<Vec<_>>()[..] else { return None };
        let (run, first, nonce) = (run.parse().ok()?, first.parse().ok()?, nonce.parse().ok()?);
        let idle = entry.metadata().ok()?.modified().ok()?.elapsed().unwrap_or_default();
        Some((job.parse().ok()?, FileId { run, first, nonce }, idle))
    };
    let entries = fs::read_dir(node.state_dir.join(DIRECTORY));
    entries.into_iter().flatten().flatten().filter_map(parse).collect()
}

/// Whether the node in slot `own` can remove a file that has not been written for `idle`.
pub(super) fn is_garbage(job: Option<&JobRecord>, own: u32, file: FileId, idle: Duration) -> bool {
    let is_abandoned = idle > TRANSIT_TIME;
    let Some(job) = job else { return is_abandoned };
    if matches!(job.state(), JobState::Ended | JobState::Lost) && !job.keeps_checkpoint() {
        return true;
    }
    let Some(last) = &job.checkpoints.last else { return is_abandoned };
    let is_replaced = last.holders.len() >= COPIES && !last.holders.contains(&own);
    // A busy tandem job does not announce its commits, but makes each before the next checkpoint.
    let is_settled = last.is_committed || job.checkpoints.tandem && last.number > last.file.first;
    match file.cmp(&last.file) {
        Ordering::Less => is_settled,
        Ordering::Equal => last.is_committed && is_replaced && is_abandoned,
        Ordering::Greater => is_abandoned,
    }
}

/// A record which shows that a file has a durable successor, or has never been a checkpoint. The
/// successor is a later checkpoint, or the synced results of the job.
pub(super) struct Superseded;
impl Confirmation for Superseded {}

/// Deletes a file that has not been written for `idle`, if it [`is_garbage`].
pub(super) fn collect(cluster: &Cluster, job: u32, file: FileId, idle: Duration) {
    let (record, path) = (cluster.job(job), path(&cluster.node, job, file));
    if is_garbage(record.as_ref(), cluster.node.own(), file, idle) {
        if let Err(error) = discard::delete(&path, &Receipt::confirmed(&Superseded)) {
            log::warn!("cannot remove {}: {error}", path.display());
        }
    }
}

/// A file that is being written.
pub(super) struct Output(File);

impl Output {
    /// Opens a file that has at least `len` bytes. With 0, it is created if necessary.
    pub(super) fn open(node: &Node, job: u32, file: FileId, len: u64) -> Result<Self> {
        let (directory, path) = (node.state_dir.join(DIRECTORY), path(node, job, file));
        let open = || -> Result<Self> {
            DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
            let file = OpenOptions::new().write(true).create(len == 0).mode(0o600).open(&path)?;
            ensure!(file.metadata()?.len() >= len, "it has been truncated");
            if len == 0 {
                File::open(&directory)?.sync_all()?;
                File::open(&node.state_dir)?.sync_all()?;
            }
            Ok(Self(file))
        };
        open().with_context(|| format!("cannot write {}", path.display()))
    }

    /// Fails unless the disk can spare `len` further bytes.
    pub(super) fn require_room(&self, len: u64) -> Result<()> {
        require_room(&self.0, len)
    }
}

/// Fails unless the disk of `file` can spare `len` further bytes.
pub(crate) fn require_room(file: &File, len: u64) -> Result<()> {
    let disk = Capacity::of(file)?;
    let reserve = (disk.total / RESERVE_DIVISOR).min(RESERVE_MAX);
    ensure!(
        disk.available >= len.saturating_add(reserve),
        "the disk of /var/lib/holon/{DIRECTORY} is too full; checkpoints leave {} MiB free",
        reserve >> 20
    );
    Ok(())
}

impl Sink for Output {
    fn write_at(&mut self, position: u64, bytes: &[u8]) -> Result<()> {
        self.require_room(bytes.len() as u64)?;
        Sink::write_at(&mut self.0, position, bytes)
    }

    fn sync(&mut self) -> Result<()> {
        sync(&self.0)
    }
}

/// Makes the content of a checkpoint file or of notes durable.
pub(super) fn sync(file: &File) -> Result<()> {
    #[cfg(test)]
    let _observed = sync_tests::observe(file);
    Ok(file.sync_data()?)
}

/// Frees all but the first `len` bytes of a file, if no record names the rest. With 0, it removes
/// the draft.
pub(crate) fn cut(node: &Node, job: u32, file: FileId, len: u64) {
    let path = path(node, job, file);
    let shorten = |file: File| file.set_len(len.min(file.metadata()?.len()));
    let result = match len {
        0 => discard::remove_own(&path),
        _ => OpenOptions::new().write(true).open(&path).and_then(shorten),
    };
    if let Some(error) = result.err().filter(|it| it.kind() != std::io::ErrorKind::NotFound) {
        log::warn!("cannot free the space of {}: {error}", path.display());
    }
}

/// Whether this node has a file that is long enough to contain a checkpoint.
pub(crate) fn has(node: &Node, job: u32, stored: &Stored) -> bool {
    fs::metadata(path(node, job, stored.file)).is_ok_and(|it| it.len() >= stored.len)
}

/// Opens this node's copy of a checkpoint, if it has an intact one. After an error, it may have.
pub(super) fn verify(
    node: &Node,
    job: u32,
    stored: &Stored,
    progress: Progress<'_>,
) -> Result<Option<Reader>> {
    let (number, path) = (stored.number, path(node, job, stored.file));
    let commit = Commit { len: stored.len, digest: stored.digest.clone() };
    let report = |done: u64, all: u64| {
        progress(format!("verifying checkpoint {number}: {} of {} MiB", done >> 20, all >> 20));
    };
    let open = || Reader::open(File::open(&path)?, Some(&commit), &report);
    open().map(Some).or_else(|error| {
        match error.downcast_ref().and_then(std::io::Error::raw_os_error) {
            Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM) => return Err(error),
            Some(libc::ENOENT) => {}
            _ => log::warn!("cannot use {}: {error:#}", path.display()),
        }
        Ok(None)
    })
}
