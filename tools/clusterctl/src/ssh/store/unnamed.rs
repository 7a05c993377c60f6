//! A file that gets its name when it is complete, so that an interrupted download leaves nothing.

use holon_filetree::publish::{Draft, Existing};
use nix::fcntl::{AtFlags, AT_FDCWD};
use nix::unistd::linkat;
use std::fs::File;
use std::io::{self, Seek};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{fchown, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

pub(super) struct Unnamed {
    pub(super) file: File,
    target: PathBuf,
}

impl Unnamed {
    pub(super) fn create(target: &Path) -> io::Result<Self> {
        if target.symlink_metadata().is_ok_and(|it| !it.is_file()) {
            return Err(io::Error::other("it exists and is not a regular file"));
        }
        let target = std::path::absolute(target)?;
        let file = tempfile::tempfile_in(target.with_file_name(""))?;
        Ok(Self { file, target })
    }

    /// Replaces the target.
    pub(super) fn publish(&self) -> io::Result<()> {
        self.file.sync_all()?;
        let mut draft = self.link().or_else(|_| self.copy())?;
        draft.rename(&self.target, Existing::Replace)?;
        // The user may be unable to read the directory.
        let _ = draft.sync_directory();
        Ok(())
    }

    fn link(&self) -> io::Result<Draft> {
        self.file.set_permissions(PermissionsExt::from_mode(0o600))?;
        let source = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        Draft::create_with(self.target.with_file_name(".tmp"), |name| {
            let file = self.file.try_clone()?;
            linkat(AT_FDCWD, Path::new(&source), AT_FDCWD, name, AtFlags::AT_SYMLINK_FOLLOW)?;
            Ok(file)
        })
    }

    /// For file systems without `O_TMPFILE`, such as NFS.
    fn copy(&self) -> io::Result<Draft> {
        let (mut source, mut copy) =
            (&self.file, Draft::create(self.target.with_file_name(".tmp"))?);
        source.rewind()?;
        io::copy(&mut source, &mut copy.file)?;
        if nix::unistd::geteuid().is_root() {
            fchown(&copy.file, Some(source.metadata()?.uid()), None)?;
        }
        Ok(copy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::io::Write;

    #[test]
    fn the_directory_changes_only_when_the_file_is_complete() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let target = directory.path().join("sim");
        let contents = || -> io::Result<Vec<String>> {
            fs::read_dir(directory.path())?.map(|it| fs::read_to_string(it?.path())).collect()
        };
        for can_link in [true, false] {
            fs::write(&target, "old")?;
            let mut new = Unnamed::create(&target)?;
            if !can_link {
                new.file = tempfile::NamedTempFile::new()?.into_file();
            }
            new.file.write_all(b"new")?;
            assert_eq!(contents()?, ["old"]);
            new.publish()?;
            assert_eq!(contents()?, ["new"]);
            assert_eq!(target.metadata()?.mode() & 0o077, 0);
        }
        Ok(())
    }
}
