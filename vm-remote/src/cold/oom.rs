//! Decides whether the OOM killer waits for pages to be evicted.
//!
//! The page allocator checks its free lists, calls the OOM notifiers, and kills a process unless
//! one of them reports progress. It does not check the lists again in between. If a notifier has
//! slept, an earlier victim may have exited and freed all its memory, and the kill would hit a
//! bystander. So a call that has waited always reports progress, which makes the allocator start
//! over. If the wait was useless, the following calls return at once and let the kernel decide.
//!
//! A machine that lives on a trickle of evicted pages stands still for all its users, so after a
//! grace period a wait also counts as useless if eviction is too slow.

use netproto::{Duration, Instant};

/// A wait that ends this long after the previous one belongs to a new shortage.
const SHORTAGE_GAP: Duration = Duration::from_ms(2_000);
/// For this long, a single evicted page makes a wait useful.
const GRACE: Duration = Duration::from_ms(5_000);
/// The pages per second that must be evicted after the grace period.
const RATE_MIN: u64 = 256;
/// How long no call waits after a useless wait. It must cover the allocator's next round of
/// reclaim, or every call would wait and nothing would ever be killed.
const BACKOFF: Duration = Duration::from_ms(10_000);

/// The state of eviction at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Progress {
    /// The moment.
    pub at: Instant,
    /// The NUMA nodes that are short of memory, one bit each.
    pub nodes: u64,
    /// The total number of pages evicted from these nodes until then.
    pub evicted: u64,
}

/// The history of the current memory shortage. All times are multiplied by a `scale`.
#[derive(Debug, Clone, Copy)]
pub struct OomPolicy {
    began: Instant,
    last: Instant,
    evicted: u64,
    /// The end of the last wait, if it was useless.
    failed_wait: Option<Progress>,
    /// The NUMA nodes of the latest useless waits in a row.
    exhausted: u64,
    /// Since when the memory of an exited process has been awaited.
    exit_seen: Option<Instant>,
}

impl Default for OomPolicy {
    fn default() -> Self {
        Self::new()
    }
}

