//! Keeps one user's checkpoints from taking all the space of a node.

use super::disk::{self, Output};
use crate::cluster::record::checkpoints::FileId;
use crate::cluster::record::JobRecord;
use crate::cluster::Cluster;
use anyhow::{ensure, Result};
use holon_checkpoint_file::Sink;
use holon_filetree::Capacity;
use std::sync::Arc;

/// A user's checkpoints may take this many times the space that they leave free.
const FREE_FACTOR: u64 = 3;
/// After how many bytes the share is checked again, which lists the directory.
const CHECK_LEN: u64 = 16 << 20;

/// Fails if `len` further bytes would exceed the share of a job's user on this node.
pub(super) fn require(cluster: &Cluster, job: u32, len: u64) -> Result<()> {
    require_within(cluster, job, len, Capacity::at(&cluster.node.state_dir)?.available)
}

pub(super) fn require_within(cluster: &Cluster, job: u32, len: u64, free: u64) -> Result<()> {
    let user = |job: u32| cluster.state().jobs.get(job).map(|it| it.account.uid);
    let (node, owner) = (&cluster.node, user(job));
    let files = disk::list(node).into_iter().filter(|it| user(it.0) == owner);
    let files = files.filter_map(|(job, file, _)| disk::path(node, job, file).metadata().ok());
    let used = files.map(|it| it.len()).fold(len, u64::saturating_add);
    ensure!(
        used <= free.saturating_sub(len).saturating_mul(FREE_FACTOR),
        "the disk of /var/lib/holon is too full for {} MiB of one user's checkpoints; free some \
         space, or end another job that has checkpoints",
        used >> 20
    );
    Ok(())
}

/// A file that cannot grow beyond its user's share.
pub(crate) struct Bounded {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) job: u32,
    output: Output,
}

impl Bounded {
    /// Creates the file for a job's next checkpoint.
    pub(crate) fn create(cluster: &Arc<Cluster>, job: &JobRecord) -> Result<(FileId, Self)> {
        let nonce = jiff::Timestamp::now().subsec_nanosecond().unsigned_abs();
        let file = FileId { run: job.restarts(), first: job.checkpoints.number() + 1, nonce };
        let output = Output::open(&cluster.node, job.job, file, 0)?;
        Ok((file, Self { cluster: cluster.clone(), job: job.job, output }))
    }
}

impl Sink for Bounded {
    fn write_at(&mut self, position: u64, bytes: &[u8]) -> Result<()> {
        let len = bytes.len() as u64;
        if position.next_multiple_of(CHECK_LEN) < position + len {
            require(&self.cluster, self.job, len)?;
        }
        self.output.write_at(position, bytes)
    }

    fn sync(&mut self) -> Result<()> {
        self.output.sync()
    }
}
