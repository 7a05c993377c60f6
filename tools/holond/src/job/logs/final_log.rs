//! The copy of a held log that a second node gets at the job's exit. No checkpoint has its end, and
//! a reader may not have reached that when the home fails.

use super::held_log;
use crate::cluster::record::checkpoints::FinalLog;
use crate::cluster::record::{log_path, JobRecord, LOG_DIR};
use crate::cluster::Cluster;
use crate::rpc::{request, ACTION_TIME};
use anyhow::{anyhow, ensure, Context, Result};
use holon_api::{ApiError, Code};
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::os::unix::fs::{fchown, FileExt, MetadataExt, OpenOptionsExt};
use std::path::PathBuf;
use std::sync::Arc;

/// Votes share the queue of these messages.
const CHUNK_LEN: usize = 256 << 10;

/// Writes the blob at `offset`. The part that reaches `end` makes the copy durable.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct WriteFinalLog {
    job: u32,
    run: u32,
    offset: u64,
    end: u64,
}
request!(WriteFinalLog => ());

/// It differs from the log's own path, which a restore on this node would use.
pub(crate) fn path(job: u32) -> PathBuf {
    log_path(job).with_extension("copy")
}

pub(crate) fn register(cluster: &Arc<Cluster>) {
    cluster.handlers.add(cluster, |cluster, request: WriteFinalLog, envelope| {
        write(cluster, &request, &envelope.blob)
            .map_err(|error| ApiError::new(Code::Failure, "cannot store the log", error))
    });
}

fn write(cluster: &Cluster, request: &WriteFinalLog, bytes: &[u8]) -> Result<()> {
    let record = cluster.job(request.job).filter(|it| it.restarts() == request.run);
    let account = record.context("this node has a record of a different run")?.account;
    let path = path(request.job);
    // Job numbers are reused.
    if path.metadata().is_ok_and(|it| it.uid() != account.uid && it.len() != 0) {
        fs::remove_file(&path)?;
    }
    fs::create_dir_all(LOG_DIR)?;
    let mut options = File::options();
    options.write(true).create(true).truncate(false).mode(0o600).custom_flags(libc::O_NONBLOCK);
    let file = options.open(path)?;
    fchown(&file, Some(account.uid), Some(account.gid))?;
    file.write_all_at(bytes, request.offset)?;
    if request.offset.saturating_add(bytes.len() as u64) >= request.end {
        file.sync_all()?;
        File::open(LOG_DIR)?.sync_all()?;
    }
    Ok(())
}

/// Copies the log of a finishing job to the first node that takes it.
pub(super) fn replicate(cluster: &Cluster, record: &JobRecord) -> FinalLog {
    let mut peers = cluster.all_up();
    peers.retain(|slot| *slot != cluster.node.own());
    peers.sort_by_key(|slot| !record.checkpoints.holders().contains(slot));
    let warn =
        |error: &anyhow::Error| log::warn!("job {}: cannot copy its log: {error}", record.job);
    peers
        .into_iter()
        .find_map(|to| send(cluster, record, to).inspect_err(warn).ok())
        .unwrap_or_default()
}

fn send(cluster: &Cluster, record: &JobRecord, to: u32) -> Result<FinalLog> {
    let log = held_log::open(record.job)?;
    let mark = held_log::end(&log, record.checkpoints.released)?;
    ensure!(mark.len.saturating_sub(mark.start) <= 2 * held_log::HELD_LEN_MAX, "it is too long");
    let mut chunk = vec![0; CHUNK_LEN];
    // An empty log needs a message too.
    for offset in (mark.start..mark.len.max(1)).step_by(CHUNK_LEN) {
        chunk.truncate((mark.len - offset) as usize);
        log.read_exact_at(&mut chunk, offset)?;
        let request =
            WriteFinalLog { job: record.job, run: record.restarts(), offset, end: mark.len };
        let written = cluster.call_with_blob(to, &request, &chunk, ACTION_TIME);
        written.map_err(|error| anyhow!("{}: {error}", cluster.node.config.name(to)))?;
    }
    Ok(FinalLog { holder: Some(to), mark })
}
