//! Queries, and the records that outlive an attempt.

use alloc::collections::TryReserveError;

use netproto::id::{AttemptId, Epoch, GlobalPid, Slot};

use super::{Body, Failure, Mover, Route};
use crate::attempt::Issuer;
use crate::directory::{Directory, Entry};
use crate::phase::TargetPhase;
use crate::source::{self, Outcome, Source};
use crate::target::{self, Target};

fn make_attempt(own: Slot, count: &mut u64) -> AttemptId {
    *count += 1;
    Issuer::Mover(own).attempt(*count)
}

impl Mover {
    /// Where a process is, as far as this node has to know; `None` if it knows nothing of it.
    pub fn route(&self, process: GlobalPid) -> Option<Route> {
        if let Some(body) = self.bodies.get(process) {
            return Some(Route::Body { origin: body.origin, epoch: body.epoch });
        }
        let entry = self.directory.get(process)?;
        match entry.slot == self.config.own {
            true => Some(Route::Here),
            false => Some(Route::Away { slot: entry.slot, epoch: entry.epoch }),
        }
    }

    /// Whether to accept a report from `from` about its body, which requires that the directory
    /// names that node. The epoch may be old, because a source can report before it learns that it
    /// has reclaimed the process. A report about an earlier body cannot follow the node's next
    /// claim, because both use the same ordered class.
    pub fn runs_body(&self, process: GlobalPid, from: Slot, epoch: Epoch) -> bool {
        let entry = self.directory.get(process);
        entry.is_some_and(|entry| entry.slot == from && entry.epoch >= epoch)
    }

    /// Whether a signal is meant for the process that runs here. Those from its origin are, at any
    /// epoch. Its previous node forwards late signals with the current epoch.
    pub fn accepts_signal(&self, process: GlobalPid, from: Slot, epoch: Epoch) -> bool {
        match self.bodies.get(process) {
            Some(body) => from == body.origin || epoch == body.epoch,
            None => self.directory.get(process) == Some(Entry { slot: self.config.own, epoch }),
        }
    }

    /// The processes whose origin is here.
    pub const fn directory(&self) -> &Directory {
        &self.directory
    }

    /// How many bodies are here whose origin is elsewhere.
    pub fn bodies(&self) -> usize {
        self.bodies.len()
    }

    /// The phase of an attempt to hand a process over to here.
    pub fn target_phase(&self, attempt: AttemptId) -> Option<TargetPhase> {
        self.targets.get(attempt).map(Target::phase)
    }

    /// Whether no migration is under way here.
    pub fn is_idle(&self) -> bool {
        self.sources.is_empty() && self.targets.is_empty()
    }

    pub(super) fn next_attempt(&mut self) -> AttemptId {
        make_attempt(self.config.own, &mut self.attempts)
    }

    /// Origin and epoch of a process that runs here; one that never left gets its entry.
    pub(super) fn origin_and_epoch(
        &mut self,
        process: GlobalPid,
    ) -> Result<(Slot, Epoch), Failure> {
        if let Some(body) = self.bodies.get(process) {
            return Ok((body.origin, body.epoch));
        }
        let own = self.config.own;
        let entry = self.directory.enter(process, own).map_err(|_| Failure::NoMemory)?;
        match entry.slot == own {
            true => Ok((own, entry.epoch)),
            false => Err(Failure::NotHere),
        }
    }

    /// Reserves capacity for the effects of all attempts, entries and bodies, since the loss of a
    /// node can affect them all at once.
    pub(super) fn reserve_effects(&mut self) -> Result<(), TryReserveError> {
        const MARGIN: usize = 8;
        let sources = (self.sources.len() + 1).saturating_mul(source::EFFECTS_MAX);
        let targets = (self.targets.len() + 1).saturating_mul(target::EFFECTS_MAX);
        let others = self.directory.len() + self.bodies.len() + MARGIN;
        self.effects.reserve(sources.saturating_add(targets).saturating_add(others))
    }

    /// Gives a source an input.
    pub(super) fn with_source(
        &mut self,
        process: GlobalPid,
        input: impl FnOnce(&mut Source, &mut source::Context<'_>),
    ) {
        let own = self.config.own;
        let Some(source) = self.sources.get_mut(process) else {
            return;
        };
        let attempts = &mut self.attempts;
        let mut next_attempt = || make_attempt(own, attempts);
        let mut context = source::Context {
            now: self.now,
            own,
            timing: &source.timing(self.config.timing),
            next_attempt: &mut next_attempt,
            effects: &mut self.effects,
        };
        input(source, &mut context);
        if let Some(outcome) = source.outcome() {
            self.sources.remove(process);
            self.settle(process, outcome);
        }
    }

    fn settle(&mut self, process: GlobalPid, outcome: Outcome) {
        match outcome {
            Outcome::Stays(epoch) => {
                self.stats.stayed += 1;
                if let Some(body) = self.bodies.get_mut(process) {
                    body.epoch = epoch;
                }
            }
            Outcome::Left => {
                self.stats.left += 1;
                self.bodies.remove(process);
            }
            Outcome::Dead => {
                self.bodies.remove(process);
            }
        }
    }

    /// Gives a target an input.
    pub(super) fn with_target(
        &mut self,
        attempt: AttemptId,
        input: impl FnOnce(&mut Target, &mut target::Context<'_>),
    ) {
        let Some(target) = self.targets.get_mut(attempt) else {
            return;
        };
        let mut context = target::Context {
            now: self.now,
            own: self.config.own,
            timing: &target.timing(self.config.timing),
            effects: &mut self.effects,
        };
        input(target, &mut context);
        if target.phase() == TargetPhase::Ended {
            let process = target.offer().process;
            self.targets.remove(attempt);
            self.begin_waiting(process);
        }
    }

    /// Starts the attempt that waited for others of the same process to go.
    pub(super) fn begin_waiting(&mut self, process: GlobalPid) {
        if let Some(attempt) = self.only_target_of(process) {
            self.with_target(attempt, Target::begin);
        }
    }

    fn only_target_of(&self, process: GlobalPid) -> Option<AttemptId> {
        let mut same = self.targets.iter().filter(|(_, target)| target.offer().process == process);
        match (same.next(), same.next()) {
            (Some((attempt, _)), None) => Some(attempt),
            _ => None,
        }
    }

    /// A process runs here that came from elsewhere.
    pub(super) fn settle_body(&mut self, process: GlobalPid, origin: Slot, epoch: Epoch) {
        self.stats.released += 1;
        if origin != self.config.own {
            // Room was made when the offer was taken.
            let _ = self.bodies.insert(process, Body { origin, epoch });
        }
    }
}