impl OomPolicy {
    /// No shortage has occurred yet.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            began: Instant::ZERO,
            last: Instant::ZERO,
            evicted: 0,
            failed_wait: None,
            exhausted: 0,
            exit_seen: None,
        }
    }

    /// Whether the notifier should report progress because the memory of an exited process is about
    /// to be freed, which the kernel cannot see if the evictor was its last user. Freeing it may
    /// itself need memory, so this holds only for the grace period.
    pub fn awaits_exit(&mut self, now: Instant, is_pending: bool, scale: u64) -> bool {
        let seen =
            self.exit_seen.filter(|at| now.since(*at) <= BACKOFF.times(scale)).unwrap_or(now);
        self.exit_seen = is_pending.then_some(seen);
        is_pending && now.since(seen) < GRACE.times(scale)
    }

    /// Whether the notifier should wait. If not, it must report no progress, without sleeping.
    #[must_use]
    pub fn should_wait(&self, now: Progress, scale: u64) -> bool {
        self.failed_wait.is_none_or(|then| {
            let has_recovered =
                now.nodes == then.nodes && now.evicted.saturating_sub(then.evicted) >= RATE_MIN;
            let is_untried = now.nodes & !self.exhausted != 0;
            has_recovered || is_untried || now.at.since(then.at) > BACKOFF.times(scale)
        })
    }

    /// Records a wait, and returns the number of pages to report as freed, which is never zero.
    pub fn record_wait(&mut self, before: Progress, now: Progress, scale: u64) -> u64 {
        if now.at.since(self.last) > SHORTAGE_GAP.times(scale) {
            (self.began, self.evicted) = (now.at, 0);
        }
        let evicted = now.evicted.saturating_sub(before.evicted);
        self.last = now.at;
        self.evicted = self.evicted.saturating_add(evicted);
        let late = now.at.since(self.began).as_ns().saturating_sub(GRACE.times(scale).as_ns());
        let seconds = late / 1_000_000_000 / scale.max(1);
        let was_useful = evicted > 0 && self.evicted >= seconds.saturating_mul(RATE_MIN);
        if self.failed_wait.is_none_or(|then| before.at.since(then.at) > BACKOFF.times(scale)) {
            self.exhausted = 0;
        }
        self.exhausted |= now.nodes;
        self.failed_wait = (!was_useful).then_some(now);
        evicted.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A model of the allocator's slow path.
    struct Machine {
        policy: OomPolicy,
        scale: u64,
        ms: u64,
        nodes: u64,
        evicted: u64,
    }

    impl Machine {
        fn new(scale: u64) -> Self {
            Self { policy: OomPolicy::new(), scale, ms: 0, nodes: 1, evicted: 0 }
        }

        fn now(&self) -> Progress {
            let at = Instant::ZERO.after(Duration::from_ms(1_000_000 + self.ms));
            Progress { at, nodes: self.nodes, evicted: self.evicted }
        }

        /// One call of the notifier, whose wait would take `ms` and evict `pages`.
        fn kills(&mut self, ms: u64, pages: u64) -> bool {
            let before = self.now();
            if !self.policy.should_wait(before, self.scale) {
                return true;
            }
            self.ms += ms;
            self.evicted += pages;
            self.policy.record_wait(before, self.now(), self.scale) == 0
        }

        /// Retries an allocation until memory becomes free. Returns the time of a kill.
        fn allocate(&mut self, free_at_ms: u64, ms: u64, pages: u64) -> Option<u64> {
            while self.ms < free_at_ms {
                if self.kills(ms, pages) {
                    return Some(self.ms);
                }
            }
            None
        }
    }

    fn killed_after(scale: u64, ms: u64, pages: u64) -> Option<u64> {
        Machine::new(scale).allocate(600_000, ms, pages)
    }

    #[test]
    fn nothing_is_killed_once_memory_has_become_free() {
        for pages in [0, 1, 100] {
            for free_at_ms in (1..20_000).step_by(250) {
                let killed = Machine::new(1).allocate(free_at_ms, 1_000, pages);
                assert!(killed.is_none_or(|at| at < free_at_ms), "{killed:?}, {free_at_ms}");
            }
        }
    }

    #[test]
    fn no_call_sleeps_while_the_victim_exits() {
        let mut machine = Machine::new(1);
        assert_eq!(machine.allocate(u64::MAX, 1_000, 0), Some(1_000));
        assert!((0..100).all(|_| machine.kills(1_000, 0)));
        assert_eq!(machine.ms, 1_000);
    }

    #[test]
    fn slow_reclaim_between_calls_does_not_prevent_the_kill() {
        let mut machine = Machine::new(1);
        assert!(!machine.kills(1_000, 0));
        machine.ms += 8_000;
        machine.evicted += 10;
        assert!(machine.kills(1_000, 0));
    }

    #[test]
    fn each_numa_node_gets_one_wait() {
        let mut machine = Machine::new(1);
        let kills = [(1, 9_000), (2, 0), (1, 9_000), (2, 0)].map(|state| {
            (machine.nodes, machine.evicted) = state;
            machine.kills(1_000, 0)
        });
        assert_eq!(kills, [false, false, true, true]);
    }

    #[test]
    fn the_memory_of_an_exited_process_is_awaited_for_a_limited_time() {
        let mut policy = OomPolicy::new();
        let mut awaits = |ms, is_pending| {
            policy.awaits_exit(Instant::ZERO.after(Duration::from_ms(ms)), is_pending, 1)
        };
        assert!(awaits(0, true) && awaits(4_999, true) && !awaits(5_000, true));
        assert!(!awaits(5_001, false) && awaits(5_002, true), "the next victim");
        assert!(awaits(60_000, true), "the next shortage");
    }

    #[test]
    fn a_trickle_delays_a_kill_for_seconds_only() {
        assert_eq!(killed_after(1, 1_000, 1), Some(7_000));
        assert_eq!(killed_after(4, 1_000, 1), Some(25_000), "on a slow machine");
    }

    #[test]
    fn a_program_may_grow_into_remote_memory() {
        assert_eq!(killed_after(1, 100, 64), None);
        assert_eq!(killed_after(4, 1_000, 100), None);
    }

    #[test]
    fn each_shortage_has_its_own_grace_period() {
        assert_eq!(killed_after(1, 2_001, 1), None, "they are far apart");
        for (ms, pages) in [(10_001, 0), (3_000, RATE_MIN)] {
            let mut machine = Machine::new(1);
            assert!(machine.allocate(600_000, 1_000, 1).is_some());
            machine.ms += ms;
            machine.evicted += pages;
            let began = machine.ms;
            assert_eq!(machine.allocate(600_000, 1_000, 1), Some(began + 7_000));
        }
    }
}
