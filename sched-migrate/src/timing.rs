//! How long each step may take.

use netproto::time::Duration;

const PAGES_PER_MIB: u64 = 256;
/// The most preparations of a move. The tree is frozen during the last.
const PREPARATIONS: u64 = 3;
/// The steps for which a whole move has time: the preparations, a freeze and a commit.
const STEPS: u64 = PREPARATIONS + 2;
/// The most descriptors that extend a preparation, which bounds the freeze that it may cause. More
/// than these belong to several processes, which open their files in parallel.
const DESCRIPTORS_COUNTED_MAX: u64 = 4096;

/// The timeouts of a migration. One aborts an attempt before the commit, or makes the source query
/// the origin. It never decides the outcome of a commit. The timeout of a step starts anew whenever
/// the step advances, within [`Self::overtime`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Source: how long the fetch after the last move may still take.
    pub fetch: Duration,
    /// Source: from PREPARE to PREPARED.
    pub prepare: Duration,
    /// Source: the same for the last preparation, which the process waits for.
    pub prepare_stopped: Duration,
    /// Source: until all threads have stopped. The driver enforces this one: see
    /// [`Self::stop_time`].
    pub stop: Duration,
    /// Source: from asking the process to stop to its capture.
    pub freeze: Duration,
    /// Source: from FINAL to COMMITTED; then it asks the origin.
    pub commit: Duration,
    /// Target: until the helper is ready.
    pub restore: Duration,
    /// Target: how long a prepared body waits for FINAL.
    pub prepared: Duration,
    /// Target: applying FINAL.
    pub apply: Duration,
    /// What each MiB of a tree adds to the steps that list its pages or map them on the target. It
    /// has to cover scattered pages, each of which needs a page table.
    pub step_per_mib: Duration,
    /// What each MiB adds to [`Self::fetch`]. This is a little less than the rate of 1 Gbit/s.
    pub fetch_per_mib: Duration,
    /// What each MiB that the target copies during the freeze adds to [`Self::commit`] and
    /// [`Self::apply`]. Few of its pages are in flight at once, and each is written by itself.
    pub copy_per_mib: Duration,
    /// What each thread of a tree adds to a step. Every step creates, wakes or ends all threads,
    /// and they then compete with it for the CPUs.
    pub step_per_thread: Duration,
    /// What each descriptor of a tree adds to a preparation. The target opens a process's files one
    /// by one, and each can take two round trips to the home.
    pub prepare_per_descriptor: Duration,
    /// The most that progress adds to a step, and to the time that a requester allows for a move.
    pub overtime: Duration,
    /// The shortest time between two reports of progress. A faster move makes none.
    pub progress_period: Duration,
}

impl Timing {
    /// The timeouts at time scale 1.
    pub const fn standard() -> Self {
        Self {
            fetch: Duration::from_ms(60_000),
            prepare: Duration::from_ms(10_000),
            prepare_stopped: Duration::from_ms(2_000),
            stop: Duration::from_ms(1_000),
            freeze: Duration::from_ms(3_000),
            commit: Duration::from_ms(2_000),
            restore: Duration::from_ms(8_000),
            prepared: Duration::from_ms(15_000),
            apply: Duration::from_ms(2_000),
            step_per_mib: Duration::from_ms(2),
            fetch_per_mib: Duration::from_ms(10),
            copy_per_mib: Duration::from_ms(50),
            step_per_thread: Duration::from_ms(4),
            prepare_per_descriptor: Duration::from_ms(2),
            overtime: Duration::from_ms(60_000),
            progress_period: Duration::from_ms(250),
        }
    }

    /// The timeouts for a tree with this many private pages.
    pub const fn for_pages(self, pages: u64) -> Self {
        let step = self.step_per_mib.times(pages / PAGES_PER_MIB);
        Self {
            fetch: self.fetch.plus(self.fetch_per_mib.times(pages / PAGES_PER_MIB)),
            prepare: self.prepare.plus(step),
            prepare_stopped: self.prepare_stopped.plus(step),
            freeze: self.freeze.plus(step),
            commit: self.commit.plus(step),
            restore: self.restore.plus(step),
            prepared: self.prepared.plus(step),
            apply: self.apply.plus(step),
            ..self
        }
    }

