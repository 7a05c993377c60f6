//! WireGuard keys: the public keys in `nodes.toml`, and this node's private key.
//!
//! The private key is generated on the node and stored in a file that only root can read. It goes
//! only to the kernel.

use super::problem::Problem;
use base64::prelude::{Engine, BASE64_STANDARD};
use holon_filetree::publish::{Draft, Existing};
use std::fmt;
use std::fs::{DirBuilder, OpenOptions};
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::str::FromStr;
use thiserror::Error;
use x25519_dalek::{x25519, X25519_BASEPOINT_BYTES};

/// This node's private key.
pub(crate) const PATH: &str = "/var/lib/holon/wireguard.key";
/// 32 bytes in base64.
const TEXT_LEN: usize = 44;
const OTHERS: u32 = 0o077;

/// Why a key or a key file is unusable.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum KeyError {
    /// It is not in the format that `wg` prints.
    #[error("invalid key: expected 32 bytes in base64, as printed by `holond key`")]
    Shape,
    /// Other users can access the file.
    #[error(
        "other users can access it (mode {0:03o}): delete it, run `holond key`, and put the new \
         public key into nodes.toml"
    )]
    Open(u32),
    /// The file does not belong to root.
    #[error("it is owned by UID {0} instead of root")]
    Owner(u32),
    /// It is not a regular file.
    #[error("it is not a regular file")]
    NoFile,
    /// An I/O error.
    #[error("{0}")]
    Io(String),
}

impl From<std::io::Error> for KeyError {
    fn from(error: std::io::Error) -> Self {
        Self::Io(error.to_string())
    }
}

/// A node's public key, with its text as `wg` writes it.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct PublicKey(String, [u8; 32]);

impl PublicKey {
    pub(super) fn bytes(&self) -> [u8; 32] {
        self.1
    }
}

impl FromStr for PublicKey {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        Ok(Self(text.into(), decode(text)?))
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A node's private key. It can be neither printed nor copied.
pub(super) struct PrivateKey([u8; 32]);

impl PrivateKey {
    /// The secret, which must be passed only to the kernel. That stores it clamped, and ends all
    /// sessions whenever it is given other bytes than those.
    pub(super) fn reveal(&self) -> [u8; 32] {
        let mut key = self.0;
        key[0] &= 0xf8;
        key[31] = key[31] & 0x7f | 0x40;
        key
    }

    /// The X25519 secret that only the holders of these two keys can compute.
    pub(super) fn shared_with(&self, peer: &PublicKey) -> Option<[u8; 32]> {
        // A public key of low order gives zeros with any private key.
        Some(x25519(self.0, peer.1)).filter(|it| *it != [0; 32])
    }

    /// Derives the public key.
    pub(super) fn public(&self) -> PublicKey {
        let bytes = x25519(self.0, X25519_BASEPOINT_BYTES);
        PublicKey(BASE64_STANDARD.encode(bytes), bytes)
    }
}

/// Accepts 32 bytes in canonical base64, unless all are zero, which means "no key" to WireGuard.
fn decode(text: &str) -> Result<[u8; 32], KeyError> {
    let bytes = BASE64_STANDARD.decode(text).ok().and_then(|it| it.try_into().ok());
    bytes.filter(|it| *it != [0; 32]).ok_or(KeyError::Shape)
}

/// Any 32 bytes are a key, because each use clamps them. Unlike `/dev/urandom`, this device waits
/// until the kernel's generator is seeded.
fn generate() -> std::io::Result<String> {
    let mut bytes = [0; 32];
    std::fs::File::open("/dev/random")?.read_exact(&mut bytes)?;
    Ok(BASE64_STANDARD.encode(bytes))
}

/// Reads the private key from a file, and generates it if there is none.
pub(super) fn ensure(path: &Path) -> Result<PrivateKey, Problem> {
    let found = read(path).map_err(|why| Problem::KeyFile(path.display().to_string(), why))?;
    if let Some(key) = found {
        return Ok(key);
    }
    let said = |error: std::io::Error| {
        Problem::KeyFile(path.display().to_string(), KeyError::Io(error.to_string()))
    };
    generate().and_then(|key| write(path, &key)).map_err(said)?;
    let again = read(path).map_err(|why| Problem::KeyFile(path.display().to_string(), why))?;
    again.ok_or_else(|| said(ErrorKind::NotFound.into()))
}

/// Reads the private key, if the file exists. Fails if the file cannot be trusted.
fn read(path: &Path) -> Result<Option<PrivateKey>, KeyError> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let file = match OpenOptions::new().read(true).custom_flags(flags).open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        // The path is a symbolic link.
        Err(error) if error.raw_os_error() == Some(libc::ELOOP) => return Err(KeyError::NoFile),
        Err(error) => return Err(error.into()),
    };
    let meta = file.metadata()?;
    if !meta.is_file() {
        return Err(KeyError::NoFile);
    }
    if meta.uid() != nix::unistd::geteuid().as_raw() {
        return Err(KeyError::Owner(meta.uid()));
    }
    if meta.mode() & OTHERS != 0 {
        return Err(KeyError::Open(meta.mode() & 0o777));
    }
    let mut text = String::new();
    // Anything longer cannot be a key.
    file.take(TEXT_LEN as u64 + 2).read_to_string(&mut text).map_err(|_| KeyError::Shape)?;
    let key = text.strip_suffix('\n').unwrap_or(&text);
    Ok(Some(PrivateKey(decode(key)?)))
}

/// Creates the key file atomically, and never replaces an existing one. A key that has been printed
/// must stay valid, so of two concurrent callers the first one wins.
fn write(path: &Path, key: &str) -> std::io::Result<()> {
    let dir = path.parent().unwrap_or(Path::new("/"));
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let mut draft = Draft::create(path.with_extension("new."))?;
    writeln!(draft.file, "{key}")?;
    match draft.rename(path, Existing::Refuse) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        _ => draft.sync_directory(),
    }
}

#[cfg(test)]
#[path = "key_tests.rs"]
pub(super) mod tests;
