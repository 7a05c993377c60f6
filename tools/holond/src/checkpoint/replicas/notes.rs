//! This node's notes on the streams of tandem jobs, of which it is a witness.
//!
//! A file has four blocks: the two places, the last synced number, and the seal. Each is a hash
//! followed by JSON, and is overwritten in place, so that a power cut can tear no other.

use super::disk;
use crate::cluster::record::checkpoints::Stored;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::Cluster;
use crate::host::tasks;
use crate::node::Node;
use anyhow::{ensure, Context, Result};
use holon_checkpoint_file::BLOCK_LEN;
use holon_cluster_state::stream::{Notes, Stream};
use holon_filetree::discard::{self, Receipt};
use rustix::fs::{flock, FlockOperation};
use serde::de::DeserializeOwned;
use serde::Serialize;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::PathBuf;
use std::sync::{mpsc, Arc};
use xxhash_rust::xxh3::xxh3_64;

const DIRECTORY: &str = "streams";
/// The blocks that follow the two places.
const SYNCED: usize = 2;
const SEAL: usize = 3;

pub(super) fn path(node: &Node, job: u32, Stream { run, base, nonce, .. }: Stream) -> PathBuf {
    node.state_dir.join(DIRECTORY).join(format!("{job}.{run}.{base}.{nonce}"))
}

fn put(file: &File, block: usize, value: &impl Serialize) -> Result<()> {
    let json = serde_json::to_vec(value)?;
    let mut bytes = [&xxh3_64(&json).to_le_bytes()[..], &json[..], &b"\n"[..]].concat();
    ensure!(bytes.len() <= BLOCK_LEN, "the note on a checkpoint is too long");
    bytes.resize(BLOCK_LEN, 0);
    Ok(file.write_all_at(&bytes, (block * BLOCK_LEN) as u64)?)
}

fn get<T: DeserializeOwned>(file: &File, block: usize) -> Option<T> {
    let mut bytes = [0; BLOCK_LEN];
    file.read_exact_at(&mut bytes, (block * BLOCK_LEN) as u64).ok()?;
    let (hash, rest) = bytes.split_first_chunk::<8>()?;
    let json = rest.split(|byte| *byte == b'\n').next()?;
    serde_json::from_slice(json).ok().filter(|_| xxh3_64(json) == u64::from_le_bytes(*hash))
}

fn read(file: &File) -> Notes<Stored> {
    Notes {
        places: [get(file, 0), get(file, 1)],
        synced: get(file, SYNCED).unwrap_or(0),
        is_sealed: get(file, SEAL).unwrap_or(true),
    }
}

/// The lock keeps a seal from coming between the check of the notes and a new one.
fn open_locked(node: &Node, job: u32, stream: Stream) -> io::Result<File> {
    let file = File::options().read(true).write(true).open(path(node, job, stream))?;
    flock(&file, FlockOperation::LockExclusive)?;
    Ok(file)
}

/// Begins the notes of a stream that no record names yet.
pub(super) fn create(node: &Node, job: u32, stream: Stream, base: &Stored) -> Result<()> {
    let (directory, notes) = (node.state_dir.join(DIRECTORY), Notes::new(base));
    DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
    let file =
        File::options().write(true).create_new(true).mode(0o600).open(path(node, job, stream))?;
    notes.places.iter().enumerate().try_for_each(|(place, note)| put(&file, place, note))?;
    put(&file, SYNCED, &notes.synced)?;
    put(&file, SEAL, &notes.is_sealed)?;
    file.sync_all()?;
    File::open(&directory)?.sync_all()?;
    Ok(File::open(&node.state_dir)?.sync_all()?)
}

/// Starts `work` on another thread, and returns the function that waits for it.
pub(super) fn meanwhile(
    work: impl FnOnce() -> Result<()> + Send + 'static,
) -> impl FnOnce() -> Result<()> {
    let (sender, result) = mpsc::channel();
    tasks::spawn(move || drop(sender.send(work())));
    move || result.recv().context("cannot create a thread")?
}

/// Notes a checkpoint that has been written, and syncs the note while `sync_data` runs.
pub(super) fn add(
    node: &Node,
    (job, stream): (u32, Stream),
    new: &Stored,
    sync_data: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let file = Arc::new(open_locked(node, job, stream).context("cannot open its notes")?);
    let place = read(&file).place_for(new.number).context("its stream is sealed or damaged")?;
    put(&file, place, new)?;
    flock(&*file, FlockOperation::Unlock)?;
    let shared = file.clone();
    let wait = meanwhile(move || disk::sync(&shared));
    sync_data().and(wait())?;
    put(&file, SYNCED, &new.number)
}

/// Refuses further checkpoints for good, and returns the notes if this node has them.
pub(super) fn seal(node: &Node, job: u32, stream: Stream) -> Result<Option<Notes<Stored>>> {
    let file = match open_locked(node, job, stream) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    put(&file, SEAL, &true)?;
    let notes = read(&file);
    // A checkpoint that is still in the page cache must not be restored, and then be lost.
    let data = notes.places.iter().flatten().next().map(|it| disk::path(node, job, it.file));
    let data = data.and_then(|path| File::open(path).ok());
    let wait = meanwhile(move || data.as_ref().map_or(Ok(()), disk::sync));
    disk::sync(&file).and(wait())?;
    Ok(Some(notes))
}

/// Whether no takeover can ask for the notes of the stream with this run and base any more.
fn is_garbage(job: &JobRecord, notes: (u32, u64)) -> bool {
    if matches!(job.state(), JobState::Ended | JobState::Lost) && !job.keeps_checkpoint() {
        return true;
    }
    // A job that has never had a stream may have the notes of failed attempts.
    let stream = job.checkpoints.stream.map(|it| (it.run, it.base));
    let last = job.checkpoints.last.as_ref().filter(|last| last.is_committed);
    last.is_some_and(|last| notes < stream.unwrap_or((last.file.run, last.number)))
}

/// Removes the notes that no job needs.
pub(super) fn sweep(cluster: &Cluster) {
    let is_unneeded = |entry: &fs::DirEntry| -> Option<bool> {
        let name = entry.file_name().into_string().ok()?;
        let [job, run, base, _] = name.split('.').collect::<Vec<_>>()[..] else { return None };
        let (job, notes) = (job.parse().ok()?, (run.parse().ok()?, base.parse().ok()?));
        Some(match cluster.job(job) {
            Some(job) => is_garbage(&job, notes),
            None => {
                let idle = entry.metadata().ok()?.modified().ok()?.elapsed().ok()?;
                cluster.is_synced() && idle > disk::TRANSIT_TIME
            }
        })
    };
    let entries = fs::read_dir(cluster.node.state_dir.join(DIRECTORY));
    for entry in entries.into_iter().flatten().flatten().filter(|it| is_unneeded(it) == Some(true))
    {
        if let Err(error) = discard::delete(&entry.path(), &Receipt::confirmed(&disk::Superseded)) {
            log::warn!("cannot remove {}: {error}", entry.path().display());
        }
    }
}
