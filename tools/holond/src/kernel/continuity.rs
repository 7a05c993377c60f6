//! The module's part in stubs and file identities.

use super::Device;
use crate::host::sys::{address, ioctl_record};
use holon_uapi::continuity as uapi;
use nix::errno::Errno;
use nix::Result;
use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use zerocopy::FromZeros;

/// The `st_dev` and the `st_ino` of a file.
pub(crate) type FileId = [u64; 2];
/// What a job sees in place of real identities; see [`uapi::Alias`].
pub(crate) type Aliases = BTreeMap<FileId, FileId>;

impl Device {
    /// Traps a job's uses of an entry, which it knows as `path`. `kind` is a `TRAP_*`.
    pub(crate) fn add_trap(&self, job: u32, entry: &File, kind: u32, path: &Path) -> Result<()> {
        let mut add = uapi::TrapAdd { job, fd: entry.as_raw_fd(), kind, ..FromZeros::new_zeroed() };
        add.path.iter_mut().zip(path.as_os_str().as_bytes()).for_each(|(to, from)| *to = *from);
        ioctl_record(self.as_fd(), uapi::TRAP_ADD, &mut add).map(drop)
    }

    /// Chooses whether a call that uses a stub waits or fails. This also affects waiting calls.
    pub(crate) fn set_stubs_wait(&self, job: u32, waits: bool) -> Result<()> {
        let mut mode = uapi::TrapMode { job, waits: waits.into() };
        ioctl_record(self.as_fd(), uapi::TRAP_MODE, &mut mode).map(drop)
    }

    /// Replaces the aliases of a job on this node.
    pub(crate) fn set_aliases(&self, job: u32, aliases: &Aliases) -> Result<()> {
        let mut all: Vec<_> = aliases.iter().map(|(&from, &to)| uapi::Alias { from, to }).collect();
        self.alias_ioctl(uapi::ALIASES_SET, job, &mut all).map(drop)
    }

    /// The aliases of a job on this node.
    pub(crate) fn aliases(&self, job: u32) -> Result<Aliases> {
        let count = self.alias_ioctl(uapi::ALIASES_GET, job, &mut [])?;
        let mut all = vec![uapi::Alias::new_zeroed(); count];
        self.alias_ioctl(uapi::ALIASES_GET, job, &mut all)?;
        Ok(all.iter().map(|alias| (alias.from, alias.to)).collect())
    }

    fn alias_ioctl(&self, request: u32, job: u32, all: &mut [uapi::Alias]) -> Result<usize> {
        let count = all.len().try_into().map_err(|_| Errno::E2BIG)?;
        let mut list = uapi::AliasList { job, count, aliases: address(all.as_mut_ptr()) };
        ioctl_record(self.as_fd(), request, &mut list)?.try_into().map_err(|_| Errno::EPROTO)
    }
}
