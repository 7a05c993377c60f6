//! Describes the software of a job, and mounts it. `docs/internals/software.md` explains the rules.

use super::carried::mount_point;
use super::plan::NONE;
use super::portable::{below, SYSTEM};
use crate::host::restrictions::Restrictions;
use crate::host::users::Account;
use crate::host::{rights, sys};
use anyhow::{ensure, Result};
use holon_api::arg::Arg;
use nix::mount::{mount, MsFlags};
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Where a job's root has the [`Software`] with which it was built.
pub(super) const DESCRIPTION: &str = "/.holon/software.json";
/// These belong to the running kernel and the hardware, so a job always sees its node's.
pub(crate) const OF_THE_KERNEL: [&str; 2] = ["/usr/lib/modules", "/usr/lib/firmware"];

/// Names one version of a directory tree. It is also the name of its copy in a node's store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct TreeId(String);

impl TreeId {
    const SYSTEM: &'static str = "system";

    /// `user` is the UID with whose rights it was listed, or `None` for an installation.
    pub(crate) fn new(user: Option<u32>, digest: &[u8]) -> Self {
        let owner = user.map_or(Self::SYSTEM.into(), |uid| uid.to_string());
        Self(format!("{owner}-{}", hex::encode(digest)))
    }

    pub(crate) fn user(&self) -> Option<u32> {
        self.0.split_once('-')?.0.parse().ok()
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for TreeId {
    type Error = anyhow::Error;

    fn try_from(name: String) -> Result<Self> {
        let (owner, digest) = name.split_once('-').unwrap_or_default();
        let has_owner = owner == Self::SYSTEM || owner.parse::<u32>().is_ok();
        let has_digest = hex::decode(digest).is_ok_and(|it| (1..=64).contains(&it.len()));
        ensure!(has_owner && has_digest, "invalid name of a tree");
        Ok(Self(name))
    }
}

/// How likely a job is to use a place that it has not opened, from the least to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Need {
    /// It is only named after a program that the job could run.
    Possible,
    /// It is on a search path.
    Likely,
    /// It has the job's program, comes first in `PATH`, or was given to the job as data.
    Certain,
}

/// Where a node has a tree.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Source {
    /// Among its own files, at the path where the job sees it.
    Own,
    /// At this path in its store.
    Stored(PathBuf),
    #[default]
    Missing,
}

/// A directory or a file outside the system directories that a job has read-only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Place {
    /// It has no symbolic link.
    pub(crate) path: Arg,
    /// The name of the node that has the original.
    pub(crate) node: String,
    pub(crate) need: Need,
    /// The version that the next home gets, or `None` if it does not get one.
    pub(crate) tree: Option<TreeId>,
    pub(crate) source: Source,
    /// What the mount of the original forbids.
    #[serde(default, skip_serializing_if = "Restrictions::is_none")]
    pub(crate) restrictions: Restrictions,
}

/// The content of the system directories.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Installation {
    pub(crate) tree: TreeId,
    /// A hash of its `os-release`.
    pub(crate) release: u64,
    pub(crate) source: Source,
}

/// What a job sees read-only. Checkpoints store this; each node sets the sources for itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Software {
    /// `None` if the job uses whichever its node has.
    pub(crate) installation: Option<Installation>,
    /// Each comes after those that contain it.
    pub(crate) places: Vec<Place>,
}

impl Software {
    /// That of the portable job whose init has this PID. Release 0.3.0 has not described it.
    pub(crate) fn of_init(pid: i32) -> Result<Self> {
        match fs::read(below(Path::new(&format!("/proc/{pid}/root")), DESCRIPTION)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::default()),
            json => Ok(serde_json::from_slice(&json?)?),
        }
    }

    pub(crate) fn trees(&self) -> impl Iterator<Item = &TreeId> {
        let places = self.places.iter().filter_map(|it| it.tree.as_ref());
        self.installation.iter().map(|it| &it.tree).chain(places)
    }

    /// The places that the job sees on this node.
    pub(crate) fn present(&self) -> impl DoubleEndedIterator<Item = &Place> {
        self.places.iter().filter(|it| it.source != Source::Missing)
    }

    /// Whether a path is in a place that the job sees here, and will see on its next home.
    pub(crate) fn takes(&self, path: &Path) -> bool {
        self.present().any(|it| it.tree.is_some() && path.starts_with(it.path()))
    }

    /// Where this node has the file that the job sees at `path`, if that is in a stored tree.
    pub(crate) fn stored(&self, path: &Path) -> Option<PathBuf> {
        let place = self.present().rfind(|it| path.starts_with(it.path()));
        let (source, top) = match place {
            Some(place) => (&place.source, place.path()),
            None if SYSTEM.iter().any(|top| path.starts_with(top)) => {
                (&self.installation.as_ref()?.source, Path::new("/"))
            }
            None => return None,
        };
        let Source::Stored(tree) = source else { return None };
        Some(tree.iter().chain(path.strip_prefix(top).ok()?).collect())
    }
}

