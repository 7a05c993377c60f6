//! Divides the time between two samples of a thread into running, waiting for a CPU, and sleeping.
//!
//! The scheduler's counters give the first two, and the rest is sleep. Only the cause of the sleep
//! and the order within the interval are estimated.

use holon_api::trace::Activity;

/// How far the run time of a thread on another CPU can lag behind: one timer tick.
const TICK_US: u64 = 10_000;

/// One sample of a thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sample {
    pub(super) at_us: u64,
    /// Its total time on a CPU.
    pub(super) run_us: u64,
    /// Its total time in a run queue. The kernel adds to this only when the thread gets the CPU.
    pub(super) delay_us: u64,
    /// How often it has gone to sleep.
    pub(super) sleeps: u64,
    /// What it waits for; `None` if it is runnable.
    pub(super) wait: Option<Activity>,
}

impl Sample {
    /// The state at the creation of a thread that did not exist at `since_us`. If its counters are
    /// too large for that, it has brought them from another node, and its history starts now.
    pub(super) fn at_birth(self, since_us: u64) -> Self {
        match self.at_us.checked_sub(self.run_us + self.delay_us) {
            Some(at_us) if at_us >= since_us => Self { at_us, ..Self::default() },
            _ => self,
        }
    }
}

/// The history of a thread, as far as the next interval depends on it.
pub(super) struct Account {
    pub(super) last: Sample,
    /// The time in a run queue that the kernel has counted, minus the time that was shown.
    unshown_delay_us: i64,
    /// The cause that is assumed for sleep which began and ended between two samples.
    short_wait: Activity,
}

impl Account {
    pub(super) fn new(first: Sample) -> Self {
        Self { last: first, unshown_delay_us: 0, short_wait: Activity::Unsampled }
    }

    /// Earlier waits say nothing about those of a new program.
    pub(super) fn forget_waits(&mut self) {
        self.short_wait = Activity::Unsampled;
    }

    /// The activities since the last sample, with durations that add up to the interval.
    pub(super) fn advance(&mut self, now: Sample) -> [(Activity, u64); 3] {
        let last = std::mem::replace(&mut self.last, now);
        let interval = now.at_us.saturating_sub(last.at_us);
        let run = match now.run_us.saturating_sub(last.run_us) {
            // A move has restored the CPU time that the thread used on other nodes.
            run if run > interval + TICK_US => 0,
            run => run.min(interval),
        };
        let rest = interval - run;
        let counted = now.delay_us.saturating_sub(last.delay_us).cast_signed();
        let unshown = self.unshown_delay_us.saturating_add(counted);
        let has_slept = last.wait.is_some() || now.wait.is_some() || now.sleeps != last.sleeps;
        let delay = if has_slept { unshown.max(0).cast_unsigned().min(rest) } else { rest };
        // The counter of a sleeping thread is up to date, so nothing has been shown in advance.
        let least = if now.wait.is_some() { 0 } else { i64::MIN };
        let left = unshown.saturating_sub(delay.cast_signed());
        self.unshown_delay_us = left.clamp(least, interval.cast_signed());

        let wait = (now.wait.or(last.wait).unwrap_or(self.short_wait), rest - delay);
        if let Some(wait) = now.wait.filter(|wait| is_often_short(*wait)) {
            self.short_wait = wait;
        }
        let (run, delay) = ((Activity::Running, run), (Activity::Cpu, delay));
        match last.wait.is_some() && now.wait.is_none() {
            true => [wait, delay, run],
            false => [delay, run, wait],
        }
    }
}

fn is_often_short(wait: Activity) -> bool {
    !matches!(wait, Activity::Move | Activity::Elsewhere | Activity::Stopped)
}

#[cfg(test)]
mod tests {
    use super::*;
    use Activity::{Cpu, FileRead, Move, Running, Unsampled};

    fn sample([at_us, run_us, delay_us, sleeps]: [u64; 4], wait: Option<Activity>) -> Sample {
        Sample { at_us, run_us, delay_us, sleeps, wait }
    }

    #[test]
    fn a_thread_that_never_slept_waits_only_for_a_cpu() {
        let mut account = Account::new(Sample::default());
        let parts = account.advance(sample([100, 40, 10, 0], None));
        assert_eq!(parts, [(Cpu, 60), (Running, 40), (Unsampled, 0)]);
        // The kernel now counts the 50 that were shown in advance, and 10 more.
        let parts = account.advance(sample([200, 60, 70, 1], Some(FileRead)));
        assert_eq!(parts, [(Cpu, 10), (Running, 20), (FileRead, 70)]);
    }

    #[test]
    fn sleep_between_samples_gets_the_last_cause_that_was_seen() {
        let mut account = Account::new(Sample::default());
        assert_eq!(account.advance(sample([100, 70, 0, 5], None))[2], (Unsampled, 30));
        account.advance(sample([200, 100, 0, 9], Some(FileRead)));
        assert_eq!(account.advance(sample([300, 180, 0, 9], None))[0], (FileRead, 20));
        assert_eq!(account.advance(sample([400, 240, 0, 12], None))[2], (FileRead, 40));
        account.forget_waits();
        assert_eq!(account.advance(sample([500, 300, 0, 15], None))[2], (Unsampled, 40));
    }

    #[test]
    fn cpu_time_from_another_node_is_not_shown_again() {
        let arrived = sample([100, 5_000_000, 0, 3], None);
        assert_eq!(arrived.at_birth(0), arrived);
        let mut account = Account::new(sample([0, 0, 0, 3], Some(Move)));
        assert_eq!(account.advance(arrived), [(Move, 100), (Cpu, 0), (Running, 0)]);
        assert_eq!(sample([100, 20, 10, 0], None).at_birth(50).at_us, 70);
    }
}
