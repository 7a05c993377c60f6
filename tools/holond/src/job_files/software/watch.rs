//! Notices any change in the directories of a tree, so that it need not be listed again.
//!
//! This uses fanotify, because an installation has more directories than root may watch with
//! inotify without starving other daemons.

use super::listing::CACHE;
use crate::host::sys;
use nix::sys::statfs::{self, fstatfs};
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::fd::AsFd;

const FLAGS: u32 =
    libc::FAN_CLOEXEC | libc::FAN_NONBLOCK | libc::FAN_UNLIMITED_MARKS | libc::FAN_REPORT_DFID_NAME;
const CHANGES: u64 = libc::FAN_MODIFY
    | libc::FAN_ATTRIB
    | libc::FAN_CREATE
    | libc::FAN_DELETE
    | libc::FAN_MOVE
    | libc::FAN_ONDIR
    | libc::FAN_EVENT_ON_CHILD;
const ZFS_SUPER_MAGIC: statfs::FsType = statfs::FsType(0x2fc1_2fc1);
/// The file systems that only this kernel changes.
const LOCAL: [statfs::FsType; 6] = [
    statfs::EXT4_SUPER_MAGIC,
    statfs::XFS_SUPER_MAGIC,
    statfs::BTRFS_SUPER_MAGIC,
    statfs::F2FS_SUPER_MAGIC,
    statfs::TMPFS_MAGIC,
    ZFS_SUPER_MAGIC,
];

/// It has no group once it has missed a directory or seen a change.
#[derive(Default)]
pub(super) struct Watch {
    group: Option<File>,
    /// The device of the last directory.
    device: Option<u64>,
}

impl Watch {
    /// This needs root's rights.
    pub(super) fn begin() -> Self {
        Self { group: sys::fanotify_init(FLAGS).ok().map(File::from), device: None }
    }

    /// Adds a directory before it is read.
    pub(super) fn add(&mut self, directory: &File, device: u64) {
        let Some(group) = &self.group else { return };
        let is_local = self.device.replace(device) == Some(device)
            || fstatfs(directory).is_ok_and(|it| LOCAL.contains(&it.filesystem_type()));
        let mark =
            || sys::fanotify_mark(group.as_fd(), libc::FAN_MARK_ADD, CHANGES, directory.as_fd());
        if !is_local || mark().is_err() {
            self.group = None;
        }
    }

    pub(super) fn is_active(&self) -> bool {
        self.group.is_some()
    }

    /// Whether it is certain that nothing has changed, except for caches.
    pub(super) fn is_quiet(&mut self) -> bool {
        let mut buffer = [0; 4096];
        while let Some(mut group) = self.group.as_ref() {
            match group.read(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return true,
                Ok(len @ 1..) if only_caches(&buffer[..len]) => {}
                _ => self.group = None,
            }
        }
        false
    }
}

/// Each event begins with its length, and ends with the name of its entry and zeros.
fn only_caches(mut events: &[u8]) -> bool {
    while let Some(len) = events.first_chunk().map(|it| u32::from_ne_bytes(*it) as usize) {
        let Some((event, rest)) = events.split_at_checked(len) else { return false };
        let end = event.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        if !event[..end].ends_with(CACHE.as_bytes()) {
            return false;
        }
        events = rest;
    }
    true
}
