//! What the home knows about the contents of its files: their versions, and digests of them.

use kapi::{
    fs::client::content::{self, Digest, Versions},
    lock_class, Mutex, Result,
};
use vm_remote::fs::digests::{Chunk, Digests};

use crate::fs::counters;

pub(super) struct Contents {
    pub(super) versions: Versions,
    digests: Mutex<Digests>,
}

impl Contents {
    pub(super) fn new() -> Result<Self> {
        let digests = Mutex::new(lock_class!(c"holon-tree-digests"), Digests::default())?;
        Ok(Self { versions: Versions::new()?, digests })
    }

    /// Returns the digest of `data`. `chunk` identifies it, unless its file may have been changing.
    #[inline(never)]
    pub(super) fn digest(&self, data: &[u8], chunk: Option<Chunk>) -> Option<Digest> {
        if let Some(known) = chunk.and_then(|chunk| self.digests.lock().get(chunk)) {
            counters::DIGESTS_REUSED.add(1);
            return Some(known);
        }
        let digest = content::digest(data)?;
        if let Some(chunk) = chunk {
            self.digests.lock().insert(chunk, digest);
        }
        Some(digest)
    }
}
