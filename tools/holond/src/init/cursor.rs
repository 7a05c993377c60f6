//! Keeps PID allocation in a job's namespace within this node's range.
//!
//! The kernel allocates PIDs upwards from a cursor, `ns_last_pid`. Each job starts far from the
//! others, because programs name temporary files after their PID and the jobs of one home share its
//! `/tmp`. Before the cursor leaves the range it is reset to the start; the kernel skips PIDs that
//! are in use.

use crate::host::{cgroup, proc_status};
use holon_api::id::{pid_cursor_must_reset, pid_cursor_start, pid_range, PIDS_PER_SLOT, SLOTS_MAX};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;

const LAST_PID: &str = "/proc/sys/kernel/ns_last_pid";
const PID_MAX: &str = "/proc/sys/kernel/pid_max";
/// Longer than any PID's text.
const TEXT_LEN_MAX: usize = 16;
/// The part of a slot's range in which jobs may start, which ends before the cursor is reset.
const BEGIN_SPAN: u32 = PIDS_PER_SLOT / 4 * 3;
/// The number of candidates for a job's first PID.
const PLACES: u32 = 16;

/// The `ns_last_pid` file of the job's PID namespace.
///
/// It is opened once, before the root changes: away from the home a path lookup goes to holonfs and
/// could block the init. Reads and writes of the open file apply to the caller's namespace.
pub(super) struct Cursor {
    file: File,
    slot: u32,
    last_seen: u32,
}

impl Cursor {
    /// Raises the namespace's PID limit to cover all slots, and sets the next PID to `first`.
    pub(super) fn start(slot: u32, first: u32) -> io::Result<Self> {
        // Restored processes bring PIDs of any slot, so the limit is that of all slots.
        fs::write(PID_MAX, (PIDS_PER_SLOT * SLOTS_MAX).to_string())?;
        let file = OpenOptions::new().read(true).write(true).open(LAST_PID)?;
        let cursor = Self { file, slot, last_seen: 0 };
        cursor.put(first - 1)?;
        Ok(cursor)
    }

    /// Makes the kernel allocate the next PID after `last`.
    fn put(&self, last: u32) -> io::Result<()> {
        self.file.write_all_at(last.to_string().as_bytes(), 0)
    }

    /// Resets the cursor if it is near the end of the range. Returns whether it has advanced
    /// quickly since the last call.
    pub(super) fn guard(&mut self) -> io::Result<bool> {
        let last = read(&self.file)?;
        let busy = last > self.last_seen.saturating_add(PIDS_PER_SLOT / 64);
        self.last_seen = last;
        if pid_cursor_must_reset(self.slot, last) {
            self.put(pid_cursor_start(self.slot))?;
        }
        Ok(busy)
    }
}

/// The PIDs that the job processes on this node have in their own namespaces. It must be called
/// outside any job.
pub(super) fn taken() -> Vec<u32> {
    let of = |instance| cgroup::processes(instance).unwrap_or_default();
    let processes = cgroup::instances().into_iter().flat_map(of);
    processes.filter_map(proc_status::pid_in_job).collect()
}

/// Chooses a job's first PID: the candidate that is farthest from all PIDs in use. Jobs with
/// consecutive numbers prefer distant candidates, so those that start at the same time need not
/// know of each other. `strays` are the job's own PIDs on other nodes.
pub(super) fn begin(slot: u32, job: u32, taken: &[u32], strays: &[u32]) -> u32 {
    let (first, last) = pid_range(slot);
    let others: Vec<u32> =
        taken.iter().chain(strays).copied().filter(|pid| (first..=last).contains(pid)).collect();
    let room =
        |place: &u32| others.iter().map(|pid| pid.abs_diff(*place)).min().unwrap_or(u32::MAX);
    let places = (0..PLACES).map(|n| first + spread(job.wrapping_add(n)));
    // `max_by_key` returns the last maximum, so reverse the order to prefer the first.
    places.rev().max_by_key(room).unwrap_or(first)
}

/// Maps consecutive numbers to offsets that are far apart: 1/2, 1/4, 3/4, 1/8 … of the span.
fn spread(number: u32) -> u32 {
    let part = u64::from(number.reverse_bits());
    // The result is less than the span, so it fits into 32 bits.
    ((part * u64::from(BEGIN_SPAN)) >> 32) as u32
}

/// Reads a number from the start of a file.
fn read(file: &File) -> io::Result<u32> {
    let mut text = [0; TEXT_LEN_MAX];
    let got = file.read_at(&mut text, 0)?;
    let text = std::str::from_utf8(&text[..got]).map_err(io::Error::other)?;
    text.trim().parse().map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_begin_far_apart() {
        for slot in [0, 1, 63] {
            let mut begins: Vec<u32> = (1..=8).map(|job| begin(slot, job, &[], &[])).collect();
            let (first, last) = pid_range(slot);
            assert!(begins.iter().all(|pid| (first..=last).contains(pid)));
            assert!(begins.iter().all(|pid| !pid_cursor_must_reset(slot, *pid)));
            begins.sort_unstable();
            let nearest = begins.windows(2).map(|two| two[1] - two[0]).min();
            assert!(nearest >= Some(BEGIN_SPAN / 16), "{begins:?}");
        }
    }

    #[test]
    fn a_job_begins_far_from_what_still_runs() {
        // A job that has the same place, after many others, and one that came by.
        let old = begin(1, 5, &[], &[]);
        let taken = [old, old + 40, pid_range(2).0];
        let new = begin(1, 5, &taken, &[]);
        assert!(new.abs_diff(old) > BEGIN_SPAN / 8, "{old} {new}");
    }

    #[test]
    fn a_job_that_comes_again_begins_far_from_what_it_took_along() {
        let mut strays = Vec::new();
        for _ in 0..4 {
            let new = begin(1, 5, &[], &strays);
            assert!(strays.iter().all(|old| new.abs_diff(*old) > BEGIN_SPAN / 8), "{strays:?}");
            strays.push(new + 3);
        }
    }

    #[test]
    fn an_open_file_is_read_and_written_from_its_beginning() {
        let path = std::env::temp_dir().join(format!("holon-cursor-{}", std::process::id()));
        fs::write(&path, "300\n").expect("written");
        let file = OpenOptions::new().read(true).write(true).open(&path).expect("open");
        fs::remove_file(&path).expect("removed: no path is needed any more");
        assert_eq!((read(&file).ok(), read(&file).ok()), (Some(300), Some(300)));
        let far = PIDS_PER_SLOT - 1;
        file.write_all_at(far.to_string().as_bytes(), 0).expect("written");
        let mut cursor = Cursor { file, slot: 0, last_seen: 0 };
        assert!(cursor.guard().expect("read"), "it had moved far");
        cursor.file.set_len(1).expect("cut: the kernel's file has no rest of a longer number");
        assert_eq!(read(&cursor.file).ok(), Some(pid_cursor_start(0)));
    }
}