    /// The timeouts for a tree with this many threads.
    pub const fn for_threads(self, threads: u64) -> Self {
        let step = self.step_per_thread.times(threads);
        Self {
            // The threads of the last move resume while its memory is fetched.
            fetch: self.fetch.plus(step),
            // This may include a freeze as well as the restore.
            prepare: self.prepare.plus(step.times(2)),
            prepare_stopped: self.prepare_stopped.plus(step),
            freeze: self.freeze.plus(step),
            commit: self.commit.plus(step),
            restore: self.restore.plus(step),
            // This includes the freeze and the transfer of its image.
            prepared: self.prepared.plus(step.times(2)),
            apply: self.apply.plus(step),
            ..self
        }
    }

    /// What this many descriptors add to one preparation.
    const fn opening_time(self, count: u64) -> Duration {
        let count = if count < DESCRIPTORS_COUNTED_MAX { count } else { DESCRIPTORS_COUNTED_MAX };
        self.prepare_per_descriptor.times(count)
    }

    /// The timeouts for a tree with this many descriptors.
    pub const fn for_descriptors(self, count: u64) -> Self {
        let opening = self.opening_time(count);
        Self {
            prepare: self.prepare.plus(opening),
            prepare_stopped: self.prepare_stopped.plus(opening),
            restore: self.restore.plus(opening),
            ..self
        }
    }

    /// How long after its start a freeze of this many threads gives up, if one of them was last
    /// seen to stop at `progress`. A stuck thread thus holds the others no longer in a large tree
    /// than in a small one, and a tree that keeps creating threads gains only a bounded time.
    pub fn stop_time(self, threads: u64, progress: Duration) -> Duration {
        self.stop.plus(progress.min(self.step_per_thread.times(threads)))
    }

    /// The time for copying this many pages during the freeze.
    pub const fn copy_time(self, pages: u64) -> Duration {
        self.copy_per_mib.times(pages / PAGES_PER_MIB)
    }

    /// The timeouts for a move that copies this many pages during the freeze.
    pub const fn with_copy(self, pages: u64) -> Self {
        let copy = self.copy_time(pages);
        Self { commit: self.commit.plus(copy), apply: self.apply.plus(copy), ..self }
    }

    /// What this many pages add to the time that a requester allows for a whole move.
    pub const fn extra_for(self, pages: u64) -> Duration {
        self.fetch_per_mib.plus(self.step_per_mib.times(STEPS)).times(pages / PAGES_PER_MIB)
    }

    /// What this many threads add to that time: their share of each step, and of the fetch.
    pub const fn extra_for_threads(self, threads: u64) -> Duration {
        self.step_per_thread.times(STEPS + 1).times(threads)
    }

    /// What this many descriptors add to that time: each preparation opens the files again.
    pub const fn extra_for_descriptors(self, count: u64) -> Duration {
        self.opening_time(count).times(PREPARATIONS)
    }

    /// Multiplies all timeouts by `factor`, for slow machines.
    pub fn scaled(self, factor: u32) -> Self {
        let scale = |bound: Duration| {
            Duration::from_ns(bound.as_ns().saturating_mul(u64::from(factor.max(1))))
        };
        Self {
            fetch: scale(self.fetch),
            prepare: scale(self.prepare),
            prepare_stopped: scale(self.prepare_stopped),
            stop: scale(self.stop),
            freeze: scale(self.freeze),
            commit: scale(self.commit),
            restore: scale(self.restore),
            prepared: scale(self.prepared),
            apply: scale(self.apply),
            step_per_mib: scale(self.step_per_mib),
            fetch_per_mib: scale(self.fetch_per_mib),
            copy_per_mib: scale(self.copy_per_mib),
            step_per_thread: scale(self.step_per_thread),
            prepare_per_descriptor: scale(self.prepare_per_descriptor),
            overtime: scale(self.overtime),
            progress_period: scale(self.progress_period),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_freeze_lasts_while_threads_stop_but_not_for_ever() {
        let limit = |threads, progress_ms| {
            Timing::standard().stop_time(threads, Duration::from_ms(progress_ms)).as_ms()
        };
        assert_eq!(limit(4096, 0), 1000, "none has stopped");
        assert_eq!(limit(4096, 50), 1050, "the last one is stuck");
        assert_eq!(limit(4096, 10_000), 11_000, "they are slow");
        assert!(limit(4096, 3_600_000) < 20_000 && limit(2, 900) < 1010, "new ones keep coming");
    }
}
