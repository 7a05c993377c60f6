//! How long a node that is going down waits for memory after its deadline. A process whose pages
//! are cut off dies, so only a transfer that has stalled is given up.

use std::time::{Duration, Instant};

/// The most that a wait can outlast its deadline, because a peer could keep asking for one page.
const OVERTIME_MAX: Duration = Duration::from_secs(600);
/// How often the wait is reported, which tells the client and systemd that it is deliberate.
const REMINDER_PERIOD: Duration = Duration::from_secs(10);

/// The text of that report.
pub(crate) const REMINDER: &str = "the time is over, but memory is still being transferred";

/// What to do about a transfer that is not complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Wait,
    /// Report [`REMINDER`], and wait.
    Remind,
    GiveUp,
}

/// The time limit of one wait. `P` is anything that changes while the transfer advances.
pub(crate) struct Overtime<P> {
    deadline: Instant,
    stall: Duration,
    /// The latest state, and when it was first seen.
    seen: Option<(P, Instant)>,
    next_reminder: Instant,
}

impl<P: PartialEq> Overtime<P> {
    /// The wait lasts until `deadline`, and then until nothing has changed for `stall`.
    pub(crate) fn new(deadline: Instant, stall: Duration) -> Self {
        Self { deadline, stall, seen: None, next_reminder: deadline }
    }

    pub(crate) fn check(&mut self, now: Instant, state: P) -> Verdict {
        let unchanged = self.seen.take().filter(|(before, _)| *before == state);
        let since = unchanged.map_or(now, |(_, since)| since);
        self.seen = Some((state, since));
        if now <= self.deadline {
            Verdict::Wait
        } else if now > since + self.stall || now > self.deadline + OVERTIME_MAX {
            Verdict::GiveUp
        } else if now >= self.next_reminder {
            self.next_reminder = now + REMINDER_PERIOD;
            Verdict::Remind
        } else {
            Verdict::Wait
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a transfer every second from `first`, with a deadline of 60 s. Returns when it is
    /// given up, and when it was reported.
    fn follow(first: u64, pages_at: impl Fn(u64) -> u64) -> (u64, Vec<u64>) {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let (mut overtime, mut reminders) = (Overtime::new(at(60), Duration::from_secs(5)), vec![]);
        let mut second = first;
        loop {
            match overtime.check(at(second), pages_at(second)) {
                Verdict::Wait => {}
                Verdict::Remind => reminders.push(second),
                Verdict::GiveUp => return (second, reminders),
            }
            second += 1;
        }
    }

    #[test]
    fn a_stalled_transfer_gets_its_time_and_no_more() {
        assert_eq!(follow(0, |second| second.min(10)), (61, vec![]));
    }

    #[test]
    fn a_transfer_is_awaited_and_reported_while_it_advances() {
        assert_eq!(follow(0, |second| second.min(80)), (86, vec![61, 71, 81]));
        assert_eq!(follow(0, |second| second.min(80) / 5).0, 86, "pauses are no stall");
    }

    #[test]
    fn a_wait_that_begins_after_the_deadline_gives_the_transfer_a_chance() {
        assert_eq!(follow(70, |_| 0), (76, vec![70]));
    }

    #[test]
    fn endless_progress_does_not_keep_the_node_up() {
        assert_eq!(follow(0, |second| second).0, 61 + OVERTIME_MAX.as_secs());
    }
}
