//! The target of a migration: see [`crate::phase`] for its states.
//!
//! Invariants:
//! - The process is released at most once, and only after the swap at the origin was won.
//! - REFUSED is never sent after a claim that may still win. It is sent only when the restore has
//!   been undone, unless the helper is stopped and cannot clean up yet.
//! - A source that is up and has not aborted receives COMMITTED or REFUSED.
//! - A restore that has started ends in either a release or [`Effect::Discard`].

use netproto::id::{Epoch, Slot};
use netproto::msg::migrate::{
    Cas, CasOutcome, CasResult, Committed, ImageKind, Prepared, Progress, Refused,
};
use netproto::time::Instant;

use crate::deadline::Deadline;
use crate::effect::{Arrival, Effect, Effects};
use crate::failure::Failure;
use crate::message::{Message, Offer};
use crate::phase::TargetPhase as Phase;
use crate::timing::Timing;

/// The most effects of one input: the release and COMMITTED.
pub(crate) const EFFECTS_MAX: usize = 2;

/// The parts of the mover that a target uses.
pub(crate) struct Context<'a> {
    pub(crate) now: Instant,
    pub(crate) own: Slot,
    pub(crate) timing: &'a Timing,
    pub(crate) effects: &'a mut Effects,
}

/// One attempt of a source to move a process here.
#[derive(Debug)]
pub struct Target {
    offer: Offer,
    source: Slot,
    phase: Phase,
    deadline: Option<Deadline>,
    /// The failure that is sent to the source after the discard.
    refusal: Option<Failure>,
    fetch_bytes: u64,
}

impl Target {
    pub(crate) fn new(offer: Offer, source: Slot) -> Self {
        Self { offer, source, phase: Phase::Waiting, deadline: None, refusal: None, fetch_bytes: 0 }
    }

    /// The offer that started the attempt.
    pub const fn offer(&self) -> &Offer {
        &self.offer
    }

    /// The timeouts for the size of its tree.
    pub(crate) const fn timing(&self, base: Timing) -> Timing {
        base.for_pages(self.offer.pages)
            .for_threads(self.offer.threads)
            .for_descriptors(self.offer.descriptors)
            .with_copy(self.offer.copied)
    }

    /// The source node.
    pub const fn source(&self) -> Slot {
        self.source
    }

    /// The current phase.
    pub const fn phase(&self) -> Phase {
        self.phase
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadline.map(Deadline::at)
    }

    fn set_phase(&mut self, next: Phase) {
        debug_assert!(self.phase.may_become(next), "{:?} to {next:?}", self.phase);
        self.phase = next;
    }

    fn arrival(&self, own: Slot) -> Arrival {
        match self.offer.origin == own {
            true => Arrival::Home,
            false => Arrival::Guest,
        }
    }

    /// Starts the restore, once all older attempts have been discarded.
    pub(crate) fn begin(&mut self, cx: &mut Context<'_>) {
        if self.phase != Phase::Waiting {
            return;
        }
        self.set_phase(Phase::Restoring);
        self.deadline = Some(Deadline::new(cx.now, cx.timing.restore, cx.timing));
        cx.effects.push(Effect::Restore {
            attempt: self.offer.attempt,
            process: self.offer.process,
            arrival: self.arrival(cx.own),
        });
    }

    /// The helper is ready.
    pub(crate) fn restored(&mut self, cx: &mut Context<'_>) {
        if self.phase != Phase::Restoring {
            return;
        }
        self.set_phase(Phase::Prepared);
        self.deadline = Some(Deadline::new(cx.now, cx.timing.prepared, cx.timing));
        let message = Message::Prepared(Prepared { attempt: self.offer.attempt });
        cx.effects.push(Effect::Send { to: self.source, message });
    }

    /// The freeze image is here.
    pub(crate) fn finalize(&mut self, cx: &mut Context<'_>) {
        if self.phase == Phase::Discarding {
            // The source does not know of the discard yet, and needs a reply.
            self.refusal.get_or_insert(Failure::Unknown);
        }
        if self.phase != Phase::Prepared {
            return;
        }
        self.set_phase(Phase::Applying);
        self.deadline = Some(Deadline::new(cx.now, cx.timing.apply, cx.timing));
        cx.effects.push(Effect::Apply { attempt: self.offer.attempt, process: self.offer.process });
    }

    /// The freeze image is applied: the process could run.
    pub(crate) fn applied(&mut self, fetch_bytes: u64, cx: &mut Context<'_>) {
        if self.phase != Phase::Applying {
            return;
        }
        self.set_phase(Phase::Claiming);
        // From here on only the origin's answer counts, or its death.
        self.deadline = None;
        self.fetch_bytes = fetch_bytes;
        let cas = Cas {
            attempt: self.offer.attempt,
            process: self.offer.process,
            expect_epoch: self.offer.epoch,
            new_slot: cx.own,
        };
        cx.effects.push(Effect::Send { to: self.offer.origin, message: Message::Cas(cas) });
    }

