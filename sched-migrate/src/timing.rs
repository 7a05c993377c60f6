//! How long each step may take.

use netproto::time::Duration;

const PAGES_PER_MIB: u64 = 256;
/// The steps for which a whole move has time: three preparations, a freeze and a commit.
const STEPS: u64 = 5;

/// The timeouts of a migration. One aborts an attempt before the commit, or makes the source query
/// the origin. It never decides the outcome of a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Source: how long the fetch after the last move may still take.
    pub fetch: Duration,
    /// Source: from PREPARE to PREPARED.
    pub prepare: Duration,
    /// Source: the same for the last preparation, which the process waits for.
    pub prepare_stopped: Duration,
    /// Source: until all threads have stopped. The driver enforces this one.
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
        }
    }
}
