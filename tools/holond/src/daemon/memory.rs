//! Keeps the daemon in RAM, because it has most to do when the node is short of memory.

use crate::host::sys;
use nix::sys::mman::{mlockall, MlockAllFlags};

/// A buffer of this size gets its own mapping, and the heap shrinks once this much is free at its
/// end. The buffers of a transfer are smaller, so that it does not fault each one in again.
const RETURNED_LEN: i32 = 4 << 20;

/// Locks the daemon's pages as they are touched. This has to precede the first thread.
///
/// By default, glibc spreads the threads over up to eight heaps for each CPU. It shrinks all but
/// the first with `MADV_DONTNEED`, which fails for locked pages, so each would keep its largest
/// size forever. The first heap shrinks with `brk`, and the daemon therefore uses only that one.
/// Even there, a block that is in use keeps all before it in RAM, so large buffers stay outside.
pub(super) fn lock() {
    sys::tune_allocator(libc::M_ARENA_MAX, 1);
    sys::tune_allocator(libc::M_MMAP_THRESHOLD, RETURNED_LEN);
    sys::tune_allocator(libc::M_TRIM_THRESHOLD, RETURNED_LEN);
    let flags = libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT;
    if let Err(errno) = mlockall(MlockAllFlags::from_bits_retain(flags)) {
        log::warn!(
            "cannot lock the daemon's memory: {}; it may stall under memory pressure",
            errno.desc()
        );
    }
}

#[cfg(test)]
mod tests {
    use holon_simkit::privileges::{repeat_with_mounts, skip};
    use std::hint::black_box;
    use std::sync::{Barrier, Mutex};
    use std::{env, fs, thread};

    fn status_mib(key: &str) -> usize {
        let status = fs::read_to_string("/proc/self/status").expect("readable");
        let value = status.lines().find_map(|line| line.strip_prefix(key)?.strip_suffix("kB"));
        value.expect("listed").trim().parse::<usize>().expect("a number") >> 10
    }

    /// Runs `work` with locked memory, in a process of its own, and checks how much that grows.
    fn keeps_less_than<T>(limit_mib: usize, work: impl FnOnce() -> T) {
        const IS_ALONE: &str = "HOLON_TEST_IS_ALONE";
        holon_simkit::needs_root!();
        if env::var_os(IS_ALONE).is_none() {
            return repeat_with_mounts(&[(IS_ALONE, "1".as_ref())]);
        }
        super::lock();
        if status_mib("VmLck:") == 0 {
            return skip("it needs to lock memory");
        }
        let before = status_mib("RssAnon:");
        let _in_use = black_box(work());
        let kept = status_mib("RssAnon:").saturating_sub(before);
        assert!(kept < limit_mib, "{kept} MiB stay locked");
    }

    fn buffer(mib: usize) -> Vec<u8> {
        black_box(vec![1; mib << 20])
    }

    #[test]
    fn threads_share_their_freed_memory() {
        const THREADS: usize = 16;
        let (all_exist, turn) = (Barrier::new(THREADS), Mutex::new(()));
        let transfer = || {
            all_exist.wait();
            let _turn = turn.lock();
            // By default, the first buffers get their own mappings, and later ones do not.
            (0..2).for_each(|_| drop([1; 6].map(buffer)));
        };
        // The harness has already created a second heap, for the thread of this test.
        keeps_less_than(3 * 6, || {
            thread::scope(|scope| (0..THREADS).for_each(|_| drop(scope.spawn(transfer))));
        });
    }

    #[test]
    fn a_later_block_does_not_keep_a_large_buffer() {
        keeps_less_than(8, || {
            drop(buffer(24));
            let (_large, later) = (buffer(24), buffer(1));
            later
        });
    }
}
