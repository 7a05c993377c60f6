//! The target's side of post-copy: the lifetime of an address space whose pages are being fetched.
//!
//! ```text
//!            run                 nothing outstanding
//!  Filling ───────> Running ──────────────────────────> Finished
//!     │                │ lose                            ^
//!     │ lose           v          nothing outstanding    │
//!     ├─────────────> Lost ──────────────────────────────┤
//!     └──── abandon, then nothing outstanding ───────────┘
//! ```
//!
//! A page is *outstanding* from its registration until it is fetched or unmapped, or its process
//! exits. The driver counts these pages.
//!
//! # States
//! - `Filling`: the driver is registering pages, and the process does not run yet.
//! - `Running`: the process runs, and its pages are being fetched.
//! - `Abandoned`: the move was cancelled before the process ran.
//! - `Lost`: the source cannot supply the outstanding pages, so they can only be discarded.
//! - `Finished`: no page is outstanding. This state is final.
//!
//! # Invariants
//! - A lost address space never fetches again.
//! - SPACE_DONE is requested once, and only for an address space that ran and whose source is up.
//! - The handle is not reused while a page is outstanding.

/// The reason why the remaining pages cannot be fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// The source went down or restarted.
    PeerDown,
    /// The source says that it does not have the address space.
    Refused,
}

/// The state of an address space on its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Pages are being registered, and the process does not run yet.
    Filling,
    /// The process runs.
    Running,
    /// The move was cancelled before the process ran.
    Abandoned,
    /// The remaining pages cannot be fetched.
    Lost(Loss),
    /// Nothing is outstanding.
    Finished,
}

/// An action for the driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// Tell the source that nothing more is needed.
    SendDone,
    /// Remove the address space. Its handle may be reused.
    Remove,
}

/// The state machine of one address space on its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Target {
    phase: Phase,
    done_pending: bool,
    removed: bool,
}

impl Default for Target {
    fn default() -> Self {
        Self::new()
    }
}

impl Target {
    /// An empty address space.
    #[must_use]
    pub const fn new() -> Self {
        Self { phase: Phase::Filling, done_pending: false, removed: false }
    }

    /// The current state.
    #[must_use]
    pub const fn phase(&self) -> Phase {
        self.phase
    }

    /// Whether pages may still be registered.
    #[must_use]
    pub fn accepts_pages(&self) -> bool {
        self.phase == Phase::Filling
    }

    /// Records that the process starts running. Returns false if the address space was lost or has
    /// ended.
    pub fn run(&mut self) -> bool {
        if self.phase == Phase::Filling {
            self.phase = Phase::Running;
            self.done_pending = true;
        }
        self.phase == Phase::Running
    }

    /// Cancels an address space whose process has not run yet.
    pub fn abandon(&mut self) {
        if self.phase == Phase::Filling {
            self.phase = Phase::Abandoned;
        }
    }

    /// Marks the remaining pages as lost, and returns whether the state changed.
    pub fn lose(&mut self, reason: Loss) -> bool {
        let changed = matches!(self.phase, Phase::Filling | Phase::Running);
        if changed {
            self.phase = Phase::Lost(reason);
            // A source that lacks only some pages still holds the others.
            self.done_pending &= reason == Loss::Refused;
        }
        changed
    }

    /// Returns the next action, given the number of outstanding pages.
    ///
    /// An address space is kept while it is filling, even if it is empty. A lost address space is
    /// kept for as long as its process maps any of its pages.
    pub fn poll(&mut self, outstanding: u64) -> Option<Effect> {
        if outstanding > 0 || self.phase == Phase::Filling {
            return None;
        }
        self.phase = Phase::Finished;
        if core::mem::take(&mut self.done_pending) {
            return Some(Effect::SendDone);
        }
        (!core::mem::replace(&mut self.removed, true)).then_some(Effect::Remove)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_completed_transfer_sends_done_once() {
        let mut target = Target::new();
        assert_eq!(target.poll(0), None, "filling");
        assert!(target.run());
        assert!(!target.accepts_pages());
        assert_eq!(target.poll(3), None);
        assert_eq!(target.poll(0), Some(Effect::SendDone));
        assert_eq!(target.poll(0), Some(Effect::Remove));
        assert_eq!(target.poll(0), None);
        assert!(!target.lose(Loss::PeerDown), "already finished");
    }

    #[test]
    fn a_loss_is_permanent_and_sends_no_done() {
        let mut target = Target::new();
        assert!(target.run());
        assert!(target.lose(Loss::PeerDown));
        assert!(!target.lose(Loss::Refused));
        assert_eq!(target.phase(), Phase::Lost(Loss::PeerDown));
        assert_eq!(target.poll(1), None);
        assert_eq!(target.poll(0), Some(Effect::Remove));
    }

    #[test]
    fn a_source_that_has_refused_a_page_is_told_to_release_the_rest() {
        let [mut refused, mut complete] = [Target::new(); 2];
        assert!(refused.run() && complete.run() && refused.lose(Loss::Refused));
        assert_eq!(refused.poll(0), complete.poll(0));
    }

    #[test]
    fn an_abandoned_target_is_removed() {
        let mut target = Target::new();
        target.abandon();
        assert!(!target.run());
        assert_eq!(target.poll(2), None);
        assert_eq!(target.poll(0), Some(Effect::Remove));
    }
}
