//! The steps from which [a job's root](super::view) is made, and their execution.

use super::carried::{mount_point, CarriedMount};
use super::portable::below;
use super::sandbox;
use super::software::{self, Place, Software};
use crate::host::mounts::NfsMount;
use crate::host::restrictions::Restrictions;
use crate::host::sys;
use crate::host::users::Account;
use anyhow::{Context, Result};
use nix::mount::{mount, umount2, MntFlags, MsFlags};
use nix::sys::stat::umask;
use nix::unistd::{chdir, pivot_root};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{chown, symlink, PermissionsExt};
use std::path::{Path, PathBuf};

pub(super) const NONE: Option<&str> = None;

/// A list of the job's paths, each with what is done there.
pub(super) struct Plan<'a> {
    /// Where the job's root is until [`Step::Enter`].
    pub(super) root: &'a Path,
    pub(super) list: Vec<(PathBuf, Vec<Step<'a>>)>,
}

#[derive(Clone, Debug)]
pub(super) enum Step<'a> {
    /// Creates a directory that must not exist.
    Directory,
    /// Creates a directory and its parents, if they are missing.
    Directories,
    File,
    /// Creates the mount point of the job's log.
    LogFile,
    Link(&'static str),
    /// Copies the node's symbolic link with this path, if there is one.
    NodeLink,
    Mode(u32),
    Owner(u32, u32),
    /// Mounts a source with this type, flags and options.
    Mount(PathBuf, &'static str, MsFlags, &'static str),
    /// Binds or moves a mount.
    Attach(PathBuf, MsFlags),
    /// Changes the flags and options of a mount.
    Change(MsFlags, &'static str),
    ReadOnly,
    ReadOnlyRecursive,
    NoSuidRecursive,
    /// Binds this node's mount.
    Nfs(&'a NfsMount),
    /// Mounts the same directory again, because the node's mount may have outdated caches.
    FreshNfs(&'a NfsMount),
    /// Creates the mount point of a carried directory.
    CarriedPoint(&'a CarriedMount),
    Carried(&'a CarriedMount),
    /// Creates the mount point of a place, which is a directory.
    PlacePoint,
    Place(&'a Place, &'a Account),
    /// Takes a system directory from this stored tree.
    Installed(&'a Path),
    Describe(&'a Software),
    /// Writes the `/etc` of a sandbox.
    SandboxEtc(&'a Account),
    If(Condition, Vec<Step<'a>>),
    Umask(u32),
    /// Makes the new root the caller's.
    Enter,
    NoNewPrivileges,
    SaveMountTable,
}

/// What is true of a path at the time of a step.
#[derive(Clone, Copy, Debug)]
pub(super) enum Condition {
    NodeHasDirectory,
    NodeForbidsPrograms,
    JobHasDirectory,
    JobHasEntry,
}

impl<'a> Plan<'a> {
    pub(super) fn new(root: &'a Path) -> Self {
        Self { root, list: Vec::new() }
    }

    pub(super) fn at(&mut self, path: impl AsRef<Path>, steps: impl Into<Vec<Step<'a>>>) {
        self.list.push((path.as_ref().into(), steps.into()));
    }

    /// Takes the steps in the caller's own mount namespace.
    pub(super) fn execute(&self) -> Result<()> {
        let mut root = self.root;
        self.list.iter().try_for_each(|(path, steps)| {
            let done = steps.iter().try_for_each(|step| step.execute(&mut root, path));
            done.with_context(|| format!("cannot set up the job's {}", path.display()))
        })
    }
}

impl Step<'_> {
    fn execute(&self, root: &mut &Path, path: &Path) -> Result<()> {
        let at = &below(root, path);
        let create_parent = || at.parent().map_or(Ok(()), fs::create_dir_all);
        let given = |options: &'static str| Some(options).filter(|it| !it.is_empty());
        match self {
            Self::Directory => fs::create_dir(at)?,
            Self::Directories => fs::create_dir_all(at)?,
            Self::File => drop(File::create_new(at)?),
            Self::LogFile => {
                create_parent()?;
                File::create_new(at).context("the directory of the job logs must not be on NFS")?;
            }
            Self::Link(target) => symlink(target, at)?,
            Self::NodeLink => {
                if let Ok(target) = fs::read_link(path) {
                    create_parent().and_then(|()| symlink(target, at))?;
                }
            }
            Self::Mode(mode) => fs::set_permissions(at, Permissions::from_mode(*mode))?,
            Self::Owner(uid, gid) => chown(at, Some(*uid), Some(*gid))?,
            Self::Mount(source, kind, flags, options) => {
                mount(Some(source), at, Some(*kind), *flags, given(options))
                    .with_context(|| format!("cannot mount {kind}"))?;
            }
            Self::Attach(source, flags) => mount(Some(source), at, NONE, *flags, NONE)
                .with_context(|| format!("cannot mount {}", source.display()))?,
            Self::Change(flags, options) => mount(NONE, at, NONE, *flags, given(options))
                .context("cannot change the flags of its mount")?,
            Self::ReadOnly | Self::ReadOnlyRecursive => {
                sys::make_read_only(at, matches!(self, Self::ReadOnlyRecursive))
                    .context("cannot make it read-only")?;
            }
            Self::NoSuidRecursive => sys::make_nosuid(at).context("cannot make it nosuid")?,
            Self::Nfs(nfs) | Self::FreshNfs(nfs) => {
                // This fails if the directory exists in an outer NFS mount that root cannot search.
                let _ = fs::create_dir_all(at);
                let mounted = match self {
                    Self::FreshNfs(_) => nfs.mount_with_empty_cache(at),
                    _ => mount(Some(path), at, NONE, MsFlags::MS_BIND, NONE),
                };
                mounted.with_context(|| format!("cannot mount {}", nfs.source))?;
            }
            Self::CarriedPoint(carried) => drop(carried.point(root)?),
            Self::Carried(carried) => carried.mount(root)?,
            Self::PlacePoint => drop(mount_point(root, path, true)?),
            Self::Place(place, user) => place.mount(root, user)?,
            Self::Installed(tree) => software::mount_installed(root, tree, path)?,
            Self::Describe(software) => fs::write(at, serde_json::to_vec(software)?)?,
            Self::SandboxEtc(account) => sandbox::fill_etc(path, at, account)?,
            Self::If(condition, steps) if condition.holds(path, at) => {
                steps.iter().try_for_each(|step| step.execute(root, path))?;
            }
            Self::If(..) => {}
            Self::Umask(mask) => _ = umask(nix::sys::stat::Mode::from_bits_truncate(*mask)),
            Self::Enter => enter(std::mem::replace(root, Path::new("/")))?,
            Self::NoNewPrivileges => nix::sys::prctl::set_no_new_privs()?,
            Self::SaveMountTable => fs::write(at, fs::read("/proc/self/mountinfo")?)?,
        }
        Ok(())
    }
}

impl Condition {
    fn holds(self, on_node: &Path, in_job: &Path) -> bool {
        match self {
            Self::NodeHasDirectory => on_node.symlink_metadata().is_ok_and(|it| it.is_dir()),
            Self::NodeForbidsPrograms => {
                Restrictions::of(on_node).mount_flags().contains(MsFlags::MS_NOEXEC)
            }
            Self::JobHasDirectory => in_job.symlink_metadata().is_ok_and(|it| it.is_dir()),
            Self::JobHasEntry => in_job.exists(),
        }
    }
}

/// Makes `root` the caller's root directory.
pub(super) fn enter(root: &Path) -> Result<()> {
    chdir(root).context("chdir")?;
    pivot_root(".", ".").context("pivot_root")?;
    umount2(".", MntFlags::MNT_DETACH).context("cannot detach the old root")?;
    chdir("/").context("chdir /")
}
