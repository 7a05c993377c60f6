//! Decides whether a snapshot fits into memory.
//!
//! A job that writes to a page of its snapshot gets a copy, and both are charged to its cgroup. The
//! kernel cannot reclaim the snapshot, so without enough room the OOM killer would hit the job.

use crate::host::cgroup::{self, Instance};
use crate::host::tasks;
use anyhow::{ensure, Result};
use parking_lot::Mutex;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The unread bytes of all snapshots on this node.
static RESERVED: AtomicU64 = AtomicU64::new(0);

/// For how long a tandem job's limits are not read again. One snapshot can last as long.
const LIMITS_TIME: Duration = Duration::from_secs(1);
/// How often the free memory is checked while a snapshot exists. The kernel's events come only
/// when a limit has been hit.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

/// The limits of one run of a job, and when they were read.
#[derive(Default)]
pub(super) struct Recent(Option<(Instant, Vec<(PathBuf, u64)>)>);

/// The memory that a job could still use, and the part of it that is set aside for its snapshot.
pub(super) struct Room {
    /// The cgroups that limit the job or a part of it, with their limits.
    limits: Vec<(PathBuf, u64)>,
    reserved: u64,
}

impl Room {
    pub(super) fn of(instance: Instance) -> Self {
        let own = cgroup::directories(instance);
        let above = own.first().into_iter().flat_map(|top| top.ancestors().skip(1));
        let all = own.iter().map(PathBuf::as_path).chain(above);
        let limits = all.filter_map(|dir| Some((dir.to_owned(), limit(dir)?))).collect();
        Self { limits, reserved: 0 }
    }

    /// Like [`Self::of`], but takes the limits from `recent` for up to [`LIMITS_TIME`].
    pub(super) fn again(instance: Instance, recent: &mut Recent) -> Self {
        recent.0.take_if(|(read, _)| read.elapsed() >= LIMITS_TIME);
        let read = || (Instant::now(), Self::of(instance).limits.clone());
        Self { limits: recent.0.get_or_insert_with(read).1.clone(), reserved: 0 }
    }

    /// Whether a cgroup limits the job, and not only the node's memory.
    pub(super) fn is_limited(&self) -> bool {
        !self.limits.is_empty()
    }

    /// Sets `len` bytes aside, if the job then has a quarter of its room left to grow in.
    pub(super) fn claim(&mut self, len: u64) -> bool {
        // This comes first, so that two checkpoints cannot both take the same room.
        self.reserve(len);
        let others = RESERVED.load(Ordering::Relaxed).saturating_sub(len);
        let fits = len <= self.free(others) / 4 * 3;
        self.reserve(if fits { len } else { 0 });
        fits
    }

    fn reserve(&mut self, len: u64) {
        RESERVED.fetch_add(len, Ordering::Relaxed);
        RESERVED.fetch_sub(std::mem::replace(&mut self.reserved, len), Ordering::Relaxed);
    }

    /// Notes that the snapshot has shrunk to `len`. Returns `false` if it has to be given up, which
    /// copying alone cannot cause.
    pub(super) fn keep(&mut self, len: u64) -> bool {
        self.reserve(len);
        self.free(0) >= len / 8
    }

    /// `others` is what the snapshots of other jobs may yet take from the node and a shared cgroup.
    fn free(&self, others: u64) -> u64 {
        let of_node = available().unwrap_or(0);
        // The cgroup of a job that has exited is gone, and its snapshot is still valid.
        let free = |(dir, limit): &(PathBuf, u64)| {
            let is_shared =
                dir.extension().is_some_and(|it| it == "slice") || cgroup::shared::is_scope(dir);
            Some(limit.saturating_sub(unreclaimable(dir)? + if is_shared { others } else { 0 }))
        };
        self.limits.iter().filter_map(free).fold(of_node.saturating_sub(others), u64::min)
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        self.reserve(0);
    }
}

/// Keeps the room of a snapshot, and discards the snapshot if memory becomes short. This has a
/// thread of its own, because a write of the checkpoint can block for long.
pub(super) struct Watch(Arc<Mutex<Option<(Room, Discard)>>>);

