//! Admits or refuses incoming migrations.

use netproto::id::{AttemptId, Slot};
use netproto::msg::migrate::Refused;
use netproto::time::Instant;

use super::{mask, Mover};
use crate::attempt::Issuer;
use crate::directory::Entry;
use crate::effect::Effect;
use crate::failure::Failure;
use crate::message::{Message, Offer};
use crate::phase::TargetPhase;
use crate::target::Target;

impl Mover {
    /// Why an offer would be refused. Call this at the first fragment, to avoid buffering the rest.
    pub fn precheck(&self, from: Slot, offer: &Offer) -> Option<Failure> {
        let own = self.config.own;
        if !Issuer::Mover(from).has_issued(offer.attempt) || from == own {
            return Some(Failure::BadImage);
        }
        if self.peers_incompatible & mask(from) != 0 {
            return Some(Failure::Version);
        }
        // A process that returns to its origin or to its job's home is not new work.
        if self.admission.cordoned && offer.origin != own && !offer.is_of_own_job {
            return Some(Failure::Cordoned);
        }
        if offer.origin != own && self.peers_up & mask(offer.origin) == 0 {
            return Some(Failure::OriginUnreachable);
        }
        let offered = Entry { slot: from, epoch: offer.epoch };
        if offer.origin == own && self.directory.get(offer.process) != Some(offered) {
            return Some(Failure::Stale);
        }
        let runs_here =
            self.bodies.get(offer.process).is_some() || self.sources.get(offer.process).is_some();
        if runs_here || !self.may_supersede(from, offer) {
            return Some(Failure::Busy);
        }
        let coming =
            self.targets.iter().filter(|(_, target)| target.phase() != TargetPhase::Discarding);
        let full = self.targets.len() >= self.config.targets_max
            || self.bodies.len().saturating_add(coming.count()) >= self.admission.bodies_max;
        full.then_some(Failure::Full)
    }

    /// An offer supersedes older attempts of its source for the same process, unless one may be
    /// about to commit. It also supersedes attempts that are being discarded.
    fn may_supersede(&self, from: Slot, offer: &Offer) -> bool {
        let mut same =
            self.targets.iter().filter(|(_, target)| target.offer().process == offer.process);
        same.all(|(attempt, target)| match target.phase() {
            TargetPhase::Discarding => true,
            TargetPhase::Claiming => false,
            _ => target.source() == from && attempt < offer.attempt,
        })
    }

    /// Handles a complete manifest that the driver has validated and admitted.
    pub fn handle_offer(&mut self, now: Instant, from: Slot, offer: Offer) {
        self.now = now;
        self.stats.offered += 1;
        if self.targets.get(offer.attempt).is_some() {
            self.stats.stale += 1;
        } else if self.aborted.contains(&Some(offer.attempt)) {
            self.stats.aborted_early += 1;
        } else if let Some(failure) = self.precheck(from, &offer) {
            self.refuse(now, from, offer.attempt, failure);
        } else if self.take(from, offer).is_err() {
            self.refuse(now, from, offer.attempt, Failure::NoMemory);
        }
        self.pump();
    }

    fn take(
        &mut self,
        from: Slot,
        offer: Offer,
    ) -> Result<(), alloc::collections::TryReserveError> {
        self.reserve_effects()?;
        // So that the release can't fail for lack of memory.
        self.bodies.reserve(self.targets.len().saturating_add(1))?;
        self.targets.insert(offer.attempt, Target::new(offer, from))?;
        while let Some(older) = self.superseded_by(&offer) {
            self.with_target(older, Target::abort);
        }
        self.begin_waiting(offer.process);
        Ok(())
    }

    fn superseded_by(&self, offer: &Offer) -> Option<AttemptId> {
        let mut older = self.targets.iter().filter(|(attempt, target)| {
            *attempt != offer.attempt
                && target.offer().process == offer.process
                && target.phase() != TargetPhase::Discarding
        });
        older.next().map(|(attempt, _)| attempt)
    }

    /// An image can't be taken: it could not be assembled or read, or does not fit this node.
    pub fn refuse(&mut self, now: Instant, from: Slot, attempt: AttemptId, failure: Failure) {
        self.now = now;
        self.stats.offers_refused += 1;
        match failure {
            Failure::Cordoned => self.stats.refused_cordoned += 1,
            Failure::Full | Failure::NoMemory => self.stats.refused_full += 1,
            Failure::Version | Failure::Kernel => self.stats.refused_version += 1,
            _ => {}
        }
        let message = Message::Refused(Refused { attempt, reason: failure.number() });
        self.effects.push(Effect::Send { to: from, message });
    }

    /// Handles a complete and valid freeze image.
    pub fn handle_freeze_image(&mut self, now: Instant, from: Slot, attempt: AttemptId) {
        self.now = now;
        match self.targets.get(attempt) {
            Some(target) if target.source() == from => self.with_target(attempt, Target::finalize),
            _ => {
                self.stats.stale += 1;
                self.refuse(now, from, attempt, Failure::Unknown);
            }
        }
        self.pump();
    }
}
