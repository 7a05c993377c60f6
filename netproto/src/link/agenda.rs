//! An index of what the links have to do, so that the cost of a datagram does not grow with the
//! number of peers.
//!
//! The transport files a link's [`Needs`] after each visit to it. Nothing else changes them, except
//! that a delayed acknowledgement or a paced packet becomes due, which `Needs::sends_at` announces.

use alloc::vec::Vec;

use super::payload::SharedBuffer;
use super::state::Link;
use crate::config::Config;
use crate::event::Class;
use crate::id::Slot;
use crate::limits::{CLASS_COUNT, SLOT_COUNT};
use crate::time::Instant;

const NEVER: Instant = Instant::from_ns(u64::MAX);

/// What one link has to do. The default is nothing.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Needs {
    /// The urgency of the datagram that it can send now.
    sends: Option<Class>,
    /// When time alone may give it a datagram to send, or a more urgent one.
    sends_at: Option<Instant>,
    /// The highest class of which it has a message for the caller.
    delivers: Option<Class>,
    deadline: Option<Instant>,
    keeps_lost_packets: bool,
    loses_bursts: bool,
}

impl<C: SharedBuffer> Link<C> {
    /// What the link has to do, as of `now`.
    pub(crate) fn needs(&self, now: Instant, config: &Config) -> Needs {
        let sends = self.urgency(now);
        Needs {
            sends,
            sends_at: if sends == Some(Class::Fault) { None } else { self.next_urgency_at(now) },
            delivers: Class::ALL.into_iter().find(|class| self.is_ready(*class)),
            deadline: self.deadline(config),
            keeps_lost_packets: self.flight.keeps_lost_packets(),
            loses_bursts: self.loses_bursts(),
        }
    }
}

/// The needs of all links. Each `u64` has a bit for each slot.
#[derive(Debug)]
pub(crate) struct Agenda {
    senders: Turns,
    deliverers: Turns,
    sends_at: Times,
    deadlines: Times,
    keeping_lost_packets: u64,
    losing_bursts: u64,
}

impl Agenda {
    /// Returns `None` if allocation fails.
    pub(crate) fn new() -> Option<Self> {
        Some(Self {
            senders: Turns::default(),
            deliverers: Turns::default(),
            sends_at: Times::new()?,
            deadlines: Times::new()?,
            keeping_lost_packets: 0,
            losing_bursts: 0,
        })
    }

    /// Replaces the needs of a link.
    pub(crate) fn file(&mut self, slot: Slot, needs: &Needs) {
        self.senders.set(slot, needs.sends);
        self.deliverers.set(slot, needs.delivers);
        self.sends_at.set(slot, needs.sends_at.unwrap_or(NEVER));
        self.deadlines.set(slot, needs.deadline.unwrap_or(NEVER));
        assign(&mut self.keeping_lost_packets, slot, needs.keeps_lost_packets);
        assign(&mut self.losing_bursts, slot, needs.loses_bursts);
    }

    /// The links whose needs have to be filed again before a sender is chosen at `now`.
    pub(crate) fn outdated(&self, now: Instant) -> u64 {
        self.sends_at.due(now)
    }

    /// The highest urgency of any link's datagram, and the first link from slot `turn` on with it.
    pub(crate) fn next_sender(&self, turn: u8) -> Option<(Class, Slot)> {
        self.senders.next(turn)
    }

    /// Like [`Self::next_sender`], for the messages that the caller can take.
    pub(crate) fn next_message(&self, turn: u8) -> Option<(Class, Slot)> {
        self.deliverers.next(turn)
    }

    /// The links whose timers have work. Lost packets are forgotten without a deadline of their
    /// own, because that is not worth a wakeup.
    pub(crate) fn timers_due(&self, now: Instant) -> u64 {
        self.deadlines.due(now) | self.keeping_lost_packets
    }

    /// The earliest deadline of any link.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        Some(self.deadlines.at(ROOT)).filter(|at| *at != NEVER)
    }

    pub(crate) const fn losing_bursts(&self) -> u64 {
        self.losing_bursts
    }
}

