//! Builds the root file system of a portable job on its home.
//!
//! It contains only what another home can provide too. The root itself is a read-only tmpfs, so a
//! job that tries to store data on its home's disk gets an error instead of losing that data later.

use super::carried::CarriedMount;
use super::proto::Portable;
use super::sandbox;
use super::scratch::Scratch;
use super::view::{self, NONE};
use crate::host::mounts::NfsMount;
use crate::host::restrictions::Restrictions;
use crate::host::sys;
use crate::host::users::Account;
use anyhow::{Context, Result};
use ckpt::object::fs::COPIES_DIR;
use holon_api::service::overlap;
use nix::mount::{mount, MsFlags};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{symlink, PermissionsExt};
use std::path::{Path, PathBuf};

/// The directories that come from the present home, read-only. Most are symbolic links into `/usr`.
pub(crate) const SYSTEM: [&str; 8] =
    ["/usr", "/opt", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/libx32"];
/// The directories through which programs reach the journal, the resolver and user databases.
pub(crate) const SERVICES: [&str; 6] = [
    "/run/systemd",
    "/run/dbus",
    "/run/nscd",
    "/run/resolvconf",
    "/run/NetworkManager",
    // Not the cache files next to it, which a program would map and which differ between nodes.
    "/var/lib/sss/pipes",
];
const LINKS: [(&str, &str); 2] =
    [("/var/run", "/run"), ("/dev/log", "/run/systemd/journal/dev-log")];

/// Only root can enter this directory of the job, through which the daemon reaches its files.
pub(crate) const PRIVATE: &str = "/.holon";
/// The tmpfs of the job's root without the mounts on it, in which the daemon creates stubs.
pub(crate) const WRITABLE_ROOT: &str = "/.holon/root";
/// The listing from which the job's stubs were made, for further moves and checkpoints.
pub(crate) const STUB_LISTING: &str = "/.holon/scratch/stubs.json";
/// A copy of the job's mount table as the init has set it up.
pub(crate) const MOUNT_TABLE: &str = "/.holon/scratch/mountinfo";

/// A tmpfs whose directories are bind-mounted into the job, and are copied to a new home.
pub(crate) struct Store {
    /// Its mount point in the job.
    pub(crate) path: &'static str,
    /// The name of each directory in it, and where the job sees that.
    pub(crate) directories: &'static [(&'static str, &'static str)],
}

/// The directory of a store in which files wait for their names while they are being copied. It is
/// the last inode that the init creates there.
pub(crate) const STAGING: &str = "staging";

/// The temporary files of the job.
pub(crate) const SCRATCH: Store = Store {
    path: "/.holon/scratch",
    directories: &[("tmp", "/tmp"), ("var-tmp", "/var/tmp"), ("shm", "/dev/shm")],
};
/// A copy of the first home's `/etc`. On that home, the job sees the original.
pub(crate) const CONFIGURATION: Store =
    Store { path: "/.holon/etc", directories: &[("etc", "/etc")] };

/// The place of one of the job's paths below `root`.
pub(crate) fn below(root: &Path, path: impl AsRef<Path>) -> PathBuf {
    root.join(path.as_ref().strip_prefix("/").unwrap_or(path.as_ref()))
}

/// Builds the file system at `root`, and makes it the caller's root.
pub(super) fn build(root: &Path, portable: &Portable, sandboxed: Option<&Account>) -> Result<()> {
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    tmpfs(root, "mode=755,size=1m")?;
    for name in ["/proc", "/sys", "/dev", "/run", "/var", PRIVATE, WRITABLE_ROOT] {
        fs::create_dir(below(root, name))?;
    }
    fs::set_permissions(below(root, PRIVATE), Permissions::from_mode(0o700))?;
    bind(root, &below(root, WRITABLE_ROOT))?;
    mount_system(root, sandboxed.is_some())?;
    for (path, target) in LINKS {
        symlink(target, below(root, path))?;
    }
    for path in &portable.scratch.paths {
        let is_free = !portable.nfs.iter().any(|nfs| overlap(path, &nfs.path()));
        anyhow::ensure!(is_free, "the scratch directory {} overlaps an NFS mount", path.display());
    }
    store_with(root, &SCRATCH, 0o1777, &portable.carried, &portable.scratch)?;
    if sandboxed.is_some_and(|it| it.is_tenant) {
        sandbox::lift_size_limit(&below(root, SCRATCH.path))?;
    } else {
        restrict_temporary(root)?;
    }
    if portable.arrival.is_some() && !portable.has_node_etc {
        match &portable.shared_etc {
            Some(mount) => attach_store(root, &CONFIGURATION, mount)?,
            None => store(root, &CONFIGURATION, 0o755, &[])?,
        }
        sys::make_read_only(&below(root, "/etc"), false).context("cannot make /etc read-only")?;
    } else if let Some(account) = sandboxed {
        sandbox::mount_etc(root, account)?;
    } else {
        from_host(root, "/etc")?;
    }
    if let Some(copies) = &portable.copies {
        let target = below(root, COPIES_DIR);
        fs::create_dir(&target)?;
        bind(copies, &target)?;
        // This also clears `noexec`, because the job maps these files.
        let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
        mount(NONE, &target, NONE, flags | MsFlags::MS_NOSUID | MsFlags::MS_NODEV, NONE)
            .with_context(|| format!("cannot make {COPIES_DIR} read-only"))?;
    }
    let is_on_nfs =
        |it: &&CarriedMount| portable.nfs.iter().any(|nfs| it.path().starts_with(nfs.path()));
    let (inner, outer): (Vec<_>, Vec<_>) = portable.carried.iter().partition(is_on_nfs);
    outer.iter().try_for_each(|it| it.mount(root))?;
    // A copy is still empty, and has no mount points.
    let mut nfs = portable.nfs.clone();
    nfs.retain(|nfs| !outer.iter().any(|it| nfs.path().starts_with(it.path())));
    mount_nfs(root, &nfs, portable.arrival.is_some())?;
    inner.iter().try_for_each(|it| it.mount(root))?;
    bind_log(root, &portable.log)?;
    view::enter(root)?;
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
    // After a move, `sudo` and `su` would trust a copy of `/etc` that may be out of date.
    match portable.will_return {
        // The flag of a process could not be cleared at the return.
        true => sys::make_nosuid(Path::new("/")).context("cannot make the job's mounts nosuid")?,
        false => nix::sys::prctl::set_no_new_privs()?,
    }
    sys::make_read_only(Path::new("/"), false).context("cannot make the job's root read-only")?;
    Ok(fs::write(MOUNT_TABLE, fs::read("/proc/self/mountinfo")?)?)
}

/// Keeps the job from running programs in its temporary directories if the node's own forbid that.
fn restrict_temporary(root: &Path) -> Result<()> {
    for (_, place) in SCRATCH.directories {
        if Restrictions::of(Path::new(place)).mount_flags().contains(MsFlags::MS_NOEXEC) {
            let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
            let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | flags;
            mount(NONE, &below(root, place), NONE, flags, NONE)
                .with_context(|| format!("cannot make {place} noexec"))?;
        }
    }
    Ok(())
}

fn mount_system(root: &Path, is_sandboxed: bool) -> Result<()> {
    if is_sandboxed {
        view::proc_at(&root.join("proc"))?;
        view::devices(&root.join("dev"))?;
        return sandbox::mount_system(root).context("cannot mount the job's system directories");
    }
    view::own_places(root)?;
    SYSTEM.iter().chain(&SERVICES).try_for_each(|path| from_host(root, path))
}

pub(super) fn mount_nfs(root: &Path, all: &[NfsMount], is_arrival: bool) -> Result<()> {
    for nfs in all {
        let (path, target) = (nfs.path(), below(root, nfs.path()));
        // This fails if the directory exists in an outer NFS mount that root cannot search.
        let _ = fs::create_dir_all(&target);
        let mounted = match is_arrival {
            true => nfs.mount_with_empty_cache(&target),
            false => mount(Some(&path), &target, NONE, MsFlags::MS_BIND, NONE),
        };
        mounted.with_context(|| format!("cannot mount {} at {}", nfs.source, path.display()))?;
        if nfs.is_read_only() {
            sys::make_read_only(&target, false)
                .with_context(|| format!("cannot make {} read-only", path.display()))?;
        }
    }
    Ok(())
}

/// After a move, the job's processes reopen their log by its path.
pub(super) fn bind_log(root: &Path, log: &Path) -> Result<()> {
    let target = below(root, log);
    target.parent().map(fs::create_dir_all).transpose()?;
    File::create_new(&target).context("the directory of the job logs must not be on NFS")?;
    bind(log, &target)
}

fn tmpfs(at: &Path, options: &str) -> Result<()> {
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(Some("tmpfs"), at, Some("tmpfs"), flags, Some(options))
        .with_context(|| format!("cannot mount a tmpfs at {}", at.display()))
}

pub(super) fn bind(from: &Path, to: &Path) -> Result<()> {
    mount(Some(from), to, NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE)
        .with_context(|| format!("cannot bind-mount {}", from.display()))
}

/// Gives the job a directory or a symbolic link of this node, if it exists.
fn from_host(root: &Path, path: &str) -> Result<()> {
    let (source, target) = (Path::new(path), below(root, path));
    if let Ok(link) = fs::read_link(source) {
        target.parent().map(fs::create_dir_all).transpose()?;
        return Ok(symlink(link, target)?);
    }
    if source.is_dir() {
        fs::create_dir_all(&target)?;
        bind(source, &target)?;
        sys::make_read_only(&target, true)
            .with_context(|| format!("cannot make {path} read-only"))?;
    }
    Ok(())
}

/// Gives the job an existing store. `detached` is a link to a mount that is in no namespace.
fn attach_store(root: &Path, store: &Store, detached: &Path) -> Result<()> {
    let top = below(root, store.path);
    fs::create_dir(&top)?;
    mount(Some(detached), &top, NONE, MsFlags::MS_MOVE, NONE)
        .with_context(|| format!("cannot mount {}", store.path))?;
    store.directories.iter().try_for_each(|(name, place)| {
        fs::create_dir_all(below(root, place))?;
        bind(&top.join(name), &below(root, place))
    })
}

/// Creates a store. Every home does the same steps, so its inodes have the same numbers on each.
pub(crate) fn store(root: &Path, store: &Store, mode: u32, carried: &[CarriedMount]) -> Result<()> {
    store_with(root, store, mode, carried, &Scratch::default())
}

fn store_with(
    root: &Path,
    store: &Store,
    mode: u32,
    carried: &[CarriedMount],
    scratch: &Scratch,
) -> Result<()> {
    let top = below(root, store.path);
    fs::create_dir(&top)?;
    tmpfs(&top, "mode=700")?;
    for (name, place) in store.directories {
        let (directory, place) = (top.join(name), below(root, place));
        fs::create_dir(&directory)?;
        fs::set_permissions(&directory, Permissions::from_mode(mode))?;
        fs::create_dir_all(&place)?;
        bind(&directory, &place)?;
        for inside in carried.iter().filter(|it| below(root, it.path()).starts_with(&place)) {
            inside.point(root)?;
        }
    }
    scratch.create(root)?;
    if store.path == SCRATCH.path {
        File::create(below(root, MOUNT_TABLE))?;
    }
    Ok(fs::create_dir(top.join(STAGING))?)
}
