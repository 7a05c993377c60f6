//! Decides whether a snapshot fits into memory.
//!
//! A job that writes to a page of its snapshot gets a copy, and both are charged to its cgroup. The
//! kernel cannot reclaim the snapshot, so without enough room the OOM killer would hit the job.

use crate::host::cgroup::{self, Instance};
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// The unread bytes of all snapshots on this node.
static RESERVED: AtomicU64 = AtomicU64::new(0);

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

    /// The same room, for another snapshot.
    pub(super) fn unclaimed(&self) -> Self {
        Self { limits: self.limits.clone(), reserved: 0 }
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
    }
}