fn assign(slots: &mut u64, slot: Slot, is_member: bool) {
    *slots = if is_member { *slots | slot.bit() } else { *slots & !slot.bit() };
}

/// For each class, the slots that wait for a turn in it.
#[derive(Debug, Default)]
struct Turns([u64; CLASS_COUNT]);

impl Turns {
    fn set(&mut self, slot: Slot, waits_in: Option<Class>) {
        for class in Class::ALL {
            assign(class.of_mut(&mut self.0), slot, waits_in == Some(class));
        }
    }

    fn next(&self, turn: u8) -> Option<(Class, Slot)> {
        let class = Class::ALL.into_iter().find(|class| *class.of(&self.0) != 0)?;
        let slots = *class.of(&self.0);
        let ahead = slots & u64::MAX.checked_shl(turn.into()).unwrap_or(0);
        Some((class, Slot::each(if ahead == 0 { slots } else { ahead }).next()?))
    }
}

const ROOT: usize = 1;

/// A time for each slot, in a tournament tree: node `n` has the earlier time of nodes `2n` and
/// `2n + 1`, and the leaves start at node [`SLOT_COUNT`].
#[derive(Debug)]
struct Times(Vec<Instant>);

impl Times {
    fn new() -> Option<Self> {
        let (mut nodes, len) = (Vec::new(), 2 * usize::from(SLOT_COUNT));
        nodes.try_reserve_exact(len).ok()?;
        nodes.resize(len, NEVER);
        Some(Self(nodes))
    }

    fn at(&self, node: usize) -> Instant {
        self.0.get(node).copied().unwrap_or(NEVER)
    }

    fn set(&mut self, slot: Slot, mut at: Instant) {
        let mut node = usize::from(SLOT_COUNT) + slot.index();
        while node >= ROOT {
            match self.0.get_mut(node) {
                Some(place) if *place != at => *place = at,
                _ => return,
            }
            at = at.min(self.at(node ^ 1));
            node /= 2;
        }
    }

    /// The slots whose time has come. Subtrees without one are skipped.
    fn due(&self, now: Instant) -> u64 {
        let (mut slots, mut node) = (0, ROOT);
        loop {
            if self.at(node) <= now {
                let Some(slot) = node.checked_sub(SLOT_COUNT.into()) else {
                    node *= 2;
                    continue;
                };
                slots |= 1 << slot;
            }
            // Climb to the nearest left child, and continue with its sibling.
            node >>= node.trailing_ones();
            if node < ROOT {
                return slots;
            }
            node += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use holon_simkit::Rng;

    use super::*;

    #[test]
    fn the_tree_agrees_with_a_scan() {
        let (mut rng, mut tree) = (Rng::new(1), Times::new().expect("memory"));
        let mut plain: Vec<_> = Slot::all().map(|slot| (slot, NEVER)).collect();
        for _ in 0..5000 {
            let at = if rng.one_in(3) { NEVER } else { Instant::from_ns(rng.below(100)) };
            let entry = plain.get_mut(rng.index(SLOT_COUNT.into())).expect("a slot");
            entry.1 = at;
            tree.set(entry.0, at);
            let now = Instant::from_ns(rng.below(100));
            let due = plain.iter().filter(|(_, at)| *at <= now).map(|(slot, _)| slot.bit());
            assert_eq!(tree.due(now), due.sum());
            assert_eq!(Some(tree.at(ROOT)), plain.iter().map(|(_, at)| *at).min());
        }
    }

    #[test]
    fn turns_go_by_class_and_then_round_robin() {
        let (mut turns, slot) = (Turns::default(), |number| Slot::new(number).expect("a slot"));
        for (number, class) in [(1, Class::Bulk), (5, Class::Control), (63, Class::Control)] {
            turns.set(slot(number), Some(class));
        }
        let expected = [5, 5, 63, 5].map(|number| Some((Class::Control, slot(number))));
        assert_eq!([0, 5, 6, 64].map(|turn| turns.next(turn)), expected);
        turns.set(slot(5), None);
        turns.set(slot(63), Some(Class::Bulk));
        assert_eq!(turns.next(0), Some((Class::Bulk, slot(1))));
    }
}
