//! Directory entries, and listings of them on the wire.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

use holon_filetree::names::{self, Proposal, Refusal, MAX_DEPTH, MAX_PATH};
use xxhash_rust::xxh3::xxh3_64;

use crate::error::{Error, Result};
use crate::link::Link;
use crate::report::Reason;

pub(crate) const MAX_ENTRIES: usize = 1_000_000;

/// The most bytes of paths and link targets in a listing.
const MAX_NAME_BYTES: usize = 128 << 20;

/// Identifies one version of an entry on one machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Stamp(pub(crate) u64);

impl Stamp {
    /// Matches no entry.
    pub(crate) const NONE: Self = Self(0);
    /// In place of the client's stamp: the client does not take this entry, which the job has
    /// created, so it stays in the workspace.
    pub(crate) const WITHHELD: Self = Self(1);
    /// In a confirmation: the next pull is to offer this change again.
    pub(crate) const PENDING: Self = Self(2);

    /// Whether this stands for a version of an entry.
    pub(crate) fn is_version(self) -> bool {
        self.0 > Self::PENDING.0
    }

    /// A stamp that matches neither this version, nor what a call at another `time` returns.
    pub(crate) fn unique(self, time: i64) -> Self {
        Self::hash(&[self.0, time as u64].map(u64::to_le_bytes))
    }

    fn hash(fields: &[[u8; 8]]) -> Self {
        Self(xxh3_64(fields.as_flattened()).max(Self::PENDING.0 + 1))
    }

    pub(crate) fn of(meta: &Metadata) -> Self {
        let mode = u64::from(meta.mode());
        if meta.is_dir() {
            return Self(mode);
        }
        let times = [meta.mtime(), meta.mtime_nsec(), meta.ctime(), meta.ctime_nsec()];
        let times = xxh3_64(times.map(i64::to_le_bytes).as_flattened());
        let fields = [mode, meta.ino(), meta.len(), times];
        Self::hash(&fields.map(u64::to_le_bytes))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Occurs only in a list of changes.
    #[default]
    Removed,
    Directory,
    File,
    Symlink(Vec<u8>),
    Special,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Entry {
    pub(crate) path: Vec<u8>,
    pub(crate) kind: Kind,
    pub(crate) mode: u32,
    /// Zero unless this is a regular file.
    pub(crate) size: u64,
    /// In nanoseconds since the epoch; zero unless this is a regular file.
    pub(crate) mtime: i64,
    /// On the wire always the client's: in a change, that of the version that the job was given.
    pub(crate) stamp: Stamp,
    /// Known only on the side that has scanned it.
    pub(crate) inode: u64,
}

impl Entry {
    /// The permissions of a copy, which its owner must be able to read and update.
    pub(crate) fn permissions(&self) -> u32 {
        let owner = if self.kind == Kind::Directory { 0o700 } else { 0o400 };
        (self.mode & 0o777) | owner
    }

    /// Why a server does not accept this entry.
    pub(crate) fn refusal_by_server(&self) -> Option<Reason> {
        self.refusal_by_client().filter(|reason| *reason != Reason::ProtectedLink)
    }

    /// Why a client does not accept this entry, wherever it is.
    pub(crate) fn refusal_by_client(&self) -> Option<Reason> {
        let proposal = match &self.kind {
            Kind::File => Proposal::Mode(self.mode),
            Kind::Symlink(target) if !names::is_system_file(target) => Proposal::Symlink(target),
            Kind::Special => Proposal::Special,
            // A directory loses its set-ID bits instead.
            Kind::Removed | Kind::Directory | Kind::Symlink(_) => return None,
        };
        match names::refusal(&self.path, proposal)? {
            Refusal::SetId => Some(Reason::SetId),
            Refusal::OutsideLink => Some(Reason::OutsideLink),
            Refusal::ProtectedLink => Some(Reason::ProtectedLink),
            Refusal::Special => Some(Reason::Special),
            Refusal::Invalid | Refusal::Protected => None,
        }
    }

    fn put(&self, link: &mut Link<'_>) -> Result<()> {
        link.put_bytes(&self.path)?;
        link.put(self.stamp.0)?;
        link.put(self.mode.into())?;
        match &self.kind {
            Kind::Removed => link.put(0),
            Kind::Directory => link.put(1),
            Kind::File => {
                link.put(2)?;
                link.put(self.size)?;
                link.put(self.mtime as u64)
            }
            Kind::Symlink(target) => {
                link.put(3)?;
                link.put_bytes(target)
            }
            Kind::Special => link.put(4),
        }
    }

    fn get(link: &mut Link<'_>) -> Result<Self> {
        let path = link.get_bytes(MAX_PATH)?;
        validate(&path)?;
        let stamp = Stamp(link.get()?);
        let mode = link.get_at_most(0o7777)? as u32;
        let (kind, size, mtime) = match link.get()? {
            0 => (Kind::Removed, 0, 0),
            1 => (Kind::Directory, 0, 0),
            2 => (Kind::File, link.get()?, link.get()? as i64),
            3 => (Kind::Symlink(link.get_bytes(MAX_PATH)?), 0, 0),
            4 => (Kind::Special, 0, 0),
            _ => return Err(Error::Malformed("an unknown type of file")),
        };
        Ok(Self { path, kind, mode, size, mtime, stamp, inode: 0 })
    }
}

/// Refuses a peer's path unless it is below the directory.
pub(crate) fn validate(path: &[u8]) -> Result<()> {
    if !names::is_plain(path) {
        return Err(Error::Outside(names::as_path(path).into()));
    }
    match names::components(path).count() > MAX_DEPTH {
        true => Err(Error::TooMany),
        false => Ok(()),
    }
}

pub(crate) fn put_listing(link: &mut Link<'_>, listing: &[Entry]) -> Result<()> {
    link.put(listing.len() as u64)?;
    listing.iter().try_for_each(|entry| entry.put(link))
}

/// Reads a listing. Its paths are valid and ascending, so a directory precedes its content.
pub(crate) fn get_listing(link: &mut Link<'_>) -> Result<Vec<Entry>> {
    let count = link.get()?;
    if count > MAX_ENTRIES as u64 {
        return Err(Error::TooMany);
    }
    let mut listing: Vec<Entry> = Vec::new();
    let mut name_bytes = 0;
    for _ in 0..count {
        let entry = Entry::get(link)?;
        name_bytes += entry.path.len();
        if let Kind::Symlink(target) = &entry.kind {
            if target.is_empty() || target.contains(&0) {
                return Err(Error::Malformed("an invalid symbolic link"));
            }
            name_bytes += target.len();
        }
        if name_bytes > MAX_NAME_BYTES {
            return Err(Error::TooMany);
        }
        if listing.last().is_some_and(|last| last.path >= entry.path) {
            return Err(Error::Malformed("a path twice or out of order"));
        }
        listing.push(entry);
    }
    Ok(listing)
}

/// Looks up a path in a sorted listing.
pub(crate) fn find<'a>(listing: &'a [Entry], path: &[u8]) -> Option<&'a Entry> {
    listing.binary_search_by(|entry| entry.path.as_slice().cmp(path)).ok().map(|at| &listing[at])
}
