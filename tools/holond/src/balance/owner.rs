//! Applies this node's `guests` setting: watches whether its owner is idle, and sends the guests
//! away when the node ceases to take them.
//!
//! The balancer recalls the guests that it may move. A drain of the guests then takes the rest:
//! those that are pinned or not balanced, and those whose home does not take them.

use super::Balance;
use crate::cluster::nodes::guests::{self, Refusal};
use crate::cluster::Cluster;
use crate::config::Guests;
use crate::drain::evacuate;
use crate::host::logind;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often logind is asked while the node takes guests, and while it does not.
const OPEN_PAUSE: Duration = Duration::from_secs(1);
const CLOSED_PAUSE: Duration = Duration::from_secs(5);
/// How long logind may take to reply, at timescale 1.
const REPLY_TIME: Duration = Duration::from_secs(3);
/// The balancer's head start over the drain, at timescale 1.
const HEAD_START: Duration = Duration::from_millis(500);
/// The pause between drains doubles up to this, since what remains may be unable to move.
const DRAIN_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The watcher of this node's owner.
pub(crate) struct Owner {
    cluster: Arc<Cluster>,
    guests: Guests,
    activity: Activity,
}

/// When the owner was last seen to be active, or could not be seen. The time that logind reports
/// does not suffice, because it ignores inhibitors and sessions that have ended.
#[derive(Default)]
struct Activity(Option<Instant>);

impl Activity {
    /// Takes a reply of logind, and decides whether the owner has been idle for `needed`.
    fn judge(
        &mut self,
        reply: anyhow::Result<Option<Duration>>,
        now: Instant,
        needed: Duration,
    ) -> Option<Refusal> {
        let refusal = match reply {
            Ok(Some(idle)) => {
                let idle = self.0.map_or(idle, |seen| idle.min(now - seen));
                return (idle < needed).then_some(Refusal::OwnerActive);
            }
            Ok(None) => Refusal::OwnerActive,
            Err(error) => Refusal::OwnerUnknown(format!("{error:#}")),
        };
        self.0 = Some(now);
        Some(refusal)
    }
}

impl Owner {
    /// Decides whether the node takes guests at first. Neither the module nor a peer is told.
    pub(crate) fn new(cluster: &Arc<Cluster>) -> Self {
        let guests = cluster.node.config.own_node().hosting.guests;
        let mut owner = Self { cluster: cluster.clone(), guests, activity: Activity::default() };
        let refusal = owner.check();
        cluster.state().refusal = refusal;
        owner
    }

    /// Starts to watch, unless the node always takes guests.
    pub(crate) fn watch(self, balance: &Arc<Balance>) -> std::io::Result<()> {
        if self.guests == Guests::Always {
            return Ok(());
        }
        let balance = balance.clone();
        std::thread::Builder::new().name("owner".into()).spawn(move || self.run(&balance)).map(drop)
    }

    fn check(&mut self) -> Option<Refusal> {
        match self.guests {
            Guests::Always => None,
            Guests::Never => Some(Refusal::Never),
            Guests::Idle(needed) => {
                let reply = logind::idle_time(self.cluster.node.time(REPLY_TIME));
                self.activity.judge(reply, Instant::now(), needed)
            }
        }
    }

    fn run(mut self, balance: &Arc<Balance>) {
        loop {
            while self.cluster.state().refusal.is_none() {
                std::thread::sleep(OPEN_PAUSE);
                self.update(balance);
            }
            self.stay_closed(balance);
        }
    }

    /// Asks logind and applies the result. Returns whether the node takes guests.
    fn update(&mut self, balance: &Arc<Balance>) -> bool {
        let refusal = self.check();
        let is_open = refusal.is_none();
        if guests::set(&self.cluster, refusal) {
            balance.resample();
        }
        is_open
    }

    /// Sends guests away until the node takes them again.
    fn stay_closed(&mut self, balance: &Arc<Balance>) {
        let head_start = self.cluster.node.time(HEAD_START);
        let (mut pause, mut due) = (head_start, Instant::now() + head_start);
        loop {
            std::thread::sleep(due.saturating_duration_since(Instant::now()).min(CLOSED_PAUSE));
            if self.update(balance) {
                return;
            }
            if Instant::now() < due {
                continue;
            }
            if balance.is_recalling() {
                due = Instant::now() + head_start;
                continue;
            }
            if let Err(error) = evacuate::evict_guests(&self.cluster) {
                log::warn!("cannot send the guests away: {error}");
            }
            pause = (pause * 2).min(DRAIN_PAUSE_MAX);
            due = Instant::now() + pause;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEEDED: Duration = Duration::from_secs(300);

    #[test]
    fn guests_come_only_after_a_whole_idle_period() {
        let (mut activity, start) = (Activity::default(), Instant::now());
        let mut at = |second, idle: Option<u64>| {
            let now = start + Duration::from_secs(second);
            activity.judge(Ok(idle.map(Duration::from_secs)), now, NEEDED)
        };
        assert_eq!(at(0, Some(299)), Some(Refusal::OwnerActive));
        assert_eq!(at(1, Some(300)), None, "a daemon that has just started trusts logind");
        assert_eq!(at(2, None), Some(Refusal::OwnerActive));
        assert_eq!(at(301, Some(9999)), Some(Refusal::OwnerActive), "an inhibitor has ended");
        assert_eq!(at(302, Some(9999)), None);
    }

    #[test]
    fn an_owner_who_cannot_be_seen_counts_as_active() {
        let (mut activity, now) = (Activity::default(), Instant::now());
        let refusal = activity.judge(Err(anyhow::anyhow!("no bus")), now, NEEDED);
        assert_eq!(refusal, Some(Refusal::OwnerUnknown("no bus".into())));
        assert_eq!(activity.judge(Ok(Some(NEEDED)), now, NEEDED), Some(Refusal::OwnerActive));
    }
}