    /// The origin answered. Returns the epoch at which the process runs here, if it does.
    pub(crate) fn cas_result(&mut self, result: CasResult, cx: &mut Context<'_>) -> Option<Epoch> {
        if self.phase != Phase::Claiming {
            return None;
        }
        match result.outcome {
            CasOutcome::Won => {
                self.set_phase(Phase::Ended);
                let epoch = result.epoch;
                cx.effects.push(Effect::Release {
                    attempt: self.offer.attempt,
                    process: self.offer.process,
                    origin: self.offer.origin,
                    epoch,
                });
                let committed =
                    Committed { attempt: self.offer.attempt, epoch, fetch_bytes: self.fetch_bytes };
                let message = Message::Committed(committed);
                cx.effects.push(Effect::Send { to: self.source, message });
                Some(epoch)
            }
            CasOutcome::Lost | CasOutcome::Unknown => {
                // If the origin has forgotten the root, only this tells the source who won.
                self.discard(Some(Failure::Stale), cx);
                None
            }
        }
    }

    /// The source gave up, or a newer attempt of it is here.
    pub(crate) fn abort(&mut self, cx: &mut Context<'_>) {
        match self.phase {
            Phase::Waiting | Phase::Restoring | Phase::Prepared | Phase::Applying => {
                self.discard(None, cx);
            }
            // The origin decides; its answer is under way.
            Phase::Claiming => {}
            Phase::Discarding => self.refusal = None,
            Phase::Ended => {}
        }
    }

    /// The restore has failed, or a helper has died.
    pub(crate) fn failed(&mut self, failure: Failure, cx: &mut Context<'_>) {
        match self.phase {
            Phase::Waiting | Phase::Restoring | Phase::Prepared | Phase::Applying => {
                self.discard(Some(failure), cx);
            }
            // If it wins, the release finds the body dead, and its end is reported as any other.
            Phase::Claiming | Phase::Discarding | Phase::Ended => {}
        }
    }

    /// The helper was stopped by a signal that is meant for the process. Returns whether this ends
    /// the attempt. The helper cleans up only when it is continued, so the source is told at once.
    pub(crate) fn stopped(&mut self, cx: &mut Context<'_>) -> bool {
        if matches!(self.phase, Phase::Claiming | Phase::Discarding | Phase::Ended) {
            return false;
        }
        self.discard(None, cx);
        self.refuse(Failure::Stopped, cx);
        true
    }

    /// A node is down.
    pub(crate) fn peer_down(&mut self, slot: Slot, cx: &mut Context<'_>) {
        if slot == self.source {
            // Its memory is gone with it. A claim under way may win all the same; then the
            // process meets the loss at its first missing page.
            self.abort(cx);
        }
        if slot == self.offer.origin {
            match self.phase {
                Phase::Claiming => self.discard(Some(Failure::OriginUnreachable), cx),
                _ => self.failed(Failure::OriginUnreachable, cx),
            }
        }
    }

    /// The helpers have advanced. A placed exec gets no more time, because it can run elsewhere.
    pub(crate) fn progressed(&mut self, cx: &mut Context<'_>) {
        let is_working = matches!(self.phase, Phase::Restoring | Phase::Applying);
        if is_working && self.offer.kind == ImageKind::Live {
            self.renew(cx.now);
            let message = Message::Progress(Progress { attempt: self.offer.attempt });
            cx.effects.push(Effect::Send { to: self.source, message });
        }
    }

    /// The source's freeze has advanced.
    pub(crate) fn source_progressed(&mut self, cx: &mut Context<'_>) {
        if self.phase == Phase::Prepared {
            self.renew(cx.now);
        }
    }

    fn renew(&mut self, now: Instant) {
        if let Some(deadline) = &mut self.deadline {
            deadline.renew(now);
        }
    }

    /// Handles the deadline of the current phase.
    pub(crate) fn timeout(&mut self, cx: &mut Context<'_>) {
        if self.deadline().is_some_and(|deadline| deadline <= cx.now) {
            self.deadline = None;
            self.failed(Failure::Timeout, cx);
        }
    }

    fn discard(&mut self, refusal: Option<Failure>, cx: &mut Context<'_>) {
        self.deadline = None;
        self.refusal = refusal;
        if self.phase == Phase::Waiting {
            self.end(cx);
            return;
        }
        self.set_phase(Phase::Discarding);
        cx.effects.push(Effect::Discard {
            attempt: self.offer.attempt,
            process: self.offer.process,
            arrival: self.arrival(cx.own),
        });
    }

    /// The restore has been undone.
    pub(crate) fn discarded(&mut self, cx: &mut Context<'_>) {
        if self.phase == Phase::Discarding {
            self.end(cx);
        }
    }

    fn end(&mut self, cx: &mut Context<'_>) {
        self.set_phase(Phase::Ended);
        if let Some(failure) = self.refusal.take() {
            self.refuse(failure, cx);
        }
    }

    fn refuse(&self, failure: Failure, cx: &mut Context<'_>) {
        let refused = Refused { attempt: self.offer.attempt, reason: failure.number() };
        cx.effects.push(Effect::Send { to: self.source, message: Message::Refused(refused) });
    }
}
