//! Replaces a file that sshd reads. A crash or a full disk must not lock its owner out.

use holon_api::{ApiError, Code};
use holon_filetree::publish::{Draft, Existing};
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// Only its owner can open this file. Any user could lock the directory itself, and so keep root
/// from removing a key.
const LOCK: &str = ".holon.lock";
const LEN_MAX: u64 = 16 << 20;

/// Who may read a file, and its directory if that has to be created.
#[derive(Clone, Copy)]
pub(super) enum Readers {
    Owner,
    All,
}

/// A missing file counts as empty.
pub(super) fn read(path: &Path) -> Result<Vec<u8>, ApiError> {
    match read_regular(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        result => result.map_err(|error| failed("read", path, &error)),
    }
}

/// The account can replace its file with a named pipe, or with a link to root's terminal.
fn read_regular(path: &Path) -> io::Result<Vec<u8>> {
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut text = Vec::new();
    if file.take(LEN_MAX + 1).read_to_end(&mut text)? as u64 > LEN_MAX {
        return Err(ErrorKind::FileTooLarge.into());
    }
    Ok(text)
}

/// Changes a file under a lock, so that a concurrent change cannot bring a removed key back.
pub(super) fn edit<T>(
    path: &Path,
    readers: Readers,
    change: impl FnOnce(&mut Vec<u8>) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    let (dir_mode, file_mode) = match readers {
        Readers::Owner => (0o700, 0o600),
        Readers::All => (0o755, 0o644),
    };
    let path = path.canonicalize().unwrap_or_else(|_| path.into());
    let parent = path.with_file_name("");
    let _lock = lock(&parent, dir_mode).map_err(|error| failed("lock", &parent, &error))?;
    let mut text = read(&path)?;
    let result = change(&mut text)?;
    let written = Draft::create(parent.join(".tmp")).and_then(|mut new| {
        new.file.write_all(&text)?;
        new.file.set_permissions(Permissions::from_mode(file_mode))?;
        new.publish(&path, Existing::Replace)
    });
    written.map(|()| result).map_err(|error| failed("write", &path, &error))
}

fn lock(path: &Path, mode: u32) -> io::Result<File> {
    match DirBuilder::new().mode(mode).create(path) {
        // The umask may have removed some bits.
        Ok(()) => fs::set_permissions(path, Permissions::from_mode(mode))?,
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        Err(error) => return Err(error),
    }
    let mut options = File::options();
    options.write(true).create(true).truncate(false).mode(0o600);
    let file = options.custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path.join(LOCK))?;
    if file.try_lock().is_err() {
        crate::output::note(&format!("waiting for the lock on {}", path.join(LOCK).display()));
        file.lock()?;
    }
    Ok(file)
}

fn failed(verb: &str, path: &Path, error: &io::Error) -> ApiError {
    let is_denied = error.kind() == ErrorKind::PermissionDenied;
    let code = if is_denied { Code::Permission } else { Code::Failure };
    ApiError::new(code, format!("cannot {verb} {}", path.display()), error)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(path: &Path) {
        let change = |text: &mut Vec<u8>| {
            text.push(b'x');
            Ok(())
        };
        edit(path, Readers::Owner, change).expect("edited");
    }

    #[test]
    fn the_lock_is_out_of_reach_of_other_users() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let held = lock(&directory.path().join("keys"), 0o755)?;
        assert_eq!(held.metadata()?.permissions().mode() & 0o077, 0);
        Ok(())
    }

    #[test]
    fn a_named_pipe_and_a_huge_file_are_refused() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let [pipe, huge] = ["pipe", "huge"].map(|name| directory.path().join(name));
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU)?;
        File::create(&huge)?.set_len(LEN_MAX + 1)?;
        assert!(read(&pipe).is_err() && read(&huge).is_err());
        Ok(())
    }

    #[test]
    fn edits_at_once_and_through_a_link_all_reach_the_file() {
        let home = tempfile::tempdir().expect("a directory");
        let (path, link) = (home.path().join(".ssh/keys"), home.path().join("link"));
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| append(&path));
            }
        });
        std::os::unix::fs::symlink(&path, &link).expect("a link");
        append(&link);
        assert_eq!(read(&path), Ok(vec![b'x'; 9]));
        assert_eq!(path.metadata().expect("a file").permissions().mode() & 0o777, 0o600);
    }
}
