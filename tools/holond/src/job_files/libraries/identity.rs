//! Identifies a file across a reboot, and marks a placeholder as representing one.

use anyhow::{Context, Result};
use ckpt::object::fs::{copy_path, Inode};
use holon_uapi::relocate::IDENTITY_ATTRIBUTE;
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::fs::{self, Metadata, Permissions};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use zerocopy::{FromBytes, IntoBytes};

/// An inode number and a birth time. The device number can change at a boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Identity(pub(crate) [u64; 2]);

impl Identity {
    pub(crate) fn of(data: &Metadata) -> Self {
        let inode = crate::restore_helper::inode_of(data);
        Self([inode.number, inode.born_ns])
    }

    /// Where the module looks for a copy of the file that has this identity and this path.
    pub(crate) fn copy_path(self, path: &Path) -> PathBuf {
        let Self([number, born_ns]) = self;
        let copy = copy_path(path.as_os_str().as_bytes(), Inode { number, born_ns });
        OsString::from_vec(copy.expect("the daemon does not survive a failed allocation")).into()
    }

    /// That of the directory entry at a path.
    pub(crate) fn at(path: &Path) -> Option<Self> {
        fs::symlink_metadata(path).ok().as_ref().map(Self::of)
    }

    /// That of the file which a placeholder represents.
    pub(crate) fn behind(placeholder: &Path) -> Option<Self> {
        let value = xattr::get_deref(placeholder, IDENTITY_ATTRIBUTE).ok()??;
        FromBytes::read_from_bytes(&value).ok().map(Self)
    }

    /// Has the module take a placeholder for this file.
    pub(crate) fn mark(self, placeholder: &Path) -> Result<()> {
        let mode = fs::metadata(placeholder)?.mode();
        // A needless change of the ctime would invalidate the cached digest.
        if mode & libc::S_ISVTX == 0 || Self::behind(placeholder) != Some(self) {
            xattr::set(placeholder, IDENTITY_ATTRIBUTE, self.0.as_bytes())
                .context("cannot set an extended attribute")?;
            fs::set_permissions(placeholder, Permissions::from_mode(mode | libc::S_ISVTX))?;
        }
        Ok(())
    }
}
