//! Writes a single file so that it has its old or its new content after a crash.
//!
//! Unlike a [`Transaction`](crate::Transaction), this does not keep what it replaces. A draft is
//! always a new file, so nothing is written through a link that another user has left.

use std::ffi::OsString;
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use rustix::fs::{renameat_with, RenameFlags, CWD};
use rustix::io::Errno;

use crate::discard::remove_own;

const PRIVATE: u32 = 0o600;
const NAME_ATTEMPTS: u32 = 100;

/// Replaces a file that has only one writer, in a directory that belongs to Holon. The draft has
/// the extension `new`, so the next call removes what a crash has left. The umask applies.
pub fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let name = path.with_extension("new");
    // An existing file would keep its mode.
    let _ = remove_own(&name);
    let mut draft = Draft { file: create(&name, mode)?, path: name, is_kept: false };
    draft.file.write_all(bytes)?;
    draft.publish(path, Existing::Replace)
}

/// What happens if the name of a published file is taken.
#[derive(Clone, Copy, Debug)]
pub enum Existing {
    /// The new file takes the place of the other one.
    Replace,
    /// The call fails with [`ErrorKind::AlreadyExists`].
    Refuse,
}

/// A file with a temporary name, which is removed when this is dropped.
#[derive(Debug)]
pub struct Draft {
    /// It is open for reading and writing.
    pub file: File,
    /// The temporary name.
    pub path: PathBuf,
    /// Whether to leave the file under that name instead.
    pub is_kept: bool,
}

impl Draft {
    /// Creates a file that only its owner can open, at `prefix` with a random suffix. It must be in
    /// the directory in which it will be published.
    pub fn create(prefix: impl Into<OsString>) -> io::Result<Self> {
        Self::create_with(prefix, |path| create(path, PRIVATE))
    }

    /// The same with a function that makes the file, and fails if the name is taken.
    pub fn create_with(
        prefix: impl Into<OsString>,
        make: impl Fn(&Path) -> io::Result<File>,
    ) -> io::Result<Self> {
        let (prefix, random) = (prefix.into(), RandomState::new());
        for attempt in 0..NAME_ATTEMPTS {
            let mut path = PathBuf::from(&prefix);
            path.as_mut_os_string().push(format!("{:06x}", random.hash_one(attempt) >> 40));
            match make(&path) {
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                made => return Ok(Self { file: made?, path, is_kept: false }),
            }
        }
        Err(io::Error::other("no name for a temporary file is free"))
    }

    /// Gives the file its name, and makes both durable.
    pub fn publish(mut self, target: &Path, existing: Existing) -> io::Result<()> {
        self.rename(target, existing)?;
        self.sync_directory()
    }

    /// Like [`Self::publish`], but only the content is durable afterwards.
    pub fn rename(&mut self, target: &Path, existing: Existing) -> io::Result<()> {
        self.file.sync_all()?;
        let renamed = match existing {
            Existing::Replace => Ok(fs::rename(&self.path, target)?),
            Existing::Refuse => renameat_with(CWD, &self.path, CWD, target, RenameFlags::NOREPLACE),
        };
        match renamed {
            // NFS does not have the flag.
            Err(Errno::INVAL | Errno::NOSYS) => {
                fs::hard_link(&self.path, target)?;
                let _ = remove_own(&self.path);
            }
            renamed => renamed?,
        }
        self.is_kept = true;
        Ok(())
    }

    /// Makes the names in its directory durable. This fails if the user cannot read the directory,
    /// and on some file systems.
    pub fn sync_directory(&self) -> io::Result<()> {
        File::open(self.path.with_file_name("."))?.sync_all()
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        if !self.is_kept {
            let _ = remove_own(&self.path);
        }
    }
}

fn create(path: &Path, mode: u32) -> io::Result<File> {
    File::options().read(true).write(true).create_new(true).mode(mode).open(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{symlink, MetadataExt};

    #[test]
    fn a_leftover_draft_gives_the_file_neither_its_mode_nor_its_place() -> io::Result<()> {
        let top = tempfile::tempdir()?;
        let [path, other] = ["table.json", "other"].map(|name| top.path().join(name));
        fs::write(&other, "other")?;
        symlink(&other, top.path().join("table.new"))?;
        replace(&path, b"new", PRIVATE)?;
        assert_eq!([fs::read_to_string(&path)?, fs::read_to_string(&other)?], ["new", "other"]);
        assert_eq!(path.metadata()?.mode() & 0o777, PRIVATE);
        assert_eq!(fs::read_dir(top.path())?.count(), 2);
        Ok(())
    }

    #[test]
    fn a_refused_draft_changes_nothing_and_stays_only_if_it_is_kept() -> io::Result<()> {
        let top = tempfile::tempdir()?;
        let path = top.path().join("key");
        let publish = |text: &str, is_kept| {
            let mut draft = Draft::create(top.path().join("draft-"))?;
            draft.is_kept = is_kept;
            draft.file.write_all(text.as_bytes())?;
            draft.publish(&path, Existing::Refuse)
        };
        publish("first", false)?;
        for (is_kept, count) in [(false, 1), (true, 2)] {
            let refusal = publish("second", is_kept).map_err(|it| it.kind());
            assert_eq!(refusal, Err(ErrorKind::AlreadyExists));
            assert_eq!(fs::read_dir(top.path())?.count(), count);
        }
        assert_eq!(fs::read_to_string(&path)?, "first");
        assert_eq!(path.metadata()?.mode() & 0o777, PRIVATE);
        Ok(())
    }
}
