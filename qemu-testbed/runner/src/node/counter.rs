//! Reads what a guest has executed, from the plugin in `plugin/count.c`.

use std::collections::HashMap;
use std::io::Read;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The address under which all of user space is counted.
pub(crate) const USER_SPACE: u64 = 0;

/// The plugin of one guest.
#[derive(Clone, Debug)]
pub(crate) struct Counter {
    /// Its shared library.
    pub plugin: PathBuf,
    /// Where it listens.
    pub socket: PathBuf,
}

impl Counter {
    /// The value of QEMU's `-plugin`.
    pub(super) fn argument(&self) -> String {
        format!("{},socket={}", self.plugin.display(), self.socket.display())
    }
}

/// The instructions executed since the guest's start, by the address of their block.
pub(crate) fn read(socket: &Path) -> Result<HashMap<u64, u64>> {
    let mut bytes = Vec::new();
    UnixStream::connect(socket)
        .and_then(|mut stream| stream.read_to_end(&mut bytes))
        .with_context(|| format!("read the instruction counter at {}", socket.display()))?;
    let word = |bytes: &[u8]| anyhow::Ok(u64::from_ne_bytes(bytes.try_into()?));
    bytes.chunks_exact(16).map(|pair| Ok((word(&pair[..8])?, word(&pair[8..])?))).collect()
}
