//! The job's file tree on this node.
//!
//! At home: the node's own root, with the job's `/proc`. Elsewhere: the home's root, by the
//! module's tree or by NFSv4.2, with `/proc`, `/sys` and `/dev` made here. What NFS can't serve is
//! closed there: an error tells more than a directory that is empty.

use super::proto::{InitConfig, View};
use crate::kernel::Device;
use crate::{places, text};
use anyhow::{Context, Result};
use holon_uapi::file::TREE_TYPE;
use nix::errno::Errno;
use nix::fcntl::{open, openat2, OFlag, OpenHow, ResolveFlag};
use nix::mount::{mount, umount2, MntFlags, MsFlags};
use nix::sys::stat::Mode;
use nix::unistd::{chdir, pivot_root};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::symlink;
use std::path::Path;

/// Where the new root is mounted before it becomes the root; `holond` makes the directory.
pub(crate) const STAGE: &str = "/run/holon/view";

const NONE: Option<&str> = None;

/// Builds the view in the caller's own mount namespace.
pub(super) fn build(config: &InitConfig, device: Option<&Device>) -> Result<()> {
    // What the host mounts later is seen; what the job mounts is not.
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE).context("slave mounts")?;
    let (root, job) = (Path::new(STAGE), config.instance.job);
    match (&config.view, device) {
        (View::Own, _) | (View::Served, None) => proc_at(Path::new("/proc")),
        (View::Served, Some(device)) => {
            proc_at(Path::new("/proc"))?;
            device.tree_serve(job).context("the module does not serve the job's files")
        }
        (View::Tree, _) => by_tree(root, config.home, job).and_then(|()| enter(root)),
        (View::Nfs(mounted), _) => by_nfs(root, mounted).and_then(|()| enter(root)),
    }
}

fn quiet() -> MsFlags {
    MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC
}

fn proc_at(path: &Path) -> Result<()> {
    mount(Some("proc"), path, Some("proc"), quiet(), NONE).context("can't mount /proc")
}

fn by_tree(root: &Path, home: u32, job: u32) -> Result<()> {
    // Rights are given at home alone.
    let flags = MsFlags::MS_NOSUID;
    mount(Some(format!("{home}:{job}").as_str()), root, Some(TREE_TYPE), flags, NONE)
        .context("can't mount the home's files (is `files` the same in its nodes.toml?)")?;
    let of_home = ["dev/shm", "dev/tty"].map(|name| {
        let path = root.join(name);
        (open(&path, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty()), path)
    });
    own_places(root)?;
    for (found, path) in of_home {
        let bind = |found: OwnedFd| {
            let found = format!("/proc/self/fd/{}", found.as_raw_fd());
            mount(Some(found.as_str()), &path, NONE, MsFlags::MS_BIND, NONE)
        };
        found.and_then(bind).with_context(|| format!("can't bind {}", path.display()))?;
    }
    Ok(())
}

fn by_nfs(root: &Path, mounted: &Path) -> Result<()> {
    mount(Some(mounted), root, NONE, MsFlags::MS_BIND, NONE)
        .with_context(|| format!("can't bind {}", mounted.display()))?;
    own_places(root)?;
    close_unserved(root)
}

fn own_places(root: &Path) -> Result<()> {
    proc_at(&root.join("proc"))?;
    mount(Some("/sys"), &root.join("sys"), NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE)
        .context("can't bind /sys")?;
    devices(&root.join("dev"))
}

fn enter(root: &Path) -> Result<()> {
    chdir(root).context("chdir")?;
    pivot_root(".", ".").context("pivot_root")?;
    umount2(".", MntFlags::MNT_DETACH).context("can't leave the old root")?;
    chdir("/").context("chdir /")
}

/// Closes what the home's list names.
fn close_unserved(root: &Path) -> Result<()> {
    let list = root.join(places::UNSERVED.trim_start_matches('/'));
    let list = text::read(list).context("the home does not say what it serves")?;
    let tree = File::open(root).context("can't open the home's root")?;
    for path in list.lines() {
        close(&tree, &text::unescape(path)).with_context(|| format!("can't close {path}"))?;
    }
    Ok(())
}

/// A directory of the home's. Users choose some of these paths, and may have put a link there by
/// now: it is not followed.
fn open_dir(tree: &File, path: &OsStr) -> nix::Result<OwnedFd> {
    let path = Path::new(path).strip_prefix("/").map_err(|_| Errno::EINVAL)?;
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_NO_SYMLINKS | ResolveFlag::RESOLVE_BENEATH);
    openat2(tree, path, how)
}

/// Nobody can enter or change it, and root finds nothing there.
fn close(tree: &File, path: &OsStr) -> nix::Result<()> {
    // Without the mount, the home may have no such directory.
    let Ok(dir) = open_dir(tree, path) else { return Ok(()) };
    let dir = format!("/proc/self/fd/{}", dir.as_raw_fd());
    let flags = quiet() | MsFlags::MS_RDONLY;
    match mount(Some("unserved"), dir.as_str(), Some("tmpfs"), flags, Some("mode=0,size=4k")) {
        // It was removed in this moment.
        Err(Errno::ENOENT | Errno::ESTALE) => Ok(()),
        result => result,
    }
}

fn devices(dev: &Path) -> Result<()> {
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
    mount(Some("tmpfs"), dev, Some("tmpfs"), flags, Some("mode=755,size=64k"))
        .context("can't mount /dev")?;
    for name in ["null", "zero", "full", "random", "urandom", "tty"] {
        let node = dev.join(name);
        File::create(&node).with_context(|| format!("can't make /dev/{name}"))?;
        let own = Path::new("/dev").join(name);
        mount(Some(&own), &node, NONE, MsFlags::MS_BIND, NONE)
            .with_context(|| format!("can't bind /dev/{name}"))?;
    }
    let links = [
        ("ptmx", "pts/ptmx"),
        ("fd", "/proc/self/fd"),
        ("stdin", "/proc/self/fd/0"),
        ("stdout", "/proc/self/fd/1"),
        ("stderr", "/proc/self/fd/2"),
    ];
    for (name, target) in links {
        symlink(target, dev.join(name)).with_context(|| format!("can't link /dev/{name}"))?;
    }
    let mounts =
        [("pts", "devpts", "newinstance,ptmxmode=0666,mode=620,gid=5"), ("mqueue", "mqueue", "")];
    // It becomes the home's, or is closed.
    fs::create_dir(dev.join("shm")).context("can't make /dev/shm")?;
    for (name, kind, data) in mounts {
        let at = dev.join(name);
        fs::create_dir(&at).with_context(|| format!("can't make /dev/{name}"))?;
        mount(Some(kind), &at, Some(kind), flags, Some(data))
            .with_context(|| format!("can't mount /dev/{name}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_user_links_to_is_not_closed() {
        let root = std::env::temp_dir().join(format!("holon-view-{}", std::process::id()));
        fs::create_dir_all(root.join("home/a/fuse")).expect("made");
        fs::create_dir(root.join("etc")).expect("made");
        symlink("../..", root.join("home/a/link")).expect("linked");
        let tree = File::open(&root).expect("opened");
        let opens = |path: &str| open_dir(&tree, OsStr::new(path)).is_ok();
        assert!(opens("/home/a/fuse") && opens("/etc"));
        assert!(!opens("/home/a/link/etc") && !opens("/home/a/link") && !opens("/none"));
        assert!(!opens("/../etc") && !opens("etc"));
        fs::remove_dir_all(root).expect("removed");
    }
}
