//! The rules for leases.
//!
//! A node may cache a file while it holds a lease on it. The home ends a lease with a recall (see
//! [`super::recall`]). Independently of that, a node uses its leases only for one *term* after it
//! sent a request that was answered. The term is shorter than the silence that ends a session, so
//! a node that is cut off has stopped using its cache before the home declares it dead.

use netproto::{Duration, Instant};

/// The lease term: one second times `timescale`.
#[must_use]
pub fn term(timescale: u32) -> Duration {
    Duration::from_ms(1000).times(timescale.into())
}

/// Detects gaps in the numbers of one home's recalls.
#[derive(Debug, Default, Clone, Copy)]
pub struct RecallSequence {
    seen: u64,
}

impl RecallSequence {
    /// Whether a recall up to `sent` was lost. If so, all leases must be dropped.
    #[must_use]
    pub fn has_missed(&self, sent: u64) -> bool {
        self.seen < sent
    }

    /// Records that the leases of all recalls up to `number` have been dropped.
    pub fn advance(&mut self, number: u64) {
        self.seen = self.seen.max(number);
    }
}

const RECENT: usize = 64;

/// The latest recalls of a mount. A recall can overtake the reply that grants the lease.
#[derive(Debug)]
pub struct RecentRecalls {
    handles: [u64; RECENT],
    count: usize,
}

impl Default for RecentRecalls {
    fn default() -> Self {
        Self { handles: [0; RECENT], count: 0 }
    }
}

impl RecentRecalls {
    /// Records a recall. Handle 0 stands for all files.
    pub fn record(&mut self, handle: u64) {
        if let Some(place) = self.handles.get_mut(self.count % RECENT) {
            *place = handle;
        }
        self.count += 1;
    }

    /// The current position, to be saved before a request and passed to [`Self::is_unrecalled`].
    #[must_use]
    pub fn mark(&self) -> usize {
        self.count
    }

    /// Whether it is certain that `handle` has not been recalled since `mark`.
    #[must_use]
    pub fn is_unrecalled(&self, mark: usize, handle: u64) -> bool {
        let mut since = (mark..self.count).filter_map(|at| self.handles.get(at % RECENT));
        self.count - mark <= RECENT && since.all(|other| ![0, handle].contains(other))
    }
}

/// Limits the rate of leases on a file. Caching a file that changes often only delays its writers.
#[derive(Debug, Default, Clone, Copy)]
pub struct LeaseRateLimit {
    since_ns: u64,
    leases: u32,
}

impl LeaseRateLimit {
    const LEASES_MAX: u32 = 8;

    /// Whether another lease may be granted in the current term.
    pub fn allows(&mut self, now: Instant, term: Duration) -> bool {
        if now.since(Instant::from_ns(self.since_ns)) >= term {
            *self = Self { since_ns: now.as_ns(), leases: 0 };
        }
        self.leases < Self::LEASES_MAX
    }

    /// Counts a granted lease.
    pub fn count_lease(&mut self) {
        self.leases += 1;
    }
}
