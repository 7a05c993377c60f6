//! Keeps a job from noticing that it runs on copies of some of its files. Those that it has left
//! behind become stubs, and those that it has open keep their inode numbers.
//! `docs/internals/drains.md` explains both.

mod absent;
mod create;
mod identities;
mod listing;
mod search;
#[cfg(test)]
mod tests;
mod transfer;

pub(crate) use create::create_mount_point;
pub(crate) use identities::{shown, Renumbered};
pub(crate) use search::searched;
pub(crate) use transfer::{
    covers_all, register, save, save_absent, send, Continuity, ABSENT_SECTION,
};

use anyhow::{ensure, Result};
use nix::fcntl::{openat2, OFlag, OpenHow, ResolveFlag};
use std::fs::File;
use std::path::{Component, Path};

/// Opens an entry with `O_PATH`. `path` starts at `top`, and no symbolic link is followed.
fn open_below(top: &File, path: &Path) -> nix::Result<File> {
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_SYMLINKS);
    openat2(top, &Path::new("/").join(path), how).map(File::from)
}

fn check_path(path: &Path) -> Result<()> {
    let bytes = path.as_os_str().as_encoded_bytes();
    let is_plain = path.is_absolute() && path.components().all(|it| it != Component::ParentDir);
    ensure!(
        is_plain && bytes.len() < libc::PATH_MAX as usize && !bytes.contains(&0),
        "invalid path"
    );
    Ok(())
}
