//! Identifies the client's directory.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::{env, fs};

use xxhash_rust::xxh3::xxh3_64;

use crate::error::{Context, Error, Result};

/// Refuses the home directory and those above it, which hold the user's keys and startup files.
pub fn check(dir: &Path) -> Result<(), Error> {
    resolve(dir).map(drop)
}

/// Returns the canonical path of a directory that may be transferred.
pub(crate) fn resolve(dir: &Path) -> Result<PathBuf> {
    let dir = dir.canonicalize().context("open", dir)?;
    let home = env::var_os("HOME").and_then(|home| fs::canonicalize(home).ok());
    match dir.parent().is_none() || home.is_some_and(|home| home.starts_with(&dir)) {
        true => Err(Error::Home(dir)),
        false => Ok(dir),
    }
}

/// The number by which a server finds the workspace of a canonical path on this machine.
pub(crate) fn key(dir: &Path) -> u64 {
    let mut identity = fs::read("/etc/machine-id").unwrap_or_default();
    identity.extend_from_slice(dir.as_os_str().as_bytes());
    xxh3_64(&identity)
}
