//! A directory of copies with a quota. Several processes may serve it at once.
//!
//! An upload is written to `NAME.part`, which has its full size from the start and thus counts
//! against the quota. Its writer locks it, so an unlocked one is left from a crash.

use super::failure::{Failure, Result};
use super::paths;
use super::wire::{self, CopyRow, Incoming, Listing, Outgoing, Request};
use holon_api::frame::Connection;
use holon_checkpoint_file::Pipeline;
use holon_filetree::discard::{self, Order, Receipt};
use holon_filetree::Capacity;
use nix::errno::Errno;
use nix::fcntl::{fallocate, FallocateFlags};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::PathBuf;

const COPY: &str = ".age";
const DRAFT: &str = ".part";
const COPIES_MAX: usize = 10_000;
/// Each file is charged in whole blocks.
const BLOCK: u64 = 4096;
/// This much of the disk, or 5 % if that is less, stays free for its owner.
const DISK_SPARE: u64 = 1 << 30;
/// Syncing at this interval keeps the last sync within the sender's time limit.
const SYNC_LEN: usize = 64 << 20;
const PIPELINE: Pipeline = Pipeline::plain(64 << 10, 1);

pub(super) struct Space {
    directory: PathBuf,
    quota: u64,
}

impl Order for Request {}

impl Space {
    pub(super) fn open(directory: PathBuf, quota: u64) -> Result<Self> {
        paths::create(&directory)?;
        Ok(Self { directory, quota })
    }

    /// Executes an untrusted request.
    pub(super) fn execute(&self, connection: &Connection, request: Request) -> Result<()> {
        match request {
            Request::List => wire::send(connection, self.list()?, &[]),
            Request::Put { name, len_max } => self.put(connection, &name, len_max),
            Request::Get { name } => {
                let file = File::open(self.path(&name, COPY)?).map_err(missing)?;
                let len = file.metadata()?.len();
                wire::send(connection, len, &[])?;
                PIPELINE.send(&file, 0..len, |_, it| wire::send(connection, (), it), || Ok(()))?;
                Outgoing(connection).finish()
            }
            Request::Remove { ref name } => {
                let (lock, path) = (self.lock()?, self.path(name, COPY)?);
                fs::symlink_metadata(&path).map_err(missing)?;
                discard::delete(&path, &Receipt::ordered(&request))?;
                drop(lock);
                wire::send(connection, (), &[])
            }
            Request::Lenders | Request::Lender { .. } => Err(Failure::Denied),
        }
    }

    pub(super) fn list(&self) -> Result<Listing> {
        self.survey(&self.lock()?)
    }

    fn path(&self, name: &str, suffix: &str) -> Result<PathBuf> {
        Ok(self.directory.join(paths::checked(name)? + suffix))
    }

    /// Excludes other changes of the directory. It is never held while waiting for a peer.
    fn lock(&self) -> Result<File> {
        let file = File::create(self.directory.join(".lock"))?;
        file.lock()?;
        Ok(file)
    }

    /// Lists the copies, and deletes abandoned drafts.
    fn survey(&self, _lock: &File) -> Result<Listing> {
        let (mut copies, mut used) = (Vec::new(), 0_u64);
        for entry in fs::read_dir(&self.directory)? {
            let entry = entry?;
            let (name, path) = (entry.file_name().to_string_lossy().into_owned(), entry.path());
            if name.ends_with(DRAFT) && File::open(&path)?.try_lock_shared().is_ok() {
                discard::remove_own(&path)?;
                continue;
            }
            let metadata = entry.metadata()?;
            used = used.saturating_add(metadata.len().next_multiple_of(BLOCK));
            if let Some(name) = name.strip_suffix(COPY) {
                let stored = wire::time(metadata.mtime());
                copies.push(CopyRow { name: name.into(), bytes: metadata.len(), stored });
            }
        }
        copies.sort_by(|a, b| (&a.stored, &a.name).cmp(&(&b.stored, &b.name)));
        let disk = Capacity::at(&self.directory)?;
        let free = disk.available.saturating_sub(DISK_SPARE.min(disk.total / 20));
        let free_bytes = free.min(self.quota.saturating_sub(used)) / BLOCK * BLOCK;
        Ok(Listing { copies, free_bytes })
    }

    fn put(&self, connection: &Connection, name: &str, len_max: u64) -> Result<()> {
        let (draft, target) = (self.path(name, DRAFT)?, self.path(name, COPY)?);
        let lock = self.lock()?;
        let listing = self.survey(&lock)?;
        if target.try_exists()? || draft.try_exists()? {
            return Err(Failure::Exists);
        }
        if listing.copies.len() >= COPIES_MAX {
            return Err(Failure::TooMany);
        }
        if len_max > listing.free_bytes {
            return Err(Failure::Full { needed: len_max, free: listing.free_bytes });
        }
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&draft)?;
        let reserved = reserve(&file, len_max);
        drop(lock);
        let received = reserved.and_then(|()| receive(connection, &file, len_max));
        let lock = self.lock()?;
        if received.is_err() {
            let _ = discard::remove_own(&draft);
            return received;
        }
        fs::rename(&draft, &target)?;
        drop(lock);
        File::open(&self.directory)?.sync_all()?;
        wire::send(connection, (), &[])
    }
}

fn reserve(file: &File, len: u64) -> Result<()> {
    file.lock()?;
    let signed = i64::try_from(len).ok().filter(|len| *len > 0).ok_or(Failure::Protocol)?;
    match fallocate(file, FallocateFlags::empty(), 0, signed) {
        Err(Errno::EOPNOTSUPP) => Ok(file.set_len(len)?),
        allocated => Ok(allocated.map_err(io::Error::from)?),
    }
}

fn receive(connection: &Connection, mut file: &File, len_max: u64) -> Result<()> {
    wire::send(connection, (), &[])?;
    let (mut data, mut len, mut unsynced) = (Incoming::new(connection, len_max), 0, 0);
    while let Some(blob) = data.next_blob()? {
        file.write_all(&blob)?;
        len += blob.len() as u64;
        unsynced += blob.len();
        if unsynced >= SYNC_LEN {
            file.sync_data()?;
            unsynced = 0;
        }
    }
    file.set_len(len)?;
    Ok(file.sync_all()?)
}

fn missing(error: io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::NotFound => Failure::Missing,
        _ => error.into(),
    }
}
