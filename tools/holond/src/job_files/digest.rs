//! Compares the content of system files between two nodes.
//!
//! Only root can write these files, so the hash has to detect accidents and not attacks.

use crate::init::portable::below;
use anyhow::{ensure, Context, Result};
use holon_api::arg::Arg;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use xxhash_rust::xxh3::Xxh3;

const CACHED_MAX: usize = 16_384;

/// A path with the hash of its content.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FileDigest {
    path: Arg,
    pub(crate) hash: [u64; 2],
}

impl FileDigest {
    pub(crate) fn new(path: Arg, hash: [u64; 2]) -> Self {
        Self { path, hash }
    }

    pub(crate) fn path(&self) -> &Path {
        path_of(&self.path)
    }
}

pub(crate) fn path_of(arg: &Arg) -> &Path {
    Path::new(OsStr::from_bytes(arg.as_bytes()))
}

/// The device, inode number, size and ctime of a file.
type Version = (u64, u64, u64, i64, i64);

/// Remembers hashes, so that the comparison of a frozen job reads no file.
#[derive(Default)]
pub(crate) struct Cache(Mutex<HashMap<Version, u128>>);

impl Cache {
    /// The digest of an open file.
    pub(crate) fn of(&self, file: &File, path: &Path) -> io::Result<FileDigest> {
        let data = file.metadata()?;
        let version = (data.dev(), data.ino(), data.len(), data.ctime(), data.ctime_nsec());
        let known = self.0.lock().get(&version).copied();
        let hash = known.map_or_else(|| hash(file), Ok)?;
        let mut cached = self.0.lock();
        if cached.len() >= CACHED_MAX {
            cached.clear();
        }
        cached.insert(version, hash);
        Ok(FileDigest::new(path.as_os_str().into(), [(hash >> 64) as u64, hash as u64]))
    }

    /// The digest of the regular file at a path below `root`.
    pub(crate) fn of_path(&self, root: &Path, path: &Path) -> Result<FileDigest> {
        let flags = libc::O_NONBLOCK | libc::O_NOFOLLOW;
        let file = OpenOptions::new().read(true).custom_flags(flags).open(below(root, path));
        let named = || path.display().to_string();
        let file = file.with_context(named)?;
        ensure!(file.metadata()?.is_file(), "{} is not a regular file", path.display());
        self.of(&file, path).with_context(named)
    }

    /// Checks that the files below `root` have this content.
    pub(crate) fn compare(&self, root: &Path, files: &[FileDigest]) -> Result<()> {
        for wanted in files {
            let found = self.of_path(root, wanted.path())?;
            ensure!(
                found.hash == wanted.hash,
                "its {} has a different content",
                wanted.path().display()
            );
        }
        Ok(())
    }
}

pub(crate) fn hash(file: &File) -> io::Result<u128> {
    let (mut hasher, mut buffer, mut offset) = (Xxh3::new(), vec![0; 256 << 10], 0);
    loop {
        match file.read_at(&mut buffer, offset)? {
            0 => return Ok(hasher.digest128()),
            len => {
                hasher.update(&buffer[..len]);
                offset += len as u64;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_the_same_size_with_another_content_is_refused() {
        let (root, cache) = (tempfile::tempdir().expect("a directory"), Cache::default());
        let (path, write) =
            (Path::new("/lib.so"), |text| std::fs::write(root.path().join("lib.so"), text));
        write("one").expect("written");
        let files = [cache.of_path(root.path(), path).expect("a digest")];
        cache.compare(root.path(), &files).expect("the same");
        write("two").expect("written");
        let error = Cache::default().compare(root.path(), &files).expect_err("different");
        assert_eq!(error.to_string(), "its /lib.so has a different content");
    }
}
