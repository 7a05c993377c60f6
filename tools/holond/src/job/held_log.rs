//! The log of a job with `--hold-output`, of which readers get only the committed part.
//!
//! Trimming punches a hole instead of shifting the rest, so an offset means the same on every home
//! and in every run. Only the job itself can invalidate offsets, by truncating its log.

use crate::cluster::checkpoints::LogMark;
use crate::cluster::record::{log_path, JobRecord};
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use xxhash_rust::xxh3::xxh3_64;

/// The size limit of any job's log.
pub(super) const LOG_LEN_MAX: u64 = 16 << 20;
/// Held output must not be discarded, so a job is stopped when it has this much.
pub(crate) const HELD_LEN_MAX: u64 = 1 << 30;
/// How many bytes before a mark are compared to detect that the log has been rewritten.
const TAIL_LEN: u64 = 4096;

/// Opens a job's log for reading, without waiting for a lease that its owner may hold.
pub(crate) fn open(job: u32) -> io::Result<File> {
    File::options().read(true).custom_flags(libc::O_NONBLOCK).open(log_path(job))
}

/// How many bytes a job of this home has printed since its last commit.
pub(super) fn held_len(job: &JobRecord) -> u64 {
    let len = log_path(job.job).metadata().map_or(0, |it| it.len());
    len.saturating_sub(job.checkpoints.released.len)
}

/// `None` if the file is shorter than `len`.
fn tail_hash(log: &File, len: u64) -> io::Result<Option<u64>> {
    let mut tail = vec![0; len.min(TAIL_LEN) as usize];
    match log.read_exact_at(&mut tail, len.saturating_sub(TAIL_LEN)) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        read => read.map(|()| Some(xxh3_64(&tail))),
    }
}

/// Whether the log has only been appended to since `mark`.
pub(crate) fn extends(log: &File, mark: LogMark) -> io::Result<bool> {
    Ok(mark.len == 0 || tail_hash(log, mark.len)? == Some(mark.tail_hash))
}

/// Marks the present end of a log.
pub(super) fn end(log: &File, previous: LogMark) -> io::Result<LogMark> {
    let len = log.metadata()?.len();
    let tail_hash = tail_hash(log, len)?.unwrap_or_default();
    Ok(match extends(log, previous)? {
        true => LogMark { len, tail_hash, ..previous },
        false => LogMark { generation: previous.generation + 1, start: 0, len, tail_hash },
    })
}

/// Like [`end`], but gives up the start of a log that is too long. That is limited to what readers
/// have had access to since the `previous` mark.
pub(crate) fn advance(log: &File, previous: LogMark) -> io::Result<LogMark> {
    let mut mark = end(log, previous)?;
    if mark.generation == previous.generation && previous.len > previous.start + LOG_LEN_MAX {
        mark.start = previous.len - LOG_LEN_MAX / 2;
    }
    Ok(mark)
}
