//! Builds the file system view of a job on this node.
//!
//! On the home node the job sees the node's own root, with a `/proc` for its PID namespace,
//! unless it is [portable](super::portable). On other nodes its root is a holonfs mount of the
//! home's root. This node adds its stateless devices there, and its own `/proc` and `/sys`, which
//! the module's system view combines with the home's.

use super::proto::{InitConfig, View};
use crate::kernel::Device;
use anyhow::{Context, Result};
use holon_uapi::file::FS_TYPE;
use nix::mount::{mount, umount2, MntFlags, MsFlags};
use nix::unistd::{chdir, pivot_root};
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::Path;

/// Where the new root is mounted before it becomes the root; `holond` makes the directory.
pub(crate) const STAGE: &str = "/run/holon/view";

const SYSTEM_VIEW_TYPE: &str = "holonsys";
const STATELESS_DEVICES: [&str; 5] = ["null", "zero", "full", "random", "urandom"];

pub(super) const NONE: Option<&str> = None;

/// Builds the view in the caller's own mount namespace.
pub(super) fn build(config: &InitConfig, device: Option<&Device>) -> Result<()> {
    // Later mounts of the host propagate into the job, but the job's mounts do not propagate out.
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)
        .context("cannot make the job's mounts slaves of the host's")?;
    let (root, job) = (Path::new(STAGE), config.instance.job);
    if let (View::Own | View::Served, Some((it, account))) = (&config.view, &config.workspace) {
        super::workspace::build(root, it, account)?;
    }
    match (&config.view, device) {
        (View::Own, _) | (View::Served | View::Returned(_) | View::CarriedBack(_), None) => {
            proc_at(Path::new("/proc"))
        }
        (View::Served | View::Returned(_) | View::CarriedBack(_), Some(device)) => {
            proc_at(Path::new("/proc"))?;
            device.tree_serve(job).context("cannot start the holonfs server for the job")
        }
        (View::Portable(portable), device) => {
            super::portable::build(root, portable, config.sandboxed.as_ref())?;
            let served = device.map_or(Ok(()), |device| device.tree_serve(job));
            served.context("cannot start the holonfs server for the job")
        }
        (View::Displaced(displaced), _) => super::displaced::build(root, displaced),
        (View::Tree, _) => by_tree(root, config.home, job).and_then(|()| enter(root)),
    }
}

fn quiet() -> MsFlags {
    MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC
}

pub(super) fn proc_at(path: &Path) -> Result<()> {
    mount(Some("proc"), path, Some("proc"), quiet(), NONE).context("cannot mount /proc")
}

fn by_tree(root: &Path, home: u32, job: u32) -> Result<()> {
    // Set-ID programs gain their privileges only at home.
    let flags = MsFlags::MS_NOSUID;
    mount(Some(format!("{home}:{job}").as_str()), root, Some(FS_TYPE), flags, NONE)
        .context("cannot mount the home's files (holonfs)")?;
    // The view goes between the home's directory and this node's mount, and uses both.
    for name in ["proc", "sys"] {
        let at = root.join(name);
        mount(Some(&at), &at, Some(SYSTEM_VIEW_TYPE), quiet(), NONE)
            .with_context(|| format!("cannot mount the view of the home's /{name}"))?;
    }
    kernel_places(root)?;
    // holonfs would open the same drivers, but only after asking the home.
    STATELESS_DEVICES.iter().try_for_each(|name| bind_device(&root.join("dev"), name))
}

/// Mounts this node's `/proc`, `/sys` and `/dev` below `root`.
pub(super) fn own_places(root: &Path) -> Result<()> {
    kernel_places(root)?;
    devices(&root.join("dev"))
}

fn kernel_places(root: &Path) -> Result<()> {
    proc_at(&root.join("proc"))?;
    mount(Some("/sys"), &root.join("sys"), NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE)
        .context("cannot bind-mount /sys")
}

/// Makes `root` the caller's root directory.
pub(super) fn enter(root: &Path) -> Result<()> {
    chdir(root).context("chdir")?;
    pivot_root(".", ".").context("pivot_root")?;
    umount2(".", MntFlags::MNT_DETACH).context("cannot detach the old root")?;
    chdir("/").context("chdir /")
}

pub(super) fn devices(dev: &Path) -> Result<()> {
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
    mount(Some("tmpfs"), dev, Some("tmpfs"), flags, Some("mode=755,size=64k"))
        .context("cannot mount /dev")?;
    standard_devices(dev)?;
    let links = [
        ("ptmx", "pts/ptmx"),
        ("fd", "/proc/self/fd"),
        ("stdin", "/proc/self/fd/0"),
        ("stdout", "/proc/self/fd/1"),
        ("stderr", "/proc/self/fd/2"),
    ];
    for (name, target) in links {
        symlink(target, dev.join(name)).with_context(|| format!("cannot link /dev/{name}"))?;
    }
    let mounts =
        [("pts", "devpts", "newinstance,ptmxmode=0666,mode=620,gid=5"), ("mqueue", "mqueue", "")];
    // The mount point for the job's `/dev/shm`.
    fs::create_dir(dev.join("shm")).context("cannot create /dev/shm")?;
    for (name, kind, data) in mounts {
        let at = dev.join(name);
        fs::create_dir(&at).with_context(|| format!("cannot create /dev/{name}"))?;
        mount(Some(kind), &at, Some(kind), flags, Some(data))
            .with_context(|| format!("cannot mount /dev/{name}"))?;
    }
    Ok(())
}

/// Bind-mounts this node's stateless devices in the directory `dev`.
pub(super) fn standard_devices(dev: &Path) -> Result<()> {
    for name in STATELESS_DEVICES.into_iter().chain(["tty"]) {
        File::create(dev.join(name)).with_context(|| format!("cannot create /dev/{name}"))?;
        bind_device(dev, name)?;
    }
    Ok(())
}

fn bind_device(dev: &Path, name: &str) -> Result<()> {
    mount(Some(&Path::new("/dev").join(name)), &dev.join(name), NONE, MsFlags::MS_BIND, NONE)
        .with_context(|| format!("cannot bind-mount /dev/{name}"))
}
