//! A checkpoint file that a lender is sending. It can only be appended to, so the lender cannot
//! change a checkpoint after it has been checked.

use crate::checkpoint::replicas::disk;
use crate::checkpoint::replicas::share::Bounded;
use crate::cluster::record::checkpoints::FileId;
use crate::cluster::record::JobRecord;
use crate::cluster::Cluster;
use anyhow::{ensure, Result};
use holon_api::loan::CHUNK_LEN;
use holon_checkpoint_file::{Pipeline, Reader, Receiver, Sink};
use std::fs::File;
use std::sync::Arc;

/// Removes a file that no record has named. The sweep removes the others in due course.
pub(super) fn discard(cluster: &Cluster, job: u32, file: FileId) {
    let last = cluster.job(job).and_then(|it| it.checkpoints.last);
    if last.is_none_or(|last| last.file < file) {
        disk::cut(&cluster.node, job, file, 0);
    }
}

pub(super) struct Incoming {
    pub(super) file: FileId,
    sink: Bounded,
    receiver: Receiver,
}

impl Incoming {
    pub(super) fn begin(cluster: &Arc<Cluster>, job: &JobRecord) -> Result<Self> {
        let receiver = Pipeline::plain(CHUNK_LEN, 1).receiver(0..u64::MAX);
        Bounded::create(cluster, job).map(|(file, sink)| Self { file, sink, receiver })
    }

    pub(super) fn append(&mut self, offset: u64, bytes: &[u8]) -> Result<()> {
        self.receiver.append(offset, bytes, |chunk| self.sink.write_at(offset, chunk))
    }

    /// Syncs and verifies the checkpoint with which it ends.
    pub(super) fn open(&mut self) -> Result<Reader> {
        self.sink.sync()?;
        let file = File::open(disk::path(&self.sink.cluster.node, self.sink.job, self.file))?;
        // The next write would replace what a failed one has left.
        ensure!(file.metadata()?.len() == self.receiver.position(), "a write to it has failed");
        Reader::open(file, None, &|_, _| {})
    }
}

impl Drop for Incoming {
    fn drop(&mut self) {
        discard(&self.sink.cluster, self.sink.job, self.file);
    }
}
