//! The log of a job with `--hold-output`, of which readers get only the committed part.
//!
//! Trimming punches a hole instead of shifting the rest, so an offset means the same on every home
//! and in every run. Only the job itself can invalidate offsets, by truncating its log.

use crate::cluster::record::checkpoints::LogMark;
use crate::cluster::record::{log_path, JobRecord};
use parking_lot::Mutex;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::time::{Duration, Instant};
use xxhash_rust::xxh3::xxh3_64;

/// The first line of a log whose start was discarded.
pub(in crate::job) const NOTICE: &[u8] =
    b"[holon: this log reached its size limit; earlier output was discarded]\n";
/// The size limit of any job's log.
pub(super) const LOG_LEN_MAX: u64 = 16 << 20;
/// Held output must not be discarded, so a job is stopped when it has this much.
pub(crate) const HELD_LEN_MAX: u64 = 1 << 30;
/// How many bytes before a mark are compared to detect that the log has been rewritten.
const TAIL_LEN: u64 = 4096;

/// The most released output that is kept for a slow reader. Every checkpoint contains it.
const KEPT_LEN_MAX: u64 = 256 << 20;
/// A reader counts as attached for this long after its last request.
const ATTACHED_TIME: Duration = Duration::from_secs(120);
/// The most readers of one log that are remembered.
const READERS_MAX: usize = 256;

/// Where an attached reader will continue.
struct Reader {
    /// The device and the inode of the log.
    log: (u64, u64),
    offset: u64,
    seen: Instant,
}

/// Requests do not identify their reader, but each begins where its previous one has ended.
static READERS: Mutex<Vec<Reader>> = Mutex::new(Vec::new());

fn identity(log: &File) -> io::Result<(u64, u64)> {
    log.metadata().map(|it| (it.dev(), it.ino()))
}

/// Records that a reader has left the offset `from`, and will continue at `to`.
pub(super) fn note_reader(log: &File, from: Option<u64>, to: Option<u64>) -> io::Result<()> {
    let (log, mut readers) = (identity(log)?, READERS.lock());
    readers.retain(|it| it.seen.elapsed() < ATTACHED_TIME);
    if let Some(index) = readers.iter().position(|it| it.log == log && Some(it.offset) == from) {
        readers.remove(index);
    }
    let has_room = readers.iter().filter(|it| it.log == log).count() < READERS_MAX;
    let next = to.filter(|_| has_room);
    readers.extend(next.map(|offset| Reader { log, offset, seen: Instant::now() }));
    Ok(())
}

/// The offset of the slowest attached reader that is not before `first`.
fn slowest_reader(log: &File, first: u64) -> io::Result<Option<u64>> {
    let (log, readers) = (identity(log)?, READERS.lock());
    let attached = readers.iter().filter(|it| it.log == log && it.seen.elapsed() < ATTACHED_TIME);
    Ok(attached.map(|it| it.offset).filter(|offset| *offset >= first).min())
}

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
pub(crate) fn end(log: &File, previous: LogMark) -> io::Result<LogMark> {
    let len = log.metadata()?.len();
    let tail_hash = tail_hash(log, len)?.unwrap_or_default();
    Ok(match extends(log, previous)? {
        true => LogMark { len, tail_hash, ..previous },
        false => LogMark { generation: previous.generation + 1, start: 0, len, tail_hash },
    })
}

/// Like [`end`], but gives up the start of a log that is too long. That is limited to what readers
/// have had access to since the `previous` mark, and to what the attached ones have got.
pub(crate) fn advance(log: &File, previous: LogMark) -> io::Result<LogMark> {
    let mut mark = end(log, previous)?;
    if mark.generation == previous.generation && previous.len > previous.start + LOG_LEN_MAX {
        let first = previous.start.max(previous.len.saturating_sub(KEPT_LEN_MAX));
        let slowest = slowest_reader(log, first)?.unwrap_or(u64::MAX);
        let start = slowest.min(previous.len - LOG_LEN_MAX / 2);
        // Each step changes the job's record, and the notice needs room before the start.
        if start > previous.start + LOG_LEN_MAX / 2 {
            mark.start = start;
        }
    }
    Ok(mark)
}
