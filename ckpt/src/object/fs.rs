//! Working directory, umask and executable. The root is always the job's root.

use alloc::{collections::TryReserveError, vec::Vec};

use super::creds::flag;
use crate::bytes::Bytes;
use crate::error::{DecodeError, EncodeError, Field};
use crate::id::FileId;
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::PATH_LEN_MAX;

/// The identity of a file, which reveals whether its path now names another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Inode {
    /// Its number, which a file system uses again when the file is gone.
    pub number: u64,
    /// The birth time in ns since 1970, or 0 if it is unknown.
    pub born_ns: u64,
}

impl Inode {
    /// Whether both are of one file, as far as both nodes know it.
    pub fn is_same(self, other: Self) -> bool {
        let is_known = self.born_ns != 0 && other.born_ns != 0;
        self.number == other.number && (!is_known || self.born_ns == other.born_ns)
    }

    pub(crate) fn encode(self, out: &mut Writer) -> Result<(), EncodeError> {
        out.u64(self.number)?;
        out.u64(self.born_ns)
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { number: reader.u64()?, born_ns: reader.u64()? })
    }
}

/// The directory of a job that has the copies of its old programs and libraries.
pub const COPIES_DIR: &str = "/.replaced";
/// A job that returns to its disk node sees that node's root directory. Its [`COPIES_DIR`] is
/// therefore below this one, in a subdirectory that is named after the job's number.
pub const RETURNED_COPIES_DIR: &str = "/var/cache/holon";
/// What the kernel appends to the path of a deleted file.
pub const DELETED_SUFFIX: &[u8] = b" (deleted)";

/// The length of [`COPIES_DIR`], a slash, and a file's identity in hexadecimal.
const COPY_PREFIX_LEN: usize = COPIES_DIR.len() + 33;

/// Where a job's new home has its copy of the file that an image names by `path` and `inode`.
pub fn copy_path(path: &[u8], inode: Inode) -> Result<Vec<u8>, TryReserveError> {
    let path = path.strip_suffix(DELETED_SUFFIX).unwrap_or(path);
    // The path of a copy must not grow with each move.
    let original = path.get(COPY_PREFIX_LEN..).filter(|_| path.starts_with(COPIES_DIR.as_bytes()));
    let path = original.unwrap_or(path);
    let hex = |value: u64| {
        let digits = value.to_be_bytes().into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
        digits.map(|digit| if digit < 10 { b'0' + digit } else { b'a' + digit - 10 })
    };
    let mut copy = Vec::new();
    copy.try_reserve_exact(COPY_PREFIX_LEN + path.len())?;
    copy.extend(COPIES_DIR.bytes().chain(*b"/").chain(hex(inode.number)).chain(hex(inode.born_ns)));
    copy.extend_from_slice(path);
    Ok(copy)
}

/// Where a job that returns to its disk node finds the result of [`copy_path`].
pub fn returned_copy_path(job: u32, copy: &[u8]) -> Result<Vec<u8>, TryReserveError> {
    let places = (0..job.checked_ilog10().unwrap_or(0) + 1).rev();
    let digits = places.map(|place| b'0' + (job / 10_u32.pow(place) % 10).to_le_bytes()[0]);
    let mut path = Vec::new();
    path.try_reserve_exact(RETURNED_COPIES_DIR.len() + 1 + digits.len() + copy.len())?;
    path.extend(RETURNED_COPIES_DIR.bytes().chain(*b"/").chain(digits));
    path.extend_from_slice(copy);
    Ok(path)
}

/// Whether a new home may get a copy of a file with this owner and mode. These are the permissions
/// of packaged files: a user can neither choose the file's size nor be unable to open the copy.
pub fn may_be_copied(uid: u32, mode: u32) -> bool {
    uid == 0 && mode & 0o026 == 0o004
}

/// Whether the file at this path belongs to a package, and so is replaced but never edited. The
/// daemon gives such files further names, which do not make them mutable.
pub fn is_packaged(path: &[u8]) -> bool {
    path.starts_with(b"/usr/") && !path.starts_with(b"/usr/local/")
}

