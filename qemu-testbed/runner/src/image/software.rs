//! A read-only disk with large programs from Debian and PyPI, whose recipe is in `guest/software`.
//!
//! Each guest would need many minutes to unpack them, so the host does it once for all.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::{disk, extras, root};
use crate::place::{self, Key};
use crate::ui::Step;
use crate::{host, process};

/// Where guests mount the disk. In `/usr`, Holon treats its files like those of any package.
pub(crate) const MOUNT_POINT: &str = "/usr/lib/testbed-software";

/// The disk, and a guest root on the host that has its files.
pub(crate) struct Software(PathBuf);

impl Software {
    /// Builds it unless it is in the cache.
    pub(crate) fn ensure() -> Result<Self> {
        let (guest, recipe) = (root::ensure()?, place::recipe().join("software"));
        let name =
            format!("software-{}", Key::default().add(&guest.key).add_tree(&recipe)?.finish());
        let (dir, _lock) = (place::cache()?.join(&name), place::lock(&name)?);
        if dir.exists() {
            return Ok(Self(dir));
        }
        host::require_root("making the software disk")?;
        process::output(Command::new("python3").args(["-m", "pip", "--version"]))
            .context("the software disk needs pip; install python3-pip")?;
        let debs = extras::ensure(&root::words(&recipe.join("packages.txt"))?.join(" "), None)?;
        let step = Step::start("make the disk with numpy, R, Java and other programs (once)");
        let part = Self(dir.with_extension("part"));
        root::remove(&part.0)?;
        fs::create_dir(&part.0)?;
        // The recipe only adds files, so the copy can consist of hard links.
        process::output(Command::new("cp").arg("-al").arg(&guest.path).arg(part.root()))?;
        let mut build = Command::new(recipe.join("build.sh"));
        process::output(build.arg(part.root()).arg(MOUNT_POINT).arg(debs))?;
        disk::write_disk(&part.root().join(&MOUNT_POINT[1..]), "software", &part.disk())?;
        fs::rename(&part.0, &dir)?;
        step.done();
        Ok(Self(dir))
    }

    pub(crate) fn disk(&self) -> PathBuf {
        self.0.join("disk.raw")
    }

    fn root(&self) -> PathBuf {
        self.0.join("root")
    }

    /// Runs a shell command on the host with the guests' programs, and returns its output. It
    /// starts in `directory`, and has its own processes, loopback network and temporary files.
    pub(crate) fn run(&self, directory: &Path, line: &str) -> Result<String> {
        const ENTER: &str = r#"mount --bind "$1" "$0/mnt"; cd "$0"; mount --rbind /dev dev
            mount -t proc proc proc; mount -t sysfs sysfs sys
            mount -t tmpfs tmpfs tmp; mount -t tmpfs tmpfs dev/shm
            env -i PATH=/usr/sbin:/usr/bin HOME=/tmp \
                chroot . sh -ec "ip link set lo up; cd /mnt; $2""#;
        let mut command = Command::new("unshare");
        command.args(["--mount", "--net", "--pid", "--kill-child", "sh", "-ec", ENTER]);
        process::output(command.arg(self.root()).arg(directory).arg(line))
    }
}
