//! What the cluster has reported about its state, and the notices that await a node's hook.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A notice is dropped when the hook has failed this often.
pub const ATTEMPTS_MAX: u32 = 5;
/// The timeout of the hook, in seconds.
pub const RUN_S: u64 = 30;
/// The time for killing the hook and for entering its result.
const RESULT_S: u64 = 15;
/// The pause after the first failure, which then doubles.
const PAUSE_S: u64 = 5;
/// The head start of each listener over the next.
const STAGGER_S: u64 = 2;
const QUEUE_MAX: usize = 256;

/// An event for the hook.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// The user whom it concerns.
    pub uid: u32,
    /// The hook's variables.
    pub variables: BTreeMap<String, String>,
}

/// The progress of a notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    /// Rises with each notice.
    pub id: u64,
    /// How many runs of the hook have begun.
    pub attempts: u32,
    /// The slot of the node that is running it.
    pub runner: Option<u32>,
}

/// An entry of the log about notices.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Says whether the node in this slot has a hook.
    Listen(u32, bool),
    /// Records new states together with their notices, so that no change is reported twice.
    Report {
        /// The [`Notices::revision`] that the proposer has read.
        revision: u64,
        /// The new states by subject. `None` forgets one.
        states: BTreeMap<String, Option<String>>,
        /// They are queued if any node listens.
        notices: Vec<Notice>,
    },
    /// Gives the next attempt to the node in this slot, if the first ticket is still this one.
    Begin(Ticket, u32),
    /// Ends an attempt, and says whether it has succeeded.
    End(Ticket, bool),
}

/// The reported states and the queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notices {
    /// Rises with each report.
    pub revision: u64,
    /// The last reported state of each subject. Only the daemon interprets either.
    pub states: BTreeMap<String, String>,
    /// The slots of the nodes that have a hook.
    pub listeners: BTreeSet<u32>,
    last_id: u64,
    queue: VecDeque<(Ticket, Notice)>,
}

impl Ticket {
    /// The ticket after `node` has begun an attempt.
    pub fn begun_by(self, node: u32) -> Self {
        Self { attempts: self.attempts.saturating_add(1), runner: Some(node), ..self }
    }
}

impl Notices {
    /// Whether no entry has left a trace.
    pub(crate) fn is_unused(&self) -> bool {
        self.revision == 0 && self.listeners.is_empty()
    }

    /// The oldest notice. The others wait for it.
    pub fn first(&self) -> Option<&(Ticket, Notice)> {
        self.queue.front()
    }

    /// Applies a change, and returns whether it has taken effect.
    pub fn apply(&mut self, change: &Change) -> bool {
        match *change {
            Change::Listen(node, true) => drop(self.listeners.insert(node)),
            Change::Listen(node, false) => drop(self.listeners.remove(&node)),
            Change::Report { revision, .. } if revision != self.revision => return false,
            Change::Report { ref states, ref notices, .. } => {
                self.revision += 1;
                for (subject, state) in states {
                    match state {
                        Some(state) => self.states.insert(subject.clone(), state.clone()),
                        None => self.states.remove(subject),
                    };
                }
                notices.iter().for_each(|it| self.push(it.clone()));
            }
            Change::Begin(seen, node) => match self.queue.front_mut() {
                Some((ticket, _)) if *ticket == seen => *ticket = seen.begun_by(node),
                _ => return false,
            },
            Change::End(run, has_succeeded) => match self.queue.front_mut() {
                // A late success counts, even if another node has begun meanwhile.
                Some((it, _)) if it.id == run.id && has_succeeded => drop(self.queue.pop_front()),
                Some((it, _)) if *it == run && run.attempts < ATTEMPTS_MAX => it.runner = None,
                Some((it, _)) if *it == run => drop(self.queue.pop_front()),
                _ => return false,
            },
        }
        if self.listeners.is_empty() {
            self.queue.clear();
        }
        true
    }

    /// A full queue loses the oldest notice of the user who has the most, so that nobody's services
    /// can push out the notices of others.
    fn push(&mut self, notice: Notice) {
        self.last_id += 1;
        self.queue.push_back((Ticket { id: self.last_id, attempts: 0, runner: None }, notice));
        if self.queue.len() > QUEUE_MAX {
            let mut counts = BTreeMap::<u32, usize>::new();
            self.queue.iter().for_each(|(_, it)| *counts.entry(it.uid).or_default() += 1);
            let uid = counts.into_iter().max_by_key(|(_, count)| *count).map(|(uid, _)| uid);
            if let Some(index) = self.queue.iter().position(|(_, it)| Some(it.uid) == uid) {
                self.queue.remove(index);
            }
        }
    }

