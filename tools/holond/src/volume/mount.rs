//! Mounts a volume into the namespace of a running job init.

use super::catalog::RUN_DIR;
use super::device;
use crate::host::users::Account;
use crate::init::portable::{below, MOUNT_TABLE};
use anyhow::{anyhow, ensure, Context, Result};
use nix::sched::{setns, unshare, CloneFlags};
use rustix::io::Errno;
use rustix::mount::{self, FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags};
use std::fs::{self, DirBuilder, File};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long udev, or a child between its fork and exec, may keep the device claimed.
const BUSY_TIME: Duration = Duration::from_secs(5);

/// Where a job sees a volume.
pub(crate) fn mount_point(name: &str) -> PathBuf {
    Path::new("/vol").join(name)
}

/// Writes the volumes of a job to their disks. Unlike an unmount, this reports errors.
pub(crate) fn sync(names: &[String], init_pid: i32) -> Result<()> {
    let root = PathBuf::from(format!("/proc/{init_pid}/root"));
    names.iter().try_for_each(|name| {
        let directory = File::open(below(&root, mount_point(name)))?;
        DirBuilder::new().recursive(true).mode(0o700).create(RUN_DIR)?;
        remember_failure(&failure_marker(name), || Ok(rustix::fs::syncfs(directory)?))
            .with_context(|| format!("cannot sync volume {name}"))
    })
}

/// Exists if a sync has failed since the volume was mounted.
fn failure_marker(name: &str) -> PathBuf {
    Path::new(RUN_DIR).join(format!("{name}.failed"))
}

/// `syncfs` reports a lost write only once. If the next attempt moved the service, its own `fsync`
/// would succeed on the new mount, so the failure has to last as long as this mount.
fn remember_failure(marker: &Path, sync: impl FnOnce() -> Result<()>) -> Result<()> {
    ensure!(!marker.try_exists()?, "a write has failed; see `dmesg`, and restart the service");
    sync().or_else(|error| {
        File::create(marker)?;
        Err(error)
    })
}

/// Mounts a file system without attaching it anywhere, which replays its journal.
/// If it `may_exist`, this can be a second mount of it.
pub(super) fn detached(path: &str, kind: &str, may_exist: bool) -> Result<OwnedFd> {
    let attempt = || {
        let context = mount::fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
        mount::fsconfig_set_string(&context, "source", path)?;
        if kind == "ext4" {
            mount::fsconfig_set_string(&context, "errors", "remount-ro")?;
        }
        match may_exist {
            true => mount::fsconfig_create(&context)?,
            false => mount::fsconfig_create_exclusive(&context)?,
        }
        let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
        mount::fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, attributes)
    };
    let mut result = Err(Errno::BUSY);
    device::wait(BUSY_TIME, || {
        result = attempt();
        !matches!(result, Err(Errno::BUSY))
    });
    result.with_context(|| format!("cannot mount {path} (see `dmesg`)"))
}

/// Gives the top directory of an empty volume to the job's user.
pub(super) fn adopt_if_empty(mount: &OwnedFd, account: &Account) -> Result<()> {
    let top = format!("/proc/self/fd/{}", mount.as_raw_fd());
    if fs::read_dir(&top)?.all(|entry| entry.is_ok_and(|it| it.file_name() == "lost+found")) {
        std::os::unix::fs::chown(&top, Some(account.uid), Some(account.gid))?;
    }
    Ok(())
}

/// A job's init. Its directory in `/proc` never refers to a later process with the same PID.
pub(super) struct Target(File);

impl Target {
    pub(super) fn open(init_pid: i32) -> Result<Self> {
        File::open(format!("/proc/{init_pid}")).map(Self).context("the job's init has exited")
    }

    /// Attaches a mount. No process of the job may run yet.
    pub(super) fn insert(&self, name: &str, mount: &OwnedFd) -> Result<()> {
        let init = PathBuf::from(format!("/proc/self/fd/{}", self.0.as_raw_fd()));
        let namespace = File::open(init.join("ns/mnt")).context("the job's init has exited")?;
        let enter = || -> Result<()> {
            unshare(CloneFlags::CLONE_FS)?;
            setns(&namespace, CloneFlags::CLONE_NEWNS)?;
            let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
            Ok(mount::move_mount(mount, "", rustix::fs::CWD, mount_point(name), flags)?)
        };
        let entered = std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, enter)?;
            thread.join().map_err(|_| anyhow!("the thread has panicked"))?
        });
        entered.context("cannot attach it to the job")?;
        if failure_marker(name).exists() {
            fs::remove_file(failure_marker(name))?;
        }
        // A move of the job would take the volume for a mount that the job has made.
        Ok(fs::write(below(&init.join("root"), MOUNT_TABLE), fs::read(init.join("mountinfo"))?)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_write_fails_every_later_sync() {
        let directory = tempfile::tempdir().expect("a directory");
        let marker = directory.path().join("data.failed");
        let results = [Ok(()), Ok(()), Err(Errno::IO), Ok(())];
        let passed = results.map(|result| remember_failure(&marker, || Ok(result?)).is_ok());
        assert_eq!(passed, [true, true, false, false]);
    }
}
