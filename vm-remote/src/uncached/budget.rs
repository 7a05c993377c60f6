//! Limits the share of its time that a process spends on forwarded accesses.

/// By how much the waits may exceed their share, at timescale 1. That is a few times the cost of a
/// move, so that a short burst causes none.
const DEBT_MAX_NS: u64 = 500_000_000;
/// The most that one access counts, so that a stall of the network takes no process home.
const WAIT_MAX_NS: u64 = DEBT_MAX_NS / 10;
/// How much other work pays for one unit of waiting.
const WORK_PER_WAIT: u64 = 4;

/// A leaky bucket for the time that the accesses to one file take. The balancer recalls processes
/// by their cost too, but not those that a user has moved.
#[derive(Clone, Copy, Debug, Default)]
pub struct Budget {
    /// When the waits so far will have been paid for.
    pub settled_at_ns: u64,
}

impl Budget {
    /// Accounts for one access.
    #[must_use]
    pub fn charged(self, began_ns: u64, now_ns: u64, timescale: u32) -> Self {
        let wait_ns = now_ns.saturating_sub(began_ns).min(WAIT_MAX_NS * u64::from(timescale));
        let due_ns = self.settled_at_ns.max(began_ns).saturating_add(wait_ns * (WORK_PER_WAIT + 1));
        // A process that cannot return must not pay forever for one busy phase.
        Self { settled_at_ns: due_ns.min(now_ns.saturating_add(2 * credit_ns(timescale))) }
    }

    /// Whether the process should return home.
    #[must_use]
    pub fn is_spent(self, now_ns: u64, timescale: u32) -> bool {
        self.settled_at_ns.saturating_sub(now_ns) > credit_ns(timescale)
    }
}

fn credit_ns(timescale: u32) -> u64 {
    DEBT_MAX_NS * WORK_PER_WAIT * u64::from(timescale)
}
