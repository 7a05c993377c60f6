//! Read-only disks with large programs from Debian, PyPI and conda-forge, whose recipes are in
//! `guest/software` and `guest/programs`.
//!
//! Each guest would need many minutes to unpack them, so the host does it once for all.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use super::{conda, disk, extras, root};
use crate::place::{self, Key};
use crate::ui::Step;
use crate::{host, process};

/// Where guests mount the software disk. In `/usr`, Holon treats its files like any package's.
pub(crate) const MOUNT_POINT: &str = "/usr/lib/testbed-software";
/// Where guests mount the directories of the programs disk.
pub(crate) const PROGRAMS: &str = "/opt";

/// A disk, and a guest root on the host that has its files.
pub(crate) struct Software(PathBuf);

impl Software {
    /// The disk with numpy, R, Java and other programs. It is built unless it is in the cache.
    pub(crate) fn ensure() -> Result<Self> {
        Self::ensure_of("software", MOUNT_POINT, &mut Key::default(), || {
            let pip = process::output(Command::new("python3").args(["-m", "pip", "--version"]));
            pip.map(drop).context("the software disk needs pip; install python3-pip")
        })
    }

    /// The same for the disk with PyTorch, Dask, Julia and MPI.
    pub(crate) fn ensure_programs() -> Result<Self> {
        let mut key = Key::default();
        key.add_tree(&place::recipe().join("software/link.py"))?;
        Self::ensure_of("programs", PROGRAMS, &mut key, conda::require_micromamba)
    }

    fn ensure_of(
        kind: &str,
        top: &str,
        key: &mut Key,
        check_host: fn() -> Result<()>,
    ) -> Result<Self> {
        let (guest, recipe) = (root::ensure()?, place::recipe().join(kind));
        let name = format!("{kind}-{}", key.add(&guest.key).add_tree(&recipe)?.finish());
        let (dir, _lock) = (place::cache()?.join(&name), place::lock(&name)?);
        if dir.exists() {
            return Ok(Self(dir));
        }
        host::require_root(&format!("making the {kind} disk"))?;
        check_host()?;
        let debs = extras::ensure(&root::words(&recipe.join("packages.txt"))?.join(" "), None)?;
        let step = Step::start(format!("make the {kind} disk (once)"));
        let part = Self(dir.with_extension("part"));
        root::remove(&part.0)?;
        fs::create_dir(&part.0)?;
        // The recipe only adds files, so the copy can consist of hard links.
        process::output(Command::new("cp").arg("-al").arg(&guest.path).arg(part.root()))?;
        let mut build = Command::new(recipe.join("build.sh"));
        build.env("MAMBA_ROOT_PREFIX", place::cache()?.join("mamba"));
        process::output(build.arg(part.root()).arg(top).arg(debs))?;
        disk::write_disk(&part.root().join(&top[1..]), kind, &part.disk())?;
        fs::rename(&part.0, &dir)?;
        step.done();
        Ok(Self(dir))
    }

    /// The file `result` of a shell command, which [`Self::run`] runs once beside a file `input`.
    pub(crate) fn result_of(&self, line: &str, input: &str) -> Result<PathBuf> {
        let name = format!("result-{}", Key::default().add(line).add(input).finish());
        let (path, _lock) = (self.0.join(&name), place::lock("software-result")?);
        if !path.exists() {
            let part = path.with_extension("part");
            fs::create_dir_all(&part)?;
            fs::write(part.join("input"), input)?;
            self.run(&part, line)?;
            fs::rename(part.join("result"), &path)?;
            fs::remove_dir_all(part)?;
        }
        Ok(path)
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
