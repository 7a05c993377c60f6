//! The directories of `store` in a user's home.
//!
//! The XDG variables are ignored, because a forced ssh command and a login shell of the same
//! account have to agree on these paths.

use super::failure::{Failure, Result};
use crate::args::store;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

const DATA: &str = ".local/share/holon";
pub(super) const SPACES: &str = "store";
pub(super) const LENDERS: &str = "lenders";
/// Stands for the name of an ssh key that has none.
pub(super) const UNNAMED: &str = "default";

pub(super) fn home() -> Result<PathBuf> {
    std::env::home_dir().ok_or_else(|| Failure::Io("the user has no home directory".into()))
}

/// Returns a private directory below `~/.local/share/holon`, and creates it if necessary.
pub(super) fn data(name: &str) -> Result<PathBuf> {
    let path = home()?.join(DATA).join(name);
    create(&path)?;
    Ok(path)
}

pub(super) fn create(path: &Path) -> Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(Failure::at(path))
}

/// Checks a name before it becomes part of a path.
pub(super) fn checked(name: &str) -> Result<String> {
    store::name(name).map_err(Failure::Name)
}

/// Whether a key of this name would get the files or the place of an earlier one.
pub(crate) fn is_name_used(home: &Path, name: &str) -> bool {
    let has = |kind: &&str| home.join(DATA).join(kind).join(name).exists();
    name == UNNAMED || [SPACES, LENDERS].iter().any(has)
}
