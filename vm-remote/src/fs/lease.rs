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
pub struct Borrower {
    seen: u64,
}

impl Borrower {
    /// Whether a recall up to `sent` was lost. If so, all leases must be dropped.
    #[must_use]
    pub fn has_missed(&self, sent: u64) -> bool {
        self.seen < sent
    }

    /// Records that the leases of all recalls up to `number` have been dropped.
    pub fn obeyed(&mut self, number: u64) {
        self.seen = self.seen.max(number);
    }
}

const RECENT: usize = 64;

/// The latest recalls of a mount. A recall can overtake the reply that grants the lease.
#[derive(Debug)]
pub struct Recent {
    handles: [u64; RECENT],
    count: usize,
}

impl Default for Recent {
    fn default() -> Self {
        Self { handles: [0; RECENT], count: 0 }
    }
}

impl Recent {
    /// Records a recall. Handle 0 stands for all files.
    pub fn note(&mut self, handle: u64) {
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
    pub fn spares(&self, mark: usize, handle: u64) -> bool {
        let mut since = (mark..self.count).filter_map(|at| self.handles.get(at % RECENT));
        self.count - mark <= RECENT && since.all(|other| ![0, handle].contains(other))
    }
}

/// Limits the rate of leases on a file. Caching a file that changes often only delays its writers.
#[derive(Debug, Default, Clone, Copy)]
pub struct Heat {
    since_ns: u64,
    grants: u32,
}

impl Heat {
    const GRANTS_MAX: u32 = 8;

    /// Whether another lease may be granted in the current term.
    pub fn allows(&mut self, now: Instant, term: Duration) -> bool {
        if now.since(Instant::from_ns(self.since_ns)) >= term {
            *self = Self { since_ns: now.as_ns(), grants: 0 };
        }
        self.grants < Self::GRANTS_MAX
    }

    /// Counts a granted lease.
    pub fn granted(&mut self) {
        self.grants += 1;
    }
}
