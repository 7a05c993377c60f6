//! The description of a directory tree. Checkpoints store [`Item`] and [`Form`] as JSON, so these
//! can only get new optional fields.

use super::{Attributes, CHUNK_LEN};
use crate::job_files::digest::path_of;
use anyhow::Result;
use holon_api::arg::Arg;
use holon_filetree::names::is_plain;
use nix::errno::Errno;
use nix::unistd::{lseek, Whence};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use xxhash_rust::xxh3::{xxh3_128, Xxh3};

/// The entries of a tree by their relative paths. The top has the empty path, and each directory
/// comes before its entries. `C` describes the content of a file.
pub(crate) type Listing<C = Chunks> = BTreeMap<PathBuf, Item<C>>;

/// Each further hard link repeats the hashes of its file, which takes the daemon's memory but none
/// of the user's disk space. This limits the content that one listing repeats.
const REPEATED_LEN_MAX: u64 = 256 << 30;

pub(crate) fn check_repeated(len: u64) -> Result<()> {
    let max = REPEATED_LEN_MAX >> 30;
    anyhow::ensure!(len <= REPEATED_LEN_MAX, "hard links repeat more than {max} GiB of content");
    Ok(())
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Form<C> {
    File(C),
    Directory,
    Link(Arg),
    /// A FIFO, a socket or a device: the type bits of its mode, and its device number.
    Special(u32, u64),
    /// An entry that has stayed on the job's disk node.
    Stub {
        is_directory: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Item<C = Chunks> {
    pub(crate) form: Form<C>,
    pub(crate) attributes: Attributes,
    /// Its inode number. In a private copy, this is the number of the file from which it was
    /// copied, or 0.
    pub(crate) number: u64,
    /// The birth time of that inode in nanoseconds, if it is known. Numbers are reused at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) born: Option<u64>,
    /// The first name of the same inode, if this is a further hard link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) same_as: Option<Arg>,
}

impl<C> Item<C> {
    pub(crate) fn is_directory(&self) -> bool {
        matches!(self.form, Form::Directory)
    }

    pub(crate) fn is_stub(&self) -> bool {
        matches!(self.form, Form::Stub { .. })
    }

    /// The content of a file, if this is its first name.
    pub(crate) fn content(&self) -> Option<&C> {
        match &self.form {
            Form::File(content) if self.same_as.is_none() => Some(content),
            _ => None,
        }
    }

    /// The same entry with another description of its content.
    pub(crate) fn convert<D>(&self, convert: impl FnOnce(&C) -> Result<D>) -> Result<Item<D>> {
        let form = match &self.form {
            Form::File(content) => Form::File(convert(content)?),
            Form::Directory => Form::Directory,
            Form::Link(target) => Form::Link(target.clone()),
            Form::Special(kind, device) => Form::Special(*kind, *device),
            Form::Stub { is_directory } => Form::Stub { is_directory: *is_directory },
        };
        let (attributes, same_as) = (self.attributes.clone(), self.same_as.clone());
        Ok(Item { form, attributes, number: self.number, born: self.born, same_as })
    }
}

impl Item {
    /// A hash of what counts as a change of the entry. It leaves out the times and the inode
    /// number, so that a file which was restored from a backup is unchanged.
    pub(crate) fn fingerprint(&self) -> u128 {
        let mut hash = Xxh3::new();
        let mut add = |tag: u8, number: u64, bytes: &[u8]| {
            [&[tag][..], &number.to_le_bytes(), bytes].iter().for_each(|it| hash.update(it));
        };
        let first = self.same_as.as_ref().map_or(&[][..], Arg::as_bytes);
        add(0, (self.attributes.mode & 0o777).into(), first);
        match &self.form {
            Form::File(chunks) => {
                add(1, chunks.len, &[]);
                chunks.hashes.iter().for_each(|(offset, it)| add(2, *offset, &it.to_le_bytes()));
            }
            Form::Directory => add(3, 0, &[]),
            Form::Link(target) => add(4, 0, target.as_bytes()),
            Form::Special(kind, device) => add(5, *device, &kind.to_le_bytes()),
            Form::Stub { .. } => add(6, 0, &[]),
        }
        for (name, value) in &self.attributes.extended {
            add(7, name.as_bytes().len() as u64, name.as_bytes());
            add(8, value.len() as u64, value);
        }
        hash.digest128()
    }
}

/// An entry that keeps a listing from being a tree: its path leaves the top, its parent is not a
/// directory, or it is a hard link to something else than an earlier entry with the same content.
pub(crate) fn misplaced<C: PartialEq>(listing: &Listing<C>) -> Option<&Path> {
    let is_path = |path: &Path| is_plain(path.as_os_str().as_encoded_bytes());
    let fits = |path: &Path, item: &Item<C>| {
        let is_first = |it: &Item<C>| it.same_as.is_none() && it.form == item.form;
        let may_link = |first: &Path| {
            let is_linkable = !item.is_directory() && !item.is_stub();
            is_linkable
                && is_path(first)
                && first < path
                && listing.get(first).is_some_and(is_first)
        };
        is_path(path)
            && path.parent().and_then(|it| listing.get(it)).is_some_and(Item::is_directory)
            && item.same_as.as_ref().map(path_of).is_none_or(may_link)
    };
    let top = Path::new("");
    if !listing.get(top).is_some_and(|it| it.is_directory() && it.same_as.is_none()) {
        return Some(top);
    }
    listing.iter().skip(1).find(|(path, item)| !fits(path, item)).map(|(path, _)| path.as_path())
}

/// The hashes of a file's content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Chunks {
    pub(crate) len: u64,
    /// By offset. Chunks of zeros are left out, whether they are holes or not.
    pub(super) hashes: BTreeMap<u64, u128>,
}

impl Chunks {
    pub(crate) fn of(file: &File) -> Result<Self> {
        let mut chunks = Self::default();
        chunks.len = read_data(file, |offset, bytes| {
            chunks.set(offset, bytes);
            Ok(())
        })?;
        Ok(chunks)
    }

    pub(crate) fn set(&mut self, offset: u64, bytes: &[u8]) {
        match is_zero(bytes) {
            true => self.hashes.remove(&offset),
            false => self.hashes.insert(offset, xxh3_128(bytes)),
        };
    }

    /// Whether both have the same data at some offset.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.hashes.iter().any(|(offset, hash)| other.hashes.get(offset) == Some(hash))
    }

    /// Takes the length and the holes of `new`. Returns the offsets of the chunks that have to be
    /// zeroed for that, and of those that still differ.
    pub(crate) fn approach(&mut self, new: &Self) -> (Vec<u64>, Vec<u64>) {
        let gone = self.hashes.keys().filter(|it| **it < new.len && !new.hashes.contains_key(it));
        let holes = gone.copied().collect();
        self.len = new.len;
        self.hashes.retain(|offset, _| new.hashes.contains_key(offset));
        let missing = new.hashes.iter().filter(|(at, hash)| self.hashes.get(at) != Some(hash));
        (holes, missing.map(|(offset, _)| *offset).collect())
    }

    /// The length of the chunk at this offset.
    pub(crate) fn len_at(&self, offset: u64) -> usize {
        CHUNK_LEN.min(self.len.saturating_sub(offset)) as usize
    }
}

pub(super) fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(super::PAGE_LEN).all(|page| *page == [0; super::PAGE_LEN][..page.len()])
}

