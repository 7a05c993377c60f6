//! Keeps the daemon in RAM, because it has most to do when the node is short of memory.

use crate::host::sys;
use nix::sys::mman::{mlockall, MlockAllFlags};

/// Locks the daemon's pages as they are touched. This has to precede the first thread.
///
/// By default, glibc spreads the threads over up to eight heaps for each CPU. It shrinks all but
/// the first with `MADV_DONTNEED`, which fails for locked pages, so each would keep its largest
/// size forever. The first heap shrinks with `brk`, and the daemon therefore uses only that one.
pub(super) fn lock() {
    sys::use_one_heap();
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
    use std::hint::black_box;
    use std::sync::{Barrier, Mutex};
    use std::{env, fs, thread};

    const THREADS: usize = 16;
    const BUFFERS: usize = 6;
    const BUFFER_KIB: usize = 1024;

    fn status_kib(key: &str) -> usize {
        let status = fs::read_to_string("/proc/self/status").expect("readable");
        let value = status.lines().find_map(|line| line.strip_prefix(key)?.strip_suffix("kB"));
        value.expect("listed").trim().parse().expect("a number")
    }

    /// The first buffers get their own mappings. glibc takes later ones of that size from a heap.
    fn use_buffers() {
        for _ in 0..2 {
            black_box([(); BUFFERS].map(|()| vec![1_u8; BUFFER_KIB << 10]));
        }
    }

    #[test]
    fn threads_leave_no_locked_memory_behind() {
        const IS_ALONE: &str = "HOLON_TEST_IS_ALONE";
        holon_simkit::needs_root!();
        // The lock and the measurement both apply to the whole process.
        if env::var_os(IS_ALONE).is_none() {
            return holon_simkit::privileges::repeat_with_mounts(&[(IS_ALONE, "1".as_ref())]);
        }
        super::lock();
        let before = status_kib("RssAnon:");
        let (all_exist, turn) = (Barrier::new(THREADS), Mutex::new(()));
        thread::scope(|scope| {
            for _ in 0..THREADS {
                scope.spawn(|| {
                    all_exist.wait();
                    let _turn = turn.lock();
                    use_buffers();
                });
            }
        });
        // The harness has already created a second heap, for the thread of this test.
        let kept = status_kib("RssAnon:").saturating_sub(before);
        assert!(kept < 4 * BUFFERS * BUFFER_KIB, "{kept} KiB stay locked");
    }
}