impl Place {
    /// An original on the node with this name.
    pub(crate) fn new(path: &Path, node: &str, need: Need) -> Self {
        Self {
            path: path.as_os_str().into(),
            node: node.into(),
            need,
            tree: None,
            source: Source::Own,
            restrictions: Restrictions::default(),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        Path::new(OsStr::from_bytes(self.path.as_bytes()))
    }

    /// Opens it with `O_PATH`. An original is looked up with the rights of `user`.
    pub(crate) fn open(&self, user: &Account) -> Result<File> {
        match &self.source {
            Source::Stored(tree) => Ok(File::open(tree)?),
            Source::Own | Source::Missing => rights::open_path(user, self.path()),
        }
    }

    pub(super) fn mount(&self, root: &Path, user: &Account) -> Result<()> {
        let link = |file: &File| PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
        let source = self.open(user)?;
        let is_directory = source.metadata()?.is_dir();
        let point = || mount_point(root, self.path(), is_directory);
        mount(Some(&link(&source)), &link(&point()?), NONE, MsFlags::MS_BIND, NONE)?;
        match self.source {
            Source::Stored(_) => restrict(&link(&point()?), self.restrictions.mount_flags()),
            _ => Ok(sys::make_read_only(&link(&point()?), false)?),
        }
    }
}

/// This also clears a `noexec` of the state directory.
fn restrict(point: &Path, further: MsFlags) -> Result<()> {
    let flags = MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOATIME;
    Ok(mount(NONE, point, NONE, flags | further | MsFlags::MS_REMOUNT | MsFlags::MS_BIND, NONE)?)
}

/// Gives the root of a job a system directory or link of a stored installation, if that has it.
pub(super) fn mount_installed(root: &Path, tree: &Path, path: &Path) -> Result<()> {
    let (stored, at) = (below(tree, path), below(root, path));
    if let Ok(target) = fs::read_link(&stored) {
        return Ok(std::os::unix::fs::symlink(target, at)?);
    }
    if stored.is_dir() {
        fs::create_dir(&at)?;
        mount(Some(&stored), &at, NONE, MsFlags::MS_BIND, NONE)?;
        restrict(&at, MsFlags::empty())?;
    }
    let is_directory = |path: &Path| path.symlink_metadata().is_ok_and(|it| it.is_dir());
    for inner in OF_THE_KERNEL.map(Path::new).into_iter().filter(|it| it.starts_with(path)) {
        let at = below(root, inner);
        if is_directory(inner) && is_directory(&at) {
            mount(Some(inner), &at, NONE, MsFlags::MS_BIND, NONE)?;
            sys::make_read_only(&at, false)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_tree_stays_in_the_store() {
        let parse = |name: &str| serde_json::from_value::<TreeId>(name.into()).ok();
        assert_eq!(parse("1000-ab"), Some(TreeId::new(Some(1000), &[0xab])));
        assert_eq!(parse("system-ab").map(|it| it.user()), Some(None));
        assert!(["", "..", "system-../x", "a/b-ab", "7-"].iter().all(|it| parse(it).is_none()));
    }

    #[test]
    fn the_innermost_place_has_a_file() {
        let place = |path: &str, source| Place {
            source,
            ..Place::new(Path::new(path), "node1", Need::Likely)
        };
        let stored = |path: &str| Source::Stored(path.into());
        let places = vec![place("/a", stored("/1")), place("/a/b", stored("/2"))];
        let software = Software { installation: None, places };
        let found = ["/a/x", "/a/b/x", "/a/b", "/usr/x"].map(|it| software.stored(Path::new(it)));
        assert_eq!(found, [Some("/1/x".into()), Some("/2/x".into()), Some("/2".into()), None]);
    }
}
