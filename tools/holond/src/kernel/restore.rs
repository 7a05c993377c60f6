//! Has the module restore the processes of a checkpoint.

use super::Device;
use crate::host::sys::ioctl_record;
use ckpt::object::creds::Creds;
use holon_uapi::restore as uapi;
use nix::errno::Errno;
use sched_migrate::Failure;
use std::fs::File;
use std::os::fd::{AsFd, AsRawFd};

/// The arguments of [`uapi::RESTORE`].
pub(crate) struct Restore<'a> {
    pub(crate) job: u32,
    /// The manifests and the freeze images.
    pub(crate) images: &'a [Vec<u8>; 2],
    pub(crate) file: &'a File,
    pub(crate) extents: &'a [uapi::Extent],
    pub(crate) user: &'a Creds,
    pub(crate) flags: u32,
}

impl Device {
    /// Blocks until the processes run, or returns why they cannot.
    pub(crate) fn restore(&self, request: &Restore<'_>) -> nix::Result<Option<Failure>> {
        let Restore { job, images: [manifests, frozen], file, extents, user, flags } = *request;
        let count = |len: usize| u32::try_from(len).map_err(|_| Errno::E2BIG);
        let mut call = uapi::Restore {
            manifests: manifests.as_ptr() as u64,
            freeze_images: frozen.as_ptr() as u64,
            extents: extents.as_ptr() as u64,
            groups: user.groups.as_ptr() as u64,
            bounding: user.caps.bounding,
            manifests_bytes: count(manifests.len())?,
            freeze_images_bytes: count(frozen.len())?,
            extents_count: count(extents.len())?,
            groups_count: count(user.groups.len())?,
            user: user.user.real,
            group: user.group.real,
            job,
            fd: file.as_raw_fd(),
            flags,
            failure: 0,
        };
        ioctl_record(self.as_fd(), uapi::RESTORE, &mut call)?;
        let failure = u16::try_from(call.failure).map_err(|_| Errno::EPROTO)?;
        Ok((failure != 0).then(|| Failure::from_number(failure)))
    }

    /// How many bytes of memory a job's restore has filled.
    pub(crate) fn restored_bytes(&self, job: u32) -> nix::Result<u64> {
        let mut call = uapi::Progress { job, reserved: 0, filled_bytes: 0 };
        ioctl_record(self.as_fd(), uapi::RESTORE_PROGRESS, &mut call).map(|_| call.filled_bytes)
    }
}
