//! The images of a checkpoint, and the changes that they need before they are restored.

use alloc::collections::TryReserveError;
use alloc::vec::Vec;

use crate::bytes::Bytes;
use crate::error::{DecodeError, EncodeError, Field};
use crate::id::JobId;
use crate::limits::{IMAGE_LEN_MAX, THREADS_MAX};
use crate::object::fd::{inet::Inet, FileKind};
use crate::{tree, FreezeImage, Manifest};

/// Whether both images describe one process at one moment, as those of a checkpoint do.
///
/// A change of the layout could otherwise free a range that is reserved for a later mapping, which
/// would then replace the restorer.
pub fn are_of_one_freeze(manifest: &Manifest, frozen: &FreezeImage) -> bool {
    let (Some(memory), process) = (manifest.memory(), manifest.subject.process) else {
        return false;
    };
    let others = frozen.threads.0.iter().map(|it| &it.id).filter(|id| **id != process.pid);
    frozen.freeze.process == process
        && frozen.change.map.is_empty()
        && frozen.change.unmap.is_empty()
        && frozen.threads.find(process.pid).is_some()
        && others.eq(&memory.process_state.threads)
}

/// The processes of a checkpoint.
#[derive(Debug, PartialEq, Eq)]
pub struct Images {
    /// One for each process, beginning with the root.
    pub manifests: Vec<Manifest>,
    /// In the same order.
    pub frozen: Vec<FreezeImage>,
}

impl Images {
    /// Reads both parts, and checks that they belong together.
    pub fn decode(manifests: &[u8], freeze_images: &[u8]) -> Result<Self, DecodeError> {
        let (manifests, mut frozen) = (tree::decode(manifests)?, Vec::new());
        for part in tree::parts(freeze_images)? {
            frozen.try_reserve(1)?;
            frozen.push(FreezeImage::decode(part)?);
        }
        let fits = manifests.len() == frozen.len()
            && manifests.first().is_some_and(|root| root.subject.parent_pid == tree::INIT)
            && manifests.iter().zip(&frozen).all(|(one, other)| are_of_one_freeze(one, other))
            && frozen.iter().map(|it| it.threads.0.len()).sum::<usize>() <= THREADS_MAX;
        if !fits {
            return Err(DecodeError::Bound(Field::Tree));
        }
        Ok(Self { manifests, frozen })
    }

    /// Returns the manifests and the freeze images.
    pub fn encode(&self) -> Result<[Vec<u8>; 2], EncodeError> {
        let manifests = join(self.manifests.iter().map(Manifest::encode))?;
        Ok([manifests, join(self.frozen.iter().map(FreezeImage::encode))?])
    }

    /// Makes them the processes of another job.
    pub fn set_job(&mut self, job: JobId) {
        self.manifests.iter_mut().for_each(|it| it.subject.process.job = job);
        self.frozen.iter_mut().for_each(|it| it.freeze.process.job = job);
    }

    /// Makes the descriptors of the file `old` refer to the file `new`.
    pub fn rename(&mut self, old: &[u8], new: &[u8]) -> Result<(), EncodeError> {
        for kind in self.descriptions() {
            match kind {
                FileKind::Path(file) if *file.path == *old => file.path = Bytes::copy_of(new)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Resets the TCP connections of the job's address that leave the job, because their peers
    /// have moved on since.
    pub fn reset_connections(&mut self) -> Result<(), TryReserveError> {
        for orphans in self.frozen.iter_mut().flat_map(|it| &mut it.contents.orphans) {
            orphans.retain(Inet::is_inner_connection);
        }
        for kind in self.descriptions() {
            if let FileKind::Inet(socket) = kind {
                socket.reset_outer_connections()?;
            }
        }
        Ok(())
    }

    /// Whether the job has an address and a TCP connection to itself. [`crate::confine`] resets
    /// those too, because they are restored in repair mode.
    pub fn has_inner_connections(&self) -> bool {
        let is_open =
            |kind: &FileKind| matches!(kind, FileKind::Inet(it) if it.has_inner_connection());
        self.frozen.iter().any(|it| {
            it.files.descriptions.iter().any(is_open)
                || it.contents.orphans.iter().flatten().any(Inet::is_inner_connection)
        })
    }

    fn descriptions(&mut self) -> impl Iterator<Item = &mut FileKind> {
        let ahead = self.manifests.iter_mut().map(|it| &mut it.files);
        let all = ahead.chain(self.frozen.iter_mut().map(|it| &mut it.files));
        all.flat_map(|files| &mut files.descriptions)
    }
}

fn join(parts: impl Iterator<Item = Result<Vec<u8>, EncodeError>>) -> Result<Vec<u8>, EncodeError> {
    let mut all = Vec::new();
    for part in parts {
        let part = part?;
        if all.len() + part.len() > IMAGE_LEN_MAX {
            return Err(EncodeError::Bound(Field::Image));
        }
        all.try_reserve(part.len())?;
        all.extend_from_slice(&part);
    }
    Ok(all)
}
