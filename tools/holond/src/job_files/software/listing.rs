//! Describes one version of a tree. This is a stored format, and nodes send it to each other.

use crate::init::software::TreeId;
use crate::job_files::digest::path_of;
use anyhow::{ensure, Result};
use holon_api::arg::Arg;
use holon_filetree::names::is_plain;
use nix::sys::stat::FileStat;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::HashSet;
use std::path::{Path, PathBuf};

/// Python writes these on each node as it needs them, and checks them against their sources. They
/// are copied, but make no new version.
pub(super) const CACHE: &str = "__pycache__";
/// The most entries of an installation.
pub(super) const ENTRIES_MAX: usize = 4_000_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Form {
    Directory,
    File(u64),
    Link(Arg),
    /// The content of this directory is not part of the tree. Its copy cannot be entered.
    SealedDirectory,
    /// The same for any other entry.
    Sealed,
}

/// The fields have short names, because an installation has very many entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    /// Relative to the top, and empty for the top itself.
    #[serde(rename = "p")]
    pub(super) path: Arg,
    #[serde(rename = "f")]
    pub(super) form: Form,
    /// The permission bits, the UID and the GID.
    #[serde(rename = "o")]
    pub(super) rights: [u32; 3],
    #[serde(rename = "a", default, skip_serializing_if = "Option::is_none")]
    pub(super) acl: Option<Vec<u8>>,
    #[serde(rename = "m")]
    pub(super) modified: (i64, i64),
    /// The ctime of a user's file. That of a system file would differ between equal nodes.
    #[serde(rename = "c", default, skip_serializing_if = "Option::is_none")]
    pub(super) changed: Option<(i64, i64)>,
    /// The index of an earlier name of the same file.
    #[serde(rename = "s", default, skip_serializing_if = "Option::is_none")]
    pub(super) same_as: Option<usize>,
}

impl Entry {
    pub(super) fn path(&self) -> &Path {
        path_of(&self.path)
    }

    /// Where it is in a tree with this top, which may itself be a file.
    pub(super) fn below(&self, top: &Path) -> PathBuf {
        if self.path.as_bytes().is_empty() {
            return top.into();
        }
        top.join(self.path())
    }

    /// The length of a file, or 0.
    pub(super) fn len(&self) -> u64 {
        if let Form::File(len) = self.form {
            return len;
        }
        0
    }

    pub(super) fn is_file(&self) -> bool {
        matches!(self.form, Form::File(_))
    }

    pub(super) fn is_cache(&self) -> bool {
        self.path.as_bytes().rsplit(|byte| *byte == b'/').take(2).any(|it| it == CACHE.as_bytes())
    }

    /// Whether two entries differ at most in their times and their content.
    pub(super) fn resembles(&self, other: &Self) -> bool {
        (&self.form, self.rights, &self.acl) == (&other.form, other.rights, &other.acl)
    }

    /// Whether a file is still the one that was listed. A copy has a ctime of its own.
    pub(super) fn describes(&self, stat: &FileStat, is_copy: bool) -> bool {
        let changed = self.changed.filter(|_| !is_copy);
        stat.st_mode & libc::S_IFMT == libc::S_IFREG
            && self.form == Form::File(stat.st_size.cast_unsigned())
            && (self.rights[0] ^ stat.st_mode) & 0o777 == 0
            && self.rights[1..] == [stat.st_uid, stat.st_gid]
            && self.modified == (stat.st_mtime, stat.st_mtime_nsec)
            && changed.is_none_or(|it| it == (stat.st_ctime, stat.st_ctime_nsec))
    }

    fn hash(&self, hasher: &mut Sha256) {
        let mut add = |bytes: &[u8]| {
            hasher.update((bytes.len() as u64).to_le_bytes());
            hasher.update(bytes);
        };
        add(self.path.as_bytes());
        add(self.rights.map(u32::to_le_bytes).as_flattened());
        add(self.acl.as_deref().unwrap_or_default());
        match &self.form {
            Form::File(len) => {
                let (modified, changed) = (self.modified, self.changed.unwrap_or_default());
                let all = [len.cast_signed(), modified.0, modified.1, changed.0, changed.1];
                add(&[b"f", all.map(i64::to_le_bytes).as_flattened()].concat());
            }
            Form::Link(target) => add(&[b"l", target.as_bytes()].concat()),
            Form::Directory => add(b"d"),
            Form::SealedDirectory => add(b"D"),
            Form::Sealed => add(b"S"),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Listing {
    pub(super) id: TreeId,
    /// The path of the original.
    pub(super) top: Arg,
    /// For an installation, a hash of its `os-release`.
    pub(super) release: u64,
    /// The order depends only on the names. Each entry comes after its directory.
    pub(super) entries: Vec<Entry>,
}

impl Listing {
    /// `user` is the UID with whose rights it was listed, or `None` for an installation.
    pub(super) fn new(user: Option<u32>, top: &Path, release: u64, entries: Vec<Entry>) -> Self {
        let mut hasher = Sha256::new_with_prefix(release.to_le_bytes());
        hasher.update(top.as_os_str().as_encoded_bytes());
        entries.iter().filter(|it| !it.is_cache()).for_each(|it| it.hash(&mut hasher));
        let id = TreeId::new(user, &hasher.finalize()[..20]);
        Self { id, top: top.as_os_str().into(), release, entries }
    }

    /// Decodes a listing, and checks that no path in it leads out of the tree or through a link.
    pub(super) fn decode(id: &TreeId, json: &[u8]) -> Result<Self> {
        let this: Self = serde_json::from_slice(json)?;
        ensure!(this.id == *id && !this.entries.is_empty(), "it is the listing of another tree");
        let mut directories = HashSet::<&[u8]>::new();
        for (index, entry) in this.entries.iter().enumerate() {
            let path = entry.path.as_bytes();
            let parent = &path[..path.iter().rposition(|byte| *byte == b'/').unwrap_or(0)];
            let is_placed = match index {
                0 => path.is_empty() && !matches!(entry.form, Form::Link(_)),
                _ => !path.is_empty() && is_plain(path) && directories.contains(parent),
            };
            let has_first = |first: usize| first < index && this.entries[first].is_file();
            ensure!(is_placed && entry.same_as.is_none_or(has_first), "invalid entry {entry:?}");
            directories.extend((entry.form == Form::Directory).then_some(path));
        }
        Ok(this)
    }

    /// The size of its content. A file with several names counts once.
    pub(super) fn len(&self) -> u64 {
        let files = self.entries.iter().filter(|it| it.same_as.is_none());
        files.map(Entry::len).fold(0, u64::saturating_add)
    }

    /// Whether every user of its node may read all of it.
    pub(super) fn is_public(&self) -> bool {
        self.entries.iter().all(|it| it.rights[0] & libc::S_IROTH != 0 && it.acl.is_none())
    }

    /// Whether two similar files, one from each of these listings, must have the same content.
    ///
    /// The files of a package have its date. Two distributions may build the same package on the
    /// same date, so that proves nothing between them. Nor do the times of files with different
    /// paths, which may have been written in one tick of the clock.
    pub(super) fn proves_equal(&self, ours: &Entry, other: &Self, theirs: &Entry) -> bool {
        (self.release, &self.top) == (other.release, &other.top)
            && (ours.modified, ours.changed) == (theirs.modified, theirs.changed)
    }
}
