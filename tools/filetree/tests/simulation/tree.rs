//! Pictures of a directory tree, taken from the caches without a system call.

use crate::disk::{Disk, Extended, Id, ROOT};
use holon_filetree::names::{is_reserved, is_staging};
use holon_filetree::{Kind, Stat, Time};
use std::collections::BTreeMap;

pub(crate) const TOP: &str = "/top";
/// The name in the top at which another file system may be mounted.
pub(crate) const MOUNT: &str = "m";
/// It has hard links to files of the top.
pub(crate) const OUTSIDE: &str = "/outside";
pub(crate) const STORE: &str = "/var/kept";

/// What a user would compare.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) kind: Kind,
    /// The content, or the target of a link.
    pub(crate) bytes: Vec<u8>,
    pub(crate) mode: u32,
    /// A directory's does not count.
    pub(crate) modified: Option<Time>,
    pub(crate) extended: Extended,
}

impl std::fmt::Debug for Version {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { kind, bytes, mode, modified, extended } = self;
        write!(f, "{kind:?} \"{}\" {mode:o} {modified:?} {extended:?}", bytes.escape_ascii())
    }
}

impl Version {
    pub(crate) fn contains(&self, bytes: &[u8]) -> bool {
        self.bytes.windows(bytes.len()).any(|it| it == bytes)
    }
}

#[derive(Clone)]
pub(crate) struct Node {
    pub(crate) id: Id,
    pub(crate) stat: Stat,
    pub(crate) version: Version,
}

/// The entries by their relative paths. The empty path is the directory itself.
#[derive(Clone, Default)]
pub(crate) struct Tree {
    pub(crate) nodes: BTreeMap<String, Node>,
    /// The hidden directories of transactions. They and the files set aside are not in `nodes`.
    pub(crate) hidden: Vec<String>,
}

impl std::fmt::Debug for Tree {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.nodes
            .iter()
            .try_for_each(|(at, it)| writeln!(f, "  /{at} #{} {:?}", it.id, it.version))
    }
}

pub(crate) fn join(directory: &str, name: &str) -> String {
    if directory.is_empty() {
        name.into()
    } else {
        [directory, "/", name].concat()
    }
}

/// Whether `path` is `outer` or lies below it.
pub(crate) fn is_within(path: &str, outer: &str) -> bool {
    outer.is_empty() || path.strip_prefix(outer).is_some_and(|it| it.is_empty() || &it[..1] == "/")
}

pub(crate) fn resolve(disk: &Disk, path: &str) -> Option<Id> {
    let mut names = path.split('/').filter(|it| !it.is_empty());
    names.try_fold(ROOT, |directory, name| disk.lookup(directory, name.as_ref()))
}

impl Tree {
    /// The tree is empty if there is nothing at `path`.
    pub(crate) fn of(disk: &Disk, path: &str) -> Self {
        let mut tree = Self::default();
        resolve(disk, path).into_iter().for_each(|id| tree.add(disk, String::new(), id));
        tree
    }

    fn add(&mut self, disk: &Disk, path: String, id: Id) {
        let inode = &disk.inodes[id];
        for (name, child) in &inode.cached.entries {
            let name = name.to_str().expect("an ASCII name");
            if is_staging(name.as_bytes()) {
                self.hidden.push(join(&path, name));
            } else if !is_reserved(name.as_bytes()) {
                self.add(disk, join(&path, name), *child);
            }
        }
        let stat = inode.stat();
        let version = Version {
            kind: stat.kind,
            bytes: [&inode.cached.bytes, inode.target.as_os_str().as_encoded_bytes()].concat(),
            mode: stat.mode,
            modified: (!stat.is_directory()).then_some(stat.modified),
            extended: inode.cached.meta.extended.clone(),
        };
        self.nodes.insert(path, Node { id, stat, version });
    }

    pub(crate) fn version(&self, path: &str) -> Option<&Version> {
        self.nodes.get(path).map(|it| &it.version)
    }

    pub(crate) fn id(&self, path: &str) -> Option<Id> {
        self.nodes.get(path).map(|it| it.id)
    }

    pub(crate) fn is_directory(&self, path: &str) -> bool {
        self.nodes.get(path).is_some_and(|it| it.stat.is_directory())
    }

    /// Whether some entry has these bytes.
    pub(crate) fn contains(&self, bytes: &[u8]) -> bool {
        self.nodes.values().any(|it| it.version.contains(bytes))
    }
}