/// Working directory and umask.
#[derive(Debug, PartialEq, Eq)]
pub struct Fs {
    /// Working directory, from the job's root.
    pub cwd: Bytes,
    /// Which directory that is.
    pub cwd_inode: Inode,
    /// The file mode creation mask.
    pub umask: u32,
}

/// The executable file.
#[derive(Debug, PartialEq, Eq)]
pub struct Exe {
    /// Its path, from the job's root.
    pub path: Bytes,
    /// Which file that is.
    pub inode: Inode,
    /// The open file to use instead, if the path no longer leads to it.
    pub open: Option<HomeFile>,
}

/// An open file of the job's home.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HomeFile {
    /// Its ID there.
    pub id: FileId,
    /// `O_*`.
    pub flags: u32,
}

impl HomeFile {
    pub(crate) fn encode(this: Option<Self>, out: &mut Writer) -> Result<(), EncodeError> {
        out.u8(this.is_some().into())?;
        this.map_or(Ok(()), |it| out.u64(it.id.0).and_then(|()| out.u32(it.flags)))
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Option<Self>, DecodeError> {
        if !flag(reader)? {
            return Ok(None);
        }
        Ok(Some(Self { id: FileId(reader.u64()?), flags: reader.u32()? }))
    }
}

impl Record for Fs {
    const KIND: Kind = Kind::Fs;
    const VERSION: u16 = 2;

    fn check(&self) -> Result<(), Field> {
        match self.umask {
            0..=0o777 => Ok(()),
            _ => Err(Field::Umask),
        }
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        encode_path(&self.cwd, out)?;
        self.cwd_inode.encode(out)?;
        out.u32(self.umask)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { cwd: path(reader)?, cwd_inode: Inode::decode(reader)?, umask: reader.u32()? })
    }
}

impl Record for Exe {
    const KIND: Kind = Kind::Exe;
    const VERSION: u16 = 3;

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        encode_path(&self.path, out)?;
        self.inode.encode(out)?;
        HomeFile::encode(self.open, out)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            path: path(reader)?,
            inode: Inode::decode(reader)?,
            open: HomeFile::decode(reader)?,
        })
    }
}

/// Appends a path.
pub(crate) fn encode_path(path: &Bytes, out: &mut Writer) -> Result<(), EncodeError> {
    if !is_path(path) {
        return Err(EncodeError::Bound(Field::Path));
    }
    out.string(path, PATH_LEN_MAX, Field::Path)
}

/// Takes an absolute path without zero bytes.
pub(crate) fn path(reader: &mut Reader<'_>) -> Result<Bytes, DecodeError> {
    let path = reader.string(PATH_LEN_MAX, Field::Path)?;
    match is_path(&path) {
        true => Ok(path),
        false => Err(DecodeError::Bound(Field::Path)),
    }
}

/// Whether it can be given to `open` from anywhere: absolute, no zero byte, no parent references.
fn is_path(path: &[u8]) -> bool {
    path.first() == Some(&b'/')
        && !path.contains(&0)
        && path.split(|byte| *byte == b'/').all(|name| name != b"..")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of different releases have to agree on this path.
    #[test]
    fn the_path_of_a_copy_depends_on_the_identity_and_the_first_path() {
        const COPY: &str = "/.replaced/000000000000001f0000000000000002/lib/libc.so.6";
        let earlier = COPY.replace("1f", "77");
        for path in ["/lib/libc.so.6", "/lib/libc.so.6 (deleted)", &earlier] {
            let copy = copy_path(path.as_bytes(), Inode { number: 0x1f, born_ns: 2 });
            assert_eq!(copy.expect("memory"), COPY.as_bytes());
        }
    }

    #[test]
    fn only_public_files_of_root_are_copied() {
        assert!(may_be_copied(0, 0o100_755) && may_be_copied(0, 0o100_444));
        for (uid, mode) in [(1000, 0o644), (0, 0o664), (0, 0o646), (0, 0o640)] {
            assert!(!may_be_copied(uid, mode), "{uid} {mode:o}");
        }
    }
}
