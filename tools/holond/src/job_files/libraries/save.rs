//! Saves the system files that a job has open or mapped, so that it can be restored after they have
//! been upgraded.

use super::identity::Identity;
use super::survey::UsedFile;
use crate::host::rights;
use crate::host::users::Account;
use crate::job_files::blocked::Blocked;
use crate::job_files::candidate::{open_regular, Candidate};
use crate::job_files::links::Link;
use crate::job_files::JobFiles;
use anyhow::{ensure, Context, Result};
use holon_api::arg::Arg;
use holon_checkpoint_file::{Content, Writer};
use serde::{Deserialize, Serialize};
use std::collections::{btree_map, BTreeMap, HashMap};
use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use xxhash_rust::xxh3::Xxh3;

/// The section that has a list of [`SystemFile`].
pub(crate) const SYSTEM_FILES: &str = "system-files";
pub(super) const MARKER: &str = "/.holon/software-of-a-later-release";
const BUFFER_LEN: u64 = 256 << 10;

/// A program, library or other file of the node's installation that the job has open or mapped.
/// This is a stored format, and is untrusted in an exported checkpoint.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SystemFile {
    /// The path, inode number and birth time as the images have them. The module looks for a copy
    /// at their `ckpt::object::fs::copy_path`.
    pub(crate) path: Arg,
    pub(crate) inode: u64,
    pub(crate) born_ns: u64,
    /// The permission bits.
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// The XXH3-128 of its content, high half first.
    pub(crate) hash: [u64; 2],
    /// `None` if no copy may stand for it, so that the job must find the same content at `path`.
    pub(crate) content: Option<Content>,
}

impl SystemFile {
    /// No node has this file, which keeps release 0.3.0 from restoring a job without its software.
    /// Only for cluster version 10.
    pub(crate) fn marker() -> Self {
        let (path, hash, content) = (MARKER.into(), [0; 2], None);
        Self { path, inode: 0, born_ns: 0, mode: 0, uid: 0, gid: 0, hash, content }
    }
}

/// The path, device, inode number, size and ctime of a file.
type Version = (OsString, [u64; 3], [i64; 2]);

fn version_of(path: PathBuf, data: &Metadata) -> Version {
    (path.into(), [data.dev(), data.ino(), data.len()], [data.ctime(), data.ctime_nsec()])
}

/// Moves the file behind a link from `previous` to `all` if it is unchanged, which takes only one
/// system call. Returns whether `all` has it.
fn take_unchanged(
    link: &Link,
    previous: &mut HashMap<Version, SystemFile>,
    all: &mut BTreeMap<Version, Entry>,
) -> bool {
    if previous.is_empty() && all.is_empty() {
        return false;
    }
    let Some(path) = link.target.clone() else { return false };
    let Ok(version) = link.path.metadata().map(|it| version_of(path, &it)) else { return false };
    let Some(stored) = previous.remove(&version) else { return all.contains_key(&version) };
    all.insert(version, Entry::Unchanged(stored));
    true
}

/// The files of a frozen job.
pub(crate) struct Used(BTreeMap<Version, Entry>);

enum Entry {
    Unchanged(SystemFile),
    /// The descriptor keeps it from being deleted after the job has resumed.
    New((UsedFile, File)),
}

/// What the checkpoint file already has.
#[derive(Default)]
pub(crate) struct Memo {
    by_hash: HashMap<[u64; 2], Content>,
    /// The files of the previous checkpoint.
    previous: HashMap<Version, SystemFile>,
}

impl Memo {
    /// Before a first checkpoint, hashes the files, so that the freeze finds the digests cached.
    pub(crate) fn warm_up(&self, it: &JobFiles, job: &Candidate) {
        if self.by_hash.is_empty() {
            // The freeze reports the errors that last.
            drop(super::list(it, job));
        }
    }

    pub(crate) fn used(&mut self, it: &JobFiles, job: &Candidate) -> Result<Used, Blocked> {
        let (mut previous, mut all) = (std::mem::take(&mut self.previous), BTreeMap::new());
        for found in super::find(job, |link| take_unchanged(link, &mut previous, &mut all))? {
            let version = version_of(found.path.clone(), &found.data);
            if let btree_map::Entry::Vacant(place) = all.entry(version) {
                let entry = match previous.remove(place.key()) {
                    Some(stored) => Entry::Unchanged(stored),
                    None => Entry::New(super::describe(it, found)?),
                };
                place.insert(entry);
            }
        }
        Ok(Used(all))
    }

    /// `user` is the one who gets the checkpoint, if it is exported.
    pub(crate) fn store(
        &mut self,
        Used(files): Used,
        user: Option<&Account>,
        writer: &mut Writer,
    ) -> Result<Vec<SystemFile>> {
        let store = |(version, entry): (Version, Entry)| -> Result<SystemFile> {
            let stored = match entry {
                Entry::Unchanged(stored) => stored,
                Entry::New((file, pinned)) => self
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
        let (_, hash) = file.content.context("it has no content")?;
        // An exported checkpoint has no `/etc`, and that of the restoring node may differ.
        let is_copied = super::is_copied(file, user.is_none())
            || user.is_some() && !super::is_system_path(file.path()) && !file.is_written;
        if is_copied && !self.by_hash.contains_key(&hash) {
            self.by_hash.insert(hash, copy(&open, hash, writer)?);
        }
        let (Identity([inode, born_ns]), (uid, gid)) = (file.identity, file.owner);
        Ok(SystemFile {
            path: file.path.clone(),
            inode,
            born_ns,
            mode: file.mode & 0o777,
            uid,
            gid,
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job_files::candidate::link_to;
    use std::io::Write;

    #[test]
    fn a_file_is_taken_for_unchanged_only_with_its_old_name_and_content() -> Result<()> {
        let mut file = tempfile::NamedTempFile::new()?;
        let (path, link) = (file.path().to_owned(), link_to(file.as_file()));
        let version = version_of(path.clone(), &path.metadata()?);
        let stored = r#"{"path": "/a", "inode": 1, "born_ns": 1, "mode": 0, "uid": 0, "gid": 0,
            "hash": [1, 1], "content": null}"#;
        let previous = HashMap::from([(version, serde_json::from_str::<SystemFile>(stored)?)]);
        let taken = |target: Option<PathBuf>| {
            let link = Link { path: link.clone(), target };
            let (mut previous, mut all) = (previous.clone(), BTreeMap::new());
            ([(); 2].map(|()| take_unchanged(&link, &mut previous, &mut all)), all.len())
        };
        assert_eq!(taken(Some(path.clone())), ([true; 2], 1));
        assert_eq!(taken(Some(path.with_extension("renamed"))), ([false; 2], 0));
        assert_eq!(taken(None), ([false; 2], 0));
        file.write_all(b"more")?;
        assert_eq!(taken(Some(path)), ([false; 2], 0));
        Ok(())
    }
}
