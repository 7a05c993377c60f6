//! Writes a file past the page cache, which saves a copy of each byte and evicts nothing.

use nix::sys::statfs::{fstatfs, EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC};
use rustix::io::{pwritev, retry_on_intr, Errno};
use std::fs::File;
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;

/// A file that is open with `O_DIRECT`. Its writes are durable only after a sync, like any others.
pub(super) struct Direct(File);

impl Direct {
    /// Opens `file` again, because the client shares its flags and may read it afterwards.
    ///
    /// Other file systems would wait for a server with each write, or stop compressing.
    pub(super) fn open(file: &File) -> Option<Self> {
        let kind = fstatfs(file).ok()?.filesystem_type();
        if ![EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC].contains(&kind) {
            return None;
        }
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        File::options().write(true).custom_flags(libc::O_DIRECT).open(path).ok().map(Self)
    }

    /// Returns `false` if all of the data has to be written through the page cache instead, for
    /// example because the disk has larger blocks than a checkpoint.
    pub(super) fn write(
        &self,
        mut position: u64,
        mut parts: &mut [IoSlice<'_>],
    ) -> io::Result<bool> {
        IoSlice::advance_slices(&mut parts, 0);
        while !parts.is_empty() {
            let len = match retry_on_intr(|| pwritev(&self.0, parts, position)) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(len) => len,
                Err(Errno::INVAL | Errno::NOMEM) => return Ok(false),
                Err(errno) => return Err(errno.into()),
            };
            position += len as u64;
            IoSlice::advance_slices(&mut parts, len);
        }
        Ok(true)
    }
}
