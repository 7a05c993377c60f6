//! Recognizes the files that fscrypt encrypts.
//!
//! Holon's copies are not encrypted, so it makes them only within an encrypted directory that the
//! job's user has named with `--carry`. No other encrypted directory becomes a carried one, so it
//! is enough to ask whether the top of a carried directory is encrypted itself.

use rustix::fs::{statx, AtFlags, FileType, StatxAttributes, StatxFlags, CWD};
use std::fmt::Display;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::Path;

/// An entry would have been copied without that consent.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0} is encrypted, which a copy would not be; only a job that is started with `--carry` for \
     the encrypted directory takes such files along"
)]
pub(crate) struct Encrypted(String);

impl Encrypted {
    pub(crate) fn new(name: impl Display) -> Self {
        Self(name.to_string())
    }
}

/// Whether an open file is encrypted. It may have been opened with `O_PATH`.
pub(crate) fn is_file_encrypted(file: impl AsFd) -> bool {
    is_encrypted_at(file.as_fd(), "".as_ref())
}

/// Whether an entry is encrypted. A symbolic link is not followed.
pub(crate) fn is_encrypted(path: &Path) -> bool {
    is_encrypted_at(CWD, path)
}

pub(crate) fn is_encrypted_at(directory: BorrowedFd<'_>, path: &Path) -> bool {
    // No file server has to be asked.
    let flags = AtFlags::SYMLINK_NOFOLLOW
        | AtFlags::NO_AUTOMOUNT
        | AtFlags::EMPTY_PATH
        | AtFlags::STATX_DONT_SYNC;
    let Ok(data) = statx(directory, path, flags, StatxFlags::TYPE) else { return false };
    match FileType::from_raw_mode(data.stx_mode.into()) {
        // Only the name of a pipe or a socket is encrypted.
        FileType::Fifo | FileType::Socket => {
            path.parent().is_some_and(|it| is_encrypted_at(directory, it))
        }
        _ => data.stx_attributes.contains(StatxAttributes::ENCRYPTED),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holon_simkit::encryption::with_encryption;
    use std::fs;

    #[test]
    fn every_kind_of_entry_in_an_encrypted_directory_is_recognized() {
        holon_simkit::needs_root!();
        with_encryption(|top| {
            let secret = top.join("mixed/secret");
            nix::unistd::mkfifo(&secret.join("pipe"), nix::sys::stat::Mode::S_IRWXU).expect("made");
            std::os::unix::fs::symlink("../file", secret.join("link")).expect("made");
            for name in ["", "file", "pipe", "link"] {
                assert!(is_encrypted(&secret.join(name)), "{name}");
            }
            for name in ["mixed", "mixed/file", "absent"] {
                assert!(!is_encrypted(&top.join(name)), "{name}");
            }
            let open = fs::File::open(secret.join("file")).expect("there");
            fs::remove_file(secret.join("file")).expect("removed");
            assert!(is_file_encrypted(open));
        });
    }
}
