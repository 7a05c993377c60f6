//! The user's key file, in the format of `age-keygen`.

use super::failure::{Failure, Result};
use super::paths;
use crate::output;
use age::secrecy::ExposeSecret;
use age::x25519::Identity;
use holon_api::{ApiError, Code};
use holon_filetree::publish::{Draft, Existing};
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const DIRECTORY: &str = ".config/holon";
const FILE: &str = "store.key";
const LEN_MAX: u64 = 64 << 10;

pub(super) struct Key {
    pub(super) identity: Identity,
    /// The UID of the key file.
    pub(super) owner: u32,
}

impl Key {
    /// Reads the given file, or the default one.
    pub(super) fn load(path: Option<&Path>) -> Result<Self> {
        let path = match path {
            Some(path) => path.to_owned(),
            None => paths::home()?.join(DIRECTORY).join(FILE),
        };
        read(&path).map_err(|error| {
            let what = format!("cannot read the key {}", path.display());
            let fix = "copy it from the machine that has stored the copy, or name it with --key";
            let fix = if error.kind() == ErrorKind::NotFound { fix } else { "" };
            ApiError::new(Code::Failure, what, error).fix(fix).into()
        })
    }

    /// Like [`Self::load`], but generates the default key if it is missing.
    pub(super) fn load_or_create(path: Option<&Path>) -> Result<Self> {
        if path.is_none() {
            create(&paths::home()?.join(DIRECTORY))?;
        }
        Self::load(path)
    }

    /// The user as whom root restores a copy that claims to be `uid`'s. The key's owner can write
    /// any claim, so only root's is believed.
    pub(super) fn vouches_for(&self, uid: u32) -> u32 {
        match self.owner {
            0 => uid,
            owner => owner,
        }
    }
}

fn read(path: &Path) -> io::Result<Key> {
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    if metadata.mode() & 0o077 != 0 {
        return Err(io::Error::other("other users have access to it; use `chmod 600`"));
    }
    let text = io::read_to_string(file.take(LEN_MAX))?;
    let identity = text.lines().find_map(|line| line.trim().parse::<Identity>().ok());
    let identity = identity.ok_or_else(|| io::Error::other("it contains no AGE-SECRET-KEY"))?;
    Ok(Key { identity, owner: metadata.uid() })
}

fn create(directory: &Path) -> Result<()> {
    let path = directory.join(FILE);
    if path.exists() {
        return Ok(());
    }
    paths::create(directory)?;
    let write = || -> io::Result<()> {
        let mut draft = Draft::create(directory.join(".tmp"))?;
        writeln!(draft.file, "{}", Identity::generate().to_string().expose_secret())?;
        draft.publish(&path, Existing::Refuse)
    };
    match write() {
        // Another command was faster, and may already have used its key.
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(()),
        written => written.map_err(Failure::at(&path))?,
    }
    output::note(&format!(
        "created the key {}; back it up, because no copy can be restored without it",
        path.display()
    ));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_key_is_created_once_and_must_be_private() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join(FILE);
        let public = || {
            create(directory.path()).expect("created");
            read(&path).expect("read").identity.to_public().to_string()
        };
        let first = public();
        assert_eq!(public(), first);
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o644)).expect("changed");
        assert!(read(&path).is_err());
    }

    #[test]
    fn only_roots_key_names_another_user() {
        let key = |owner| Key { identity: Identity::generate(), owner };
        assert_eq!((key(0).vouches_for(7), key(1000).vouches_for(0)), (7, 1000));
    }
}
