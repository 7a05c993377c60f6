//! The free space of a file system.

use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::{fstatvfs, statvfs, StatVfs};

/// The sizes of a file system, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    /// It is 0 if the file system reports no size.
    pub total: u64,
    /// What users can still take, which excludes the reserve for root.
    pub available: u64,
    /// What its files take.
    pub used: u64,
    /// Whether it limits the number of files, and users have reached that limit.
    pub lacks_inodes: bool,
}

impl Capacity {
    /// Of the file system that has this path.
    pub fn at(path: &Path) -> io::Result<Self> {
        Ok(Self::new(&statvfs(path)?))
    }

    /// Of the file system that has this open file.
    pub fn of(file: impl AsFd) -> io::Result<Self> {
        Ok(Self::new(&fstatvfs(file)?))
    }

    /// The available space on the file system that has, or would have, this path. 0 if unknown.
    pub fn available_for(path: impl AsRef<Path>) -> u64 {
        path.as_ref().ancestors().find_map(|it| Self::at(it).ok()).map_or(0, |it| it.available)
    }

    fn new(found: &StatVfs) -> Self {
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        Self {
            total: bytes(found.f_blocks),
            available: bytes(found.f_bavail),
            used: bytes(found.f_blocks.saturating_sub(found.f_bfree)),
            lacks_inodes: found.f_favail == 0 && found.f_files > 0,
        }
    }
}
