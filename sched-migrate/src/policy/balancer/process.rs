//! Turns the cumulative counters of a process into rates, and keeps its history.

use netproto::time::{Duration, Instant};

use super::fixed::{blend, scale, sum, ONE};
use super::{History, NodeId, ProcessSample, Stay};

/// The window of the moving averages.
const WINDOW: Duration = Duration::from_ms(500);
/// How long a wait for the home that was measured on another node is trusted.
pub(super) const FILE_WAIT_LIFETIME: Duration = Duration::from_ms(15 * 60 * 1000);
/// How many refusals for the CPU are put down to registers that were in use only briefly.
const MISFITS_FORGIVEN: u8 = 2;

/// Rates per second of wall time, in fixed point.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Rates {
    pub(super) run: u64,
    pub(super) delay: u64,
    pub(super) swap_wait: u64,
    pub(super) home_wait: u64,
    pub(super) io_calls: u64,
}

/// A process that is not tried again for a while, after a move was refused or failed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Setback {
    pub(super) stay: Stay,
    pub(super) until: Instant,
    pub(super) target: NodeId,
    pub(super) try_parent: bool,
    count: u32,
}

/// The highest of the values in the current period and in the one before.
#[derive(Debug, Clone, Copy)]
pub(super) struct Peak {
    since: Instant,
    current: u64,
    previous: u64,
}

impl Peak {
    /// Adds a value, and returns the peak.
    pub(super) fn note(&mut self, now: Instant, period: Duration, value: u64) -> u64 {
        if now.since(self.since) >= period {
            *self = Self { since: now, current: 0, previous: self.current };
        }
        self.current = self.current.max(value);
        self.current.max(self.previous)
    }
}

#[derive(Debug)]
pub(super) struct Process {
    pub(super) sample: ProcessSample,
    /// `None` until two samples have been compared.
    pub(super) rates: Option<Rates>,
    pub(super) setback: Option<Setback>,
    /// By how much its waits for its home have exceeded its CPU time lately.
    pub(super) file_excess: Duration,
    /// The calls of its unit per second of CPU time.
    pub(super) io_peak: Peak,
    /// The weight of its unit when it arrived.
    pub(super) arrival_weight: Option<u64>,
    /// When a sample first showed it on this node.
    pub(super) first_seen: Instant,
    /// The nodes that are barred because their CPUs have refused it, as one bit each.
    pub(super) unsuitable: u64,
    misfits: u8,
    age: Duration,
    history: History,
    history_since: Instant,
}

impl Process {
    pub(super) fn new(now: Instant, sample: ProcessSample) -> Self {
        Self {
            sample,
            rates: None,
            setback: None,
            file_excess: Duration::ZERO,
            io_peak: Peak { since: now, current: 0, previous: 0 },
            arrival_weight: None,
            first_seen: now,
            unsuitable: 0,
            misfits: 0,
            age: sample.run_time,
            history: History::default(),
            history_since: now,
        }
    }

    pub(super) fn update(&mut self, new: ProcessSample, elapsed: Duration) {
        let old = core::mem::replace(&mut self.sample, new);
        let run = new.run_time.minus(old.run_time);
        let possible = elapsed.times(new.threads.max(old.threads).max(1).into());
        // A restore sets the counters, and an interval with such a jump says nothing.
        if new.run_time < old.run_time || run > possible.times(2) {
            return;
        }
        // Delay is credited only when the task gets a CPU, so it may exceed one interval.
        let delay = new.run_delay.minus(old.run_delay).min(possible.times(8));
        let swap_wait = new.swap_wait.minus(old.swap_wait).min(possible);
        let asleep = possible.minus(run).minus(delay).minus(swap_wait);
        let home_wait = new.home_wait.minus(old.home_wait).min(asleep);
        self.age = self.age.plus(run).plus(swap_wait);
        self.file_excess = self.file_excess.plus(home_wait).minus(run);

        let calls = new.io_calls.saturating_sub(old.io_calls);
        let rate = |before: fn(&Rates) -> u64, amount: u64| {
            let value = scale(amount, ONE, elapsed.as_ns());
            self.rates.map_or(value, |rates| blend(before(&rates), value, elapsed, WINDOW))
        };
        self.rates = Some(Rates {
            run: rate(|it| it.run, run.as_ns()),
            delay: rate(|it| it.delay, delay.as_ns()),
            swap_wait: rate(|it| it.swap_wait, swap_wait.as_ns()),
            home_wait: rate(|it| it.home_wait, home_wait.as_ns()),
            io_calls: rate(|it| it.io_calls, calls.saturating_mul(1_000_000_000)),
        });
    }

    /// Its runnable threads. On a node with idle CPUs, delay comes from a quota or an affinity
    /// mask, which a move would not lift.
    pub(super) fn demand(&self, is_saturated: bool) -> u64 {
        let rates = self.rates.unwrap_or_default();
        let delay = if is_saturated { rates.delay } else { 0 };
        sum([rates.run, delay]).min(u64::from(self.sample.threads.max(1)) * ONE)
    }

    pub(super) fn adopt(&mut self, now: Instant, history: History) {
        self.age = Duration::from_ms(history.age_ms);
        self.history = history;
        self.history_since = now;
    }

    pub(super) fn history(&self, now: Instant) -> History {
        let is_recent = now.since(self.history_since) < FILE_WAIT_LIFETIME;
        let file_wait = if is_recent { self.history.file_wait } else { 0 };
        History { age_ms: self.age.as_ms(), file_wait, ..self.history }
    }

    /// Records that a node's CPU has refused it. Each such attempt freezes it, and registers that
    /// are never cleared, such as those of AVX-512, would fail them all. Its home stays open.
    pub(super) fn note_misfit(&mut self, target: NodeId) {
        self.misfits = self.misfits.saturating_add(1);
        if self.misfits > MISFITS_FORGIVEN && target != self.sample.home {
            self.unsuitable |= 1_u64.checked_shl(target).unwrap_or(0);
        }
    }

    /// Records a refusal or failure. The pause doubles with each one, up to 32 times the first.
    pub(super) fn set_back(&mut self, now: Instant, stay: Stay, target: NodeId, try_parent: bool) {
        let (short, long) = (Duration::from_ms(2000), Duration::from_ms(10_000));
        let first = match stay {
            Stay::Failed => short,
            _ if try_parent => long,
            // What blocks a program during its start is usually gone soon.
            _ => self.age.clamp(short.over(2), long),
        };
        let count = self.setback.map_or(0, |it| (it.count + 1).min(5));
        let until = now.after(first.times(1 << count));
        self.setback = Some(Setback { stay, until, target, try_parent, count });
    }
}
