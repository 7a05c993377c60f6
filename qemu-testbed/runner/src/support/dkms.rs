//! Keeps the modules that were built from `holon-dkms`, so that each is compiled only once.
//!
//! Under emulation that takes most of the time of `install`. A guest that is given a module still
//! runs DKMS, which checks the kernel, and signs and installs the module.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{ensure, Context, Result};

use super::cluster::Cluster;
use crate::image::root::Root;
use crate::place::{self, Key};
use crate::ui::{self, Step};
use crate::{host, process};

/// The directory of the given modules in a guest.
const GIVEN: &str = "/root/modules";

/// Runs the build command of `dkms.conf` in its own mount namespace, and leaves the root unchanged.
/// The arguments are the root, the package, the kernel and the file for the module.
const COMPILE: &str = r#"
mount -t proc proc "$1/proc"
mount -t tmpfs tmp "$1/tmp"
mount --rbind /dev "$1/dev"
dpkg-deb -x "$2" "$1/tmp/package"
env -i PATH=/usr/sbin:/usr/bin "kernel_source_dir=/lib/modules/$3/build" \
    chroot "$1" bash -ec 'cd /tmp/package/usr/src/holon-*; . ./dkms.conf; $MAKE' >&2
cp "$1"/tmp/package/usr/src/holon-*/built/holon.ko "$4"
"#;

/// The cached modules of one `holon-dkms`.
pub(crate) struct Modules {
    package: PathBuf,
    dir: PathBuf,
}

impl Modules {
    /// `root` is the key of the guests' root, which has the compiler and DKMS.
    pub(crate) fn of(packages: &[PathBuf], root: &str) -> Result<Self> {
        let is_dkms = |it: &Path| it.to_string_lossy().contains("/holon-dkms_");
        let package = packages.iter().find(|it| is_dkms(it)).context("holon-dkms is missing")?;
        let sums = process::output(Command::new("dpkg-deb").arg("-I").arg(package).arg("md5sums"))?;
        let sources: String = sums.lines().filter(|line| line.contains(" usr/src/")).collect();
        ensure!(!sources.is_empty(), "{} has no sources", package.display());
        let key = Key::default().add(root).add(sources).finish();
        let dir = place::cache()?.join(format!("dkms-{key}"));
        fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
        Ok(Self { package: package.clone(), dir })
    }

    fn path(&self, kernel: &str) -> PathBuf {
        self.dir.join(format!("{kernel}.ko"))
    }

    pub(crate) fn has(&self, kernel: &str) -> bool {
        self.path(kernel).exists()
    }

    /// Builds the module for the kernel of a root on the host, which is much faster than a guest.
    pub(crate) fn compile(&self, root: &Root) -> Result<()> {
        if self.has(&root.kernel) {
            return Ok(());
        }
        host::require_root("building the module in the guest root")?;
        let step = Step::start(format!("compile holon-dkms for Linux {}", root.kernel));
        let part = tempfile::NamedTempFile::new_in(&self.dir)?;
        let mut command = Command::new("unshare");
        command.args(["--mount", "--propagation", "private", "sh", "-euc", COMPILE, "sh"]);
        command.arg(&root.path).arg(&self.package).arg(&root.kernel).arg(part.path());
        process::output(&mut command)?;
        part.persist(self.path(&root.kernel))?;
        step.done();
        Ok(())
    }

    /// Makes DKMS on a node copy the module for this kernel, if it has been built before.
    pub(crate) fn give(&self, cluster: &Cluster, node: usize, kernel: &str) -> Result<()> {
        if !self.has(kernel) {
            ui::note(format!("DKMS on node{node} compiles the module for Linux {kernel}"));
            return Ok(());
        }
        let make = format!("MAKE[0]=\"install -D {GIVEN}/{kernel}.ko built/holon.ko\"");
        cluster.sh(
            node,
            &format!("mkdir -p {GIVEN} /etc/dkms && echo '{make}' >/etc/dkms/holon--{kernel}.conf"),
        )?;
        cluster.push(node, &self.path(kernel), GIVEN)
    }

    /// Stores the module that a node has installed for this kernel.
    pub(crate) fn keep(&self, cluster: &Cluster, node: usize, kernel: &str) -> Result<()> {
        if self.has(kernel) {
            return Ok(());
        }
        let line = format!("xz -dc /lib/modules/{kernel}/updates/dkms/holon.ko.xz");
        let output = cluster.capture(node, &line)?;
        ensure!(output.status.success(), "`{line}`: {}", String::from_utf8_lossy(&output.stderr));
        let part = tempfile::NamedTempFile::new_in(&self.dir)?;
        fs::write(&part, output.stdout)?;
        part.persist(self.path(kernel))?;
        Ok(())
    }
}

/// Removes the settings that [`Modules::give`] has written.
pub(crate) fn withdraw(cluster: &Cluster, node: usize) -> Result<()> {
    cluster.sh(node, "rm -f /etc/dkms/holon--*.conf").map(drop)
}