/// The offset of the first chunk from `offset` on that is not a hole.
pub(super) fn next_data(file: &File, offset: u64) -> Result<Option<u64>> {
    match lseek(file, offset.cast_signed(), Whence::SeekData) {
        Err(Errno::ENXIO) => Ok(None),
        found => Ok(Some(found?.cast_unsigned() / CHUNK_LEN * CHUNK_LEN)),
    }
}

/// Fills `bytes` unless the file ends first, and returns how many were read.
pub(super) fn read_fully(file: &File, bytes: &mut [u8], offset: u64) -> Result<usize> {
    let mut done = 0;
    while done < bytes.len() {
        match file.read_at(&mut bytes[done..], offset + done as u64)? {
            0 => break,
            len => done += len,
        }
    }
    Ok(done)
}

/// Visits the chunks of a file that are not holes, and returns its length.
pub(super) fn read_data(
    file: &File,
    mut visit: impl FnMut(u64, &[u8]) -> Result<()>,
) -> Result<u64> {
    let len = file.metadata()?.len();
    let (mut buffer, mut offset) = (vec![0; CHUNK_LEN.min(len) as usize], 0);
    while offset < len {
        let Some(start) = next_data(file, offset)?.filter(|start| *start < len) else { break };
        let bytes = &mut buffer[..CHUNK_LEN.min(len - start) as usize];
        let got = read_fully(file, bytes, start)?;
        // A running job may have truncated the file.
        bytes[got..].fill(0);
        visit(start, bytes)?;
        offset = start + CHUNK_LEN;
    }
    Ok(len)
}
