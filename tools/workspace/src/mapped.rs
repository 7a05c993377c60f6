//! Finds the files that can change without getting a new stamp.
//!
//! Linux sets a file's times when a store to a shared mapping faults, but not for later stores to
//! that page. If a file is not mapped at some moment after its `stat`, what is read from then on
//! has all earlier stores, and any later one faults.

use std::collections::HashSet;
use std::fs;
use std::path::Path;

use crate::entry::{Entry, Kind};

/// The inode numbers of the shared, writable mappings of the processes that this user may inspect.
/// Devices are not compared, because `maps` and `stat` name different ones on btrfs and overlayfs.
pub(crate) struct Mapped(HashSet<u64>);

impl Mapped {
    /// Considers the paths that contain the last component of `dir`. The rest of its path differs
    /// in a job's mount namespace.
    pub(crate) fn below(dir: &Path) -> Self {
        let name = dir.file_name().unwrap_or_default().to_string_lossy();
        let part = format!("/{}/", name.replace('\n', "\\012"));
        let mut inodes = HashSet::new();
        for process in fs::read_dir("/proc").into_iter().flatten().flatten() {
            if process.file_name().as_encoded_bytes().iter().all(u8::is_ascii_digit) {
                let maps = fs::read(process.path().join("maps")).unwrap_or_default();
                let maps = String::from_utf8_lossy(&maps);
                inodes.extend(maps.lines().filter(|it| it.contains(&part)).filter_map(inode));
            }
        }
        Self(inodes)
    }

    pub(crate) fn contains(&self, entry: &Entry) -> bool {
        entry.kind == Kind::File && self.0.contains(&entry.inode)
    }
}

fn inode(line: &str) -> Option<u64> {
    let mut fields = line.split_ascii_whitespace();
    let is_writable = matches!(fields.nth(1)?.as_bytes(), [_, b'w', _, b's']);
    fields.nth(2).filter(|_| is_writable)?.parse().ok()
}
