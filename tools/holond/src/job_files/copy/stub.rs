//! The form of a stub on disk: an empty entry with a reserved owner, which no user can create.

use crate::job::carried::STUB_OWNER;
use nix::fcntl::AtFlags;
use nix::sys::stat::{mkdirat, mknodat, Mode, SFlag};
use nix::unistd::fchownat;
use std::ffi::OsStr;
use std::fs::File;
use std::io;

/// Whether an entry with this owner is a stub.
pub(crate) fn is_stub(uid: u32) -> bool {
    uid == STUB_OWNER
}

/// Creates a stub. This needs root's rights, and a directory that no user is changing.
pub(crate) fn create(directory: &File, name: &OsStr, is_directory: bool) -> io::Result<()> {
    match is_directory {
        true => mkdirat(directory, name, Mode::empty())?,
        false => mknodat(directory, name, SFlag::S_IFREG, Mode::empty(), 0)?,
    }
    Ok(fchownat(directory, name, Some(STUB_OWNER.into()), None, AtFlags::AT_SYMLINK_NOFOLLOW)?)
}
