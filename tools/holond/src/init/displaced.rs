//! Builds the root file system of a displaced job.
//!
//! The daemon fills it with placeholders. The module holds back every path lookup of the job, so
//! only the restore helpers see that everything else is missing. It recognizes a placeholder by its
//! mount, so the files that the job may go on using have mounts of their own.

use super::portable::{self, below};
use super::proto::Displaced;
use super::view::{self, NONE};
use anyhow::{Context, Result};
use nix::mount::{mount, MsFlags};
use std::fs;
use std::path::Path;

/// Builds the file system at `root`, and makes it the caller's root.
pub(super) fn build(root: &Path, job: &Displaced) -> Result<()> {
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    portable::bind(&job.placeholders, root)?;
    // This also clears `noexec`, because the job maps the copies of its programs.
    let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(NONE, root, NONE, flags, NONE).context("cannot set the flags of the job's root")?;
    ["/proc", "/dev"].iter().try_for_each(|name| fs::create_dir(below(root, name)))?;
    view::proc_at(&below(root, "/proc"))?;
    view::standard_devices(&below(root, "/dev"))?;
    portable::mount_nfs(root, &job.nfs, true)?;
    portable::bind_log(root, &job.log)?;
    view::enter(root)
}
