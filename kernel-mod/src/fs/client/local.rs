//! Reads this node's own copy of a home's file, such as a compiler or header from the same package.
//!
//! Nothing about the copy is trusted or remembered. The bytes are read into a buffer, their digest
//! goes with the read request, and they are used only if the home's bytes have the same digest.
//!
//! A work item does the reading, because the caller may be in a page fault, where it must not take
//! the locks of another file system.

use alloc::{sync::Arc, vec::Vec};
use core::{
    ops::Range,
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
    time::Duration,
};

use kapi::{
    alloc::{collected, shared, zeroed_vec},
    fs::{
        client::content::{digest, Digest},
        server::Path,
    },
    lock_class,
    wait::{Completion, Mode},
    workqueue::WorkQueue,
    Errno, Result,
};
use netproto::{limits::CHUNK_LEN_MAX, msg::fs::Attr};

use super::{client, inode::Entry};
use crate::{
    fs::{
        sysctls,
        wire::{DIRECTORY, REGULAR, TYPE},
    },
    net,
};

const READERS_MAX: u32 = 64;
/// How long a caller waits for the local disk before it asks the home, times the time scale.
const DISK_TIMEOUT: Duration = Duration::from_millis(500);
const PATH_LEN_MAX: usize = 1024;
const OTHERS_READ: u32 = 0o4;
const OTHERS_SEARCH: u32 = 0o1;

/// The reads that are still running although their callers have given up. While there are any, the
/// local disk is not tried.
static OVERDUE: AtomicU32 = AtomicU32::new(0);

/// The local bytes for one read request.
pub(super) struct Chunk {
    pub(super) data: Vec<u8>,
    pub(super) digest: Digest,
}

/// The workqueue that reads local files.
pub(super) struct Readers(WorkQueue);

impl Readers {
    pub(super) fn new() -> Result<Self> {
        WorkQueue::new(c"holon_local", READERS_MAX).map(Self)
    }
}

struct LocalRead {
    result: Completion<Result<Vec<Chunk>>>,
    /// Set by the first of the work item that finishes and the caller that gives up.
    is_over: AtomicBool,
}

/// Whether a local copy of the file is worth trying.
pub(super) fn may_exist(entry: &Entry) -> bool {
    sysctls::uses_local_copies() && !entry.lacks_local_copy.load(Ordering::Relaxed)
}

/// Reads a range of the local file that has the entry's path and this size. Returns no chunks if
/// there is no such file.
pub(super) fn read(entry: &Entry, size: u64, range: Range<u64>) -> Vec<Chunk> {
    if !may_exist(entry) || OVERDUE.load(Ordering::Relaxed) != 0 {
        return Vec::new();
    }
    let chunks = read_in_work_item(entry, size, range);
    if !matches!(chunks, Ok(_) | Err(Errno::ETIMEDOUT | Errno::EINTR | Errno::ENOMEM)) {
        entry.lacks_local_copy.store(true, Ordering::Relaxed);
    }
    chunks.unwrap_or_default()
}

fn read_in_work_item(entry: &Entry, size: u64, range: Range<u64>) -> Result<Vec<Chunk>> {
    let (mut path, mut len) = (zeroed_vec(PATH_LEN_MAX)?, Err(Errno::ENOENT));
    entry.mount.mounted.with(|sb| len = sb.path(entry.handle, &mut path));
    path.truncate(len?);
    let result = Completion::new(lock_class!(c"holon-tree-local"))?;
    let reading = shared(LocalRead { result, is_over: false.into() })?;
    let owned = Arc::clone(&reading);
    client()?.local.0.push(move || {
        drop(owned.result.complete(read_file(&path, size, range)));
        if owned.is_over.swap(true, Ordering::AcqRel) {
            OVERDUE.fetch_sub(1, Ordering::Relaxed);
        }
    })?;
    reading.result.wait(Mode::Killable, Some(DISK_TIMEOUT * net::timescale())).inspect_err(
        |_| {
            OVERDUE.fetch_add(1, Ordering::Relaxed);
            if reading.is_over.swap(true, Ordering::AcqRel) {
                OVERDUE.fetch_sub(1, Ordering::Relaxed);
            }
        },
    )?
}

fn read_file(path: &[u8], size: u64, range: Range<u64>) -> Result<Vec<Chunk>> {
    let mut at = Path::machine_root();
    for name in path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()) {
        public_size(&at, DIRECTORY | OTHERS_SEARCH)?;
        at = at.lookup(name, false)?;
    }
    if public_size(&at, REGULAR | OTHERS_READ)? != size {
        return Err(Errno::ENOENT);
    }
    let file = at.open_internal()?;
    collected(range.clone().step_by(CHUNK_LEN_MAX).map(|start| {
        let mut data = zeroed_vec(((range.end - start) as usize).min(CHUNK_LEN_MAX))?;
        if file.read(&mut data, start as i64)? != data.len() {
            return Err(Errno::EIO);
        }
        Ok(Chunk { digest: digest(&data).ok_or(Errno::EOPNOTSUPP)?, data })
    }))
}

/// Returns the size of a file that has this type and gives this permission to everyone. Anything
/// else is left alone: a match would tell a job about a file that its user cannot read on this
/// node. File systems on which the home would grant no lease are left alone because they may be
/// remote.
fn public_size(path: &Path, mode: u32) -> Result<u64> {
    let permission = (mode & !TYPE) * 0o111;
    if path.mode() & (TYPE | permission) != mode | permission || path.is_foreign() {
        return Err(Errno::EACCES);
    }
    let attr = path.attr()?;
    (attr.flags & Attr::ACL == 0).then_some(attr.size).ok_or(Errno::EACCES)
}