    /// For how many seconds the listener `node` has to see a ticket unchanged before it begins an
    /// attempt. The listeners take turns, in case one of them cannot deliver anything.
    pub fn delay_s(&self, ticket: Ticket, node: u32, up: &[u32]) -> u64 {
        let listeners = || self.listeners.iter().filter(|slot| up.contains(slot));
        let count = listeners().count().max(1) as u64;
        let index = listeners().filter(|slot| **slot < node).count() as u64;
        let rank = (index + count - u64::from(ticket.attempts) % count) % count;
        let pause = match ticket.runner {
            Some(runner) if up.contains(&runner) => RUN_S + RESULT_S,
            _ if ticket.attempts == 0 => 0,
            _ => PAUSE_S << (ticket.attempts.min(ATTEMPTS_MAX) - 1),
        };
        pause + rank * STAGGER_S
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(revision: u64, uids: &[u32]) -> Change {
        let notices = uids.iter().map(|uid| Notice { uid: *uid, ..Notice::default() }).collect();
        Change::Report { revision, states: [("db".into(), Some("down".into()))].into(), notices }
    }

    fn queued(uids: &[u32]) -> Notices {
        let mut all = Notices::default();
        assert!((0..3).all(|node| all.apply(&Change::Listen(node, true))));
        assert!(all.apply(&report(0, uids)));
        all
    }

    fn first(all: &Notices) -> Ticket {
        all.first().expect("a notice").0
    }

    #[test]
    fn a_change_is_queued_once_and_run_by_one_node() {
        let mut all = queued(&[0]);
        assert!(!all.apply(&report(0, &[0])), "a second leader has seen it too");
        let seen = first(&all);
        assert_eq!([1, 0, 2].map(|it| all.apply(&Change::Begin(seen, it))), [true, false, false]);
        assert!(all.delay_s(first(&all), 0, &[0, 1, 2]) > RUN_S);
        assert!(all.apply(&Change::End(seen.begun_by(1), true)));
        assert_eq!((all.first(), all.states["db"].as_str()), (None, "down"));
    }

    #[test]
    fn a_notice_outlives_its_runner_and_a_snapshot() {
        let mut all = queued(&[0, 0]);
        assert!(all.apply(&Change::Begin(first(&all), 0)));
        all = serde_json::from_str(&serde_json::to_string(&all).expect("JSON")).expect("decoded");
        let lost = first(&all);
        assert!(all.delay_s(lost, 1, &[1, 2]) < RUN_S);
        assert!(all.apply(&Change::Begin(lost, 1)));
        assert!(!all.apply(&Change::End(lost, false)), "that must not free the new attempt");
        assert!(all.apply(&Change::End(lost, true)));
        assert!(!all.apply(&Change::End(lost.begun_by(1), true)));
        assert_eq!(first(&all).id, 2);
    }

    #[test]
    fn a_failing_hook_is_tried_on_each_node_and_then_blocks_no_other_notice() {
        let (mut all, up, mut turns) = (queued(&[0, 0]), [0, 1, 2], Vec::new());
        while let seen @ Ticket { id: 1, .. } = first(&all) {
            let turn = up.map(|node| (all.delay_s(seen, node, &up), node)).into_iter().min();
            let (delay, node) = turn.expect("a listener");
            assert!(all.apply(&Change::Begin(seen, node)));
            assert!(all.apply(&Change::End(seen.begun_by(node), false)));
            turns.push((delay, node));
        }
        assert_eq!(turns, [(0, 0), (5, 1), (10, 2), (20, 0), (40, 1)]);
    }

    #[test]
    fn a_flood_displaces_only_the_notices_of_its_user() {
        let mut all = queued(&[0, 1001]);
        assert!(all.apply(&report(1, &[1000; 2 * QUEUE_MAX])));
        let uids: Vec<u32> = all.queue.iter().map(|it| it.1.uid).collect();
        assert_eq!((uids.len(), &uids[..3]), (QUEUE_MAX, &[0, 1001, 1000][..]));
    }

    #[test]
    fn nothing_is_kept_for_a_later_hook() {
        let mut all = queued(&[0]);
        assert!((0..3).all(|node| all.apply(&Change::Listen(node, false))));
        assert!(all.apply(&report(1, &[0])) && all.apply(&Change::Listen(0, true)));
        assert_eq!(all.first(), None);
    }
}
