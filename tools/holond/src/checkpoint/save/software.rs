//! Saves the system files that a job has open or mapped, so that it can be restored after they have
//! been upgraded.

use crate::checkpoint::sections::SystemFile;
use crate::checkpoint::Checkpoints;
use crate::host::rights;
use crate::host::users::Account;
use crate::job_files::blocked::{Blocked, Cause};
use crate::job_files::candidate::{open_regular, Candidate};
use crate::job_files::displace::UsedFile;
use crate::job_files::libraries;
use anyhow::{ensure, Context, Result};
use holon_checkpoint_file::{Content, Writer};
use std::collections::HashMap;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use xxhash_rust::xxh3::Xxh3;

const BUFFER_LEN: u64 = 256 << 10;

/// The path, device, inode number, size and ctime of a file.
type Version = (PathBuf, [u64; 3], [i64; 2]);

/// The files of a frozen job.
pub(super) struct Used(Vec<(Version, Entry)>);

enum Entry {
    Unchanged(SystemFile),
    /// The descriptor keeps it from being deleted after the job has resumed.
    New(UsedFile, File),
}

/// What the checkpoint file already has.
#[derive(Default)]
pub(super) struct Memo {
    by_hash: HashMap<[u64; 2], Content>,
    /// The files of the previous checkpoint.
    previous: HashMap<Version, SystemFile>,
}

impl Memo {
    /// Before a first checkpoint, hashes the files, so that the freeze finds the digests cached.
    pub(super) fn warm_up(&self, it: &Checkpoints, job: &Candidate) {
        if self.by_hash.is_empty() {
            // The freeze reports the errors that last.
            drop(libraries::list(&it.files, job));
        }
    }

    pub(super) fn used(&mut self, it: &Checkpoints, job: &Candidate) -> Result<Used, Blocked> {
        let (mut previous, mut all) = (std::mem::take(&mut self.previous), Vec::new());
        for (path, pinned) in libraries::find(job)? {
            let data = pinned.metadata().map_err(|error| Blocked::new(Cause::Job, error))?;
            let version =
                (path, [data.dev(), data.ino(), data.len()], [data.ctime(), data.ctime_nsec()]);
            let entry = match previous.remove(&version) {
                Some(stored) => Entry::Unchanged(stored),
                None => Entry::New(libraries::describe(&it.files, &version.0, &pinned)?, pinned),
            };
            all.push((version, entry));
        }
        Ok(Used(all))
    }

    /// `user` is the one who gets the checkpoint, if it is exported.
    pub(super) fn store(
        &mut self,
        Used(files): Used,
        user: Option<&Account>,
        writer: &mut Writer,
    ) -> Result<Vec<SystemFile>> {
        let store = |(version, entry): (Version, Entry)| -> Result<SystemFile> {
            let stored = match entry {
                Entry::Unchanged(stored) => stored,
                Entry::New(file, pinned) => self
                    .store_one(&file, &pinned, user, writer)
                    .with_context(|| format!("cannot save {}", file.path().display()))?,
            };
            self.previous.insert(version, stored.clone());
            Ok(stored)
        };
        files.into_iter().map(store).collect()
    }

    fn store_one(
        &mut self,
        file: &UsedFile,
        pinned: &File,
        user: Option<&Account>,
        writer: &mut Writer,
    ) -> Result<SystemFile> {
        // `O_PATH` opens a file without permission, and even a hash would let a guess be tested.
        let open = rights::with(user, || Ok(open_regular(pinned)?))?;
        let (data, hash) = (open.metadata()?, file.digest().context("it has no content")?.hash);
        // An exported checkpoint has no `/etc`, and that of the restoring node may differ.
        let is_configuration = user.is_some() && file.path().starts_with("/etc");
        let is_copied = libraries::can_be_copied(file) || is_configuration && file.may_be_copied();
        if is_copied && !self.by_hash.contains_key(&hash) {
            self.by_hash.insert(hash, copy(&open, hash, writer)?);
        }
        let inode = crate::restore_helper::inode_of(&data);
        Ok(SystemFile {
            path: file.path().as_os_str().into(),
            inode: inode.number,
            born_ns: inode.born_ns,
            mode: data.mode() & 0o777,
            uid: data.uid(),
            gid: data.gid(),
            hash,
            content: self.by_hash.get(&hash).filter(|_| is_copied).cloned(),
        })
    }
}

fn copy(file: &File, [high, low]: [u64; 2], writer: &mut Writer) -> Result<Content> {
    let (mut content, mut hasher, mut buffer) = (Content::default(), Xxh3::new(), Vec::new());
    let mut offset = 0;
    while file.take(BUFFER_LEN).read_to_end(&mut buffer)? != 0 {
        hasher.update(&buffer);
        writer.add(&mut content, offset, &buffer)?;
        offset += buffer.len() as u64;
        buffer.clear();
    }
    let hash = (u128::from(high) << 64) | u128::from(low);
    ensure!(hasher.digest128() == hash, "it has changed since the job was paused");
    Ok(content)
}