type Discard = Box<dyn FnOnce() + Send>;

impl Watch {
    /// `rest` is the present size of the snapshot.
    pub(super) fn begin(room: Room, rest: Arc<AtomicU64>, discard: Discard) -> Result<Self> {
        let this = Self(Arc::new(Mutex::new(Some((room, discard)))));
        let shared = this.0.clone();
        let watch = move || loop {
            std::thread::sleep(WATCH_INTERVAL);
            let mut watched = shared.lock();
            if !watched.as_mut().is_some_and(|(room, _)| room.keep(rest.load(Ordering::Relaxed))) {
                return watched.take().into_iter().for_each(|(_room, discard)| discard());
            }
        };
        ensure!(tasks::spawn(watch), "cannot create a thread");
        Ok(this)
    }

    /// Whether the snapshot still exists.
    pub(super) fn is_intact(&self) -> bool {
        self.0.lock().is_some()
    }

    /// Returns whether the snapshot still exists. If so, it will not be discarded any more.
    pub(super) fn end(self) -> bool {
        self.0.lock().take().is_some()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // The thread finds out at its next check, which saves waking it.
        *self.0.lock() = None;
    }
}

/// The node's `MemAvailable`. It is read too often to parse the whole file.
fn available() -> Option<u64> {
    let mut lines = BufReader::new(File::open("/proc/meminfo").ok()?).lines().map_while(Result::ok);
    let line = lines.find(|line| line.starts_with("MemAvailable:"))?;
    Some(line.split_whitespace().nth(1)?.parse::<u64>().ok()? << 10)
}

fn number(dir: &Path, name: &str) -> Option<u64> {
    fs::read_to_string(dir.join(name)).ok()?.trim().parse().ok()
}

fn limit(dir: &Path) -> Option<u64> {
    ["memory.max", "memory.high"].into_iter().filter_map(|name| number(dir, name)).min()
}

fn unreclaimable(dir: &Path) -> Option<u64> {
    let stat = fs::read_to_string(dir.join("memory.stat")).ok()?;
    let fields = stat.lines().filter_map(|line| line.split_once(' '));
    let cache = fields.filter(|(name, _)| ["active_file", "inactive_file"].contains(name));
    let cache = cache.filter_map(|(_, value)| value.parse::<u64>().ok()).sum();
    Some(number(dir, "memory.current")?.saturating_sub(cache))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_cache_is_room_and_another_snapshot_is_not() {
        let dir = tempfile::Builder::new().suffix(".slice").tempdir().expect("a directory");
        let write = |name, text| fs::write(dir.path().join(name), text).expect("written");
        write("memory.max", "1000\n");
        write("memory.high", "max\n");
        write("memory.current", "900\n");
        write("memory.stat", "anon 500\nshmem 100\nactive_file 100\ninactive_file 200\n");
        let limits = vec![(dir.path().to_owned(), limit(dir.path()).expect("limited"))];
        let [mut first, mut second] =
            [(); 2].map(|()| Room { limits: limits.clone(), reserved: 0 });
        assert!(!first.claim(301) && first.claim(300));
        assert!(first.keep(300) && !second.claim(100));
        write("memory.stat", "anon 990\n");
        write("memory.current", "990\n");
        assert!(!first.keep(200));
        // A test of its own would disturb the reservations above.
        drop((first, second));
        for len in [200, 8] {
            let (discarded, news) = std::sync::mpsc::channel();
            let (room, rest) = (Room { limits: limits.clone(), reserved: 0 }, Arc::new(len.into()));
            let discard = Box::new(move || discarded.send(()).expect("awaited"));
            let watch = Watch::begin(room, rest, discard).expect("a thread");
            if len == 200 {
                assert!(news.recv().is_ok() && !watch.is_intact() && !watch.end());
            } else {
                assert!(watch.is_intact() && watch.end() && news.recv().is_err());
            }
        }
    }
}
