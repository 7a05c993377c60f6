//! The source of a migration: see [`crate::phase`] for its states.
//!
//! Invariants:
//! - The process is thawed without the origin's consent only before FINAL is sent.
//! - After FINAL, exactly one of `Thaw`, `BecomeSurrogate`, `End` and `Kill` follows, in response
//!   to the origin's reply, the target's COMMITTED or the loss of the origin.
//! - An origin that has dropped the entry grants no more swaps, but the target may have won
//!   earlier. Its reply then decides where the descendants run, which outlive their root.
//! - Progress only postpones a deadline that exists, and by a bounded time.
//! - Every request drops its image and is reported exactly once.

use netproto::id::{AttemptId, Epoch, GlobalPid, RequestId, Slot};
use netproto::msg::migrate::{Abort, Cas, CasOutcome, CasResult, ImageKind, Progress};
use netproto::time::{Duration, Instant};

use crate::deadline::Deadline;
use crate::effect::{Effect, Effects, Report};
use crate::failure::Failure;
use crate::message::Message;
use crate::mover::Purpose;
use crate::phase::SourcePhase as Phase;
use crate::timing::Timing;

/// After this many outdated preparations, the process stays frozen for one more.
pub const TRIES_THAWED_MAX: u8 = 2;

/// The most effects of one input, reached when an incompatible freeze starts a new preparation.
pub(crate) const EFFECTS_MAX: usize = 6;

/// The parts of the mover that a source uses.
pub(crate) struct Context<'a> {
    pub(crate) now: Instant,
    pub(crate) own: Slot,
    pub(crate) timing: &'a Timing,
    pub(crate) next_attempt: &'a mut dyn FnMut() -> AttemptId,
    pub(crate) effects: &'a mut Effects,
}

/// The parameters of a migration.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Start {
    pub(crate) request: RequestId,
    pub(crate) process: GlobalPid,
    pub(crate) work: Work,
    pub(crate) purpose: Purpose,
    pub(crate) target: Slot,
    pub(crate) origin: Slot,
    pub(crate) epoch: Epoch,
    pub(crate) freezes_first: bool,
    pub(crate) is_patient: bool,
    pub(crate) pages: u64,
    pub(crate) copied: u64,
    pub(crate) threads: u64,
    pub(crate) descriptors: u64,
}

/// The kind of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// A running process.
    Running,
    /// A process that is about to execute a file and can still do so here.
    Exec,
    /// An exec whose placement was lost: see [`Effect::PlaceAgain`].
    PlacedAgain,
}

impl Work {
    /// What its image describes.
    pub const fn image_kind(self) -> ImageKind {
        match self {
            Self::Running => ImageKind::Live,
            Self::Exec | Self::PlacedAgain => ImageKind::Exec,
        }
    }
}

/// Whether the process can run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RunState {
    Runs,
    Stopping,
    Stopped,
    /// An exec past the point of no return: it can only be executed again, from its image.
    Passed,
}

/// The target's first response to FINAL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TargetReply {
    Committed(Epoch),
    Refused,
    Down,
}

/// The state of one request, over all its attempts.
#[derive(Debug)]
pub struct Source {
    start: Start,
    attempt: AttemptId,
    phase: Phase,
    hold: RunState,
    tries: u8,
    /// Why it is being aborted, if it is.
    cause: Option<Failure>,
    word: Option<TargetReply>,
    /// The origin was asked, and has no entry any more.
    is_forgotten: bool,
    deadline: Option<Deadline>,
    /// A step has reported progress, so the move is slow rather than stuck.
    has_progressed: bool,
    /// Set once the requester's deadline has passed: no step lasts beyond it.
    overtime_end: Option<Instant>,
    started_at: Instant,
    held_at: Option<Instant>,
    frozen: Duration,
    outcome: Option<Outcome>,
}

/// The result of a request, from which the mover updates its tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The process stays, at this epoch.
    Stays(Epoch),
    /// The process is elsewhere.
    Left,
    /// The process is dead.
    Dead,
}

impl Source {
    pub(crate) fn new(start: Start, attempt: AttemptId, now: Instant) -> Self {
        Self {
            start,
            attempt,
            phase: Phase::Waiting,
            hold: match start.work {
                Work::Running | Work::Exec => RunState::Runs,
                Work::PlacedAgain => RunState::Passed,
            },
            tries: 0,
            cause: None,
            word: None,
            is_forgotten: false,
            deadline: None,
            has_progressed: false,
            overtime_end: None,
            started_at: now,
            held_at: None,
            frozen: Duration::ZERO,
            outcome: None,
        }
    }

    pub(crate) const fn outcome(&self) -> Option<Outcome> {
        self.outcome
    }

    pub(crate) const fn start(&self) -> &Start {
        &self.start
    }

    pub(crate) const fn epoch(&self) -> Epoch {
        self.start.epoch
    }

    /// The timeouts for the size of its tree.
    pub(crate) const fn timing(&self, base: Timing) -> Timing {
        base.for_pages(self.start.pages)
            .for_threads(self.start.threads)
            .for_descriptors(self.start.descriptors)
            .with_copy(self.start.copied)
    }

    /// The attempt that is under way.
    pub const fn attempt(&self) -> AttemptId {
        self.attempt
    }

    /// The current phase.
    pub const fn phase(&self) -> Phase {
        self.phase
    }

    /// Where the process is to go.
    pub const fn target(&self) -> Slot {
        self.start.target
    }

    /// The process's origin.
    pub const fn origin(&self) -> Slot {
        self.start.origin
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let at = self.deadline?.at();
        Some(self.overtime_end.map_or(at, |end| end.min(at)))
    }

    fn set_phase(&mut self, next: Phase) {
        debug_assert!(self.phase.may_become(next), "{:?} to {next:?}", self.phase);
        self.phase = next;
    }

    /// Starts the migration, or waits for the previous post-copy if `fetching`.
    pub(crate) fn begin(&mut self, fetching: bool, cx: &mut Context<'_>) {
        if fetching {
            self.deadline = Some(Deadline::new(cx.now, cx.timing.fetch, cx.timing));
        } else {
            self.prepare(cx);
        }
    }

    /// The previous post-copy has completed.
    pub(crate) fn fetched(&mut self, cx: &mut Context<'_>) {
        if self.phase == Phase::Waiting {
            self.prepare(cx);
        }
    }

    fn prepare(&mut self, cx: &mut Context<'_>) {
        self.set_phase(Phase::Preparing);
        self.tries = self.tries.saturating_add(1);
        if self.start.freezes_first {
            (self.hold, self.held_at) = (RunState::Stopping, Some(cx.now));
        }
        let bound = match self.hold {
            RunState::Stopped => cx.timing.prepare_stopped,
            RunState::Runs | RunState::Stopping | RunState::Passed => cx.timing.prepare,
        };
        self.deadline = Some(Deadline::new(cx.now, bound, cx.timing));
        cx.effects.push(Effect::Prepare {
            attempt: self.attempt,
            process: self.start.process,
            kind: self.start.work.image_kind(),
            target: self.start.target,
            origin: self.start.origin,
            epoch: self.start.epoch,
        });
    }

    /// The target is ready.
    pub(crate) fn prepared(&mut self, cx: &mut Context<'_>) {
        if self.phase != Phase::Preparing {
            return;
        }
        self.set_phase(Phase::Freezing);
        if self.hold == RunState::Runs {
            self.hold = RunState::Stopping;
            self.held_at = Some(cx.now);
        }
        self.deadline = Some(Deadline::new(cx.now, cx.timing.freeze, cx.timing));
        let (attempt, process) = (self.attempt, self.start.process);
        cx.effects.push(Effect::Freeze { attempt, process, has_failed: self.cause.is_some() });
    }

    /// The process is stopped and captured, and the freeze image can carry what changed.
    pub(crate) fn frozen(&mut self, cx: &mut Context<'_>) {
        if self.phase != Phase::Freezing {
            return;
        }
        self.hold = match self.start.work {
            Work::Running => RunState::Stopped,
            Work::Exec | Work::PlacedAgain => RunState::Passed,
        };
        if let Some(failure) = self.cause {
            // An exec that was lost past its point of no return.
            self.give_up(failure, cx);
            return;
        }
        self.set_phase(Phase::Committing);
        self.deadline = Some(Deadline::new(cx.now, cx.timing.commit, cx.timing));
        cx.effects.push(Effect::SendFreezeImage {
            attempt: self.attempt,
            process: self.start.process,
            target: self.start.target,
        });
    }

    /// The process could not be captured, or the exec failed before the point of no return.
    pub(crate) fn capture_failed(&mut self, failure: Failure, cx: &mut Context<'_>) {
        if self.phase.may_have_committed() || self.phase == Phase::Ended {
            return;
        }
        if self.start.work == Work::Exec {
            self.hold = RunState::Runs;
            self.note_frozen(cx.now);
        }
        self.give_up(failure, cx);
    }

    /// The process is stopped, and too much has changed since it was prepared.
    pub(crate) fn incompatible(&mut self, cx: &mut Context<'_>) {
        if self.phase != Phase::Freezing || self.start.work != Work::Running {
            return;
        }
        self.hold = RunState::Stopped;
        if self.start.freezes_first {
            return self.give_up(Failure::ChangesTooFast, cx);
        }
        if self.tries > TRIES_THAWED_MAX {
            // Nothing can have changed while it was frozen: the target or the capture is at fault.
            self.give_up(self.cause.unwrap_or(Failure::Capture { errno: 0 }), cx);
            return;
        }
        self.send_abort(Failure::Aborted, cx);
        cx.effects.push(Effect::DropImage { attempt: self.attempt });
        if self.tries < TRIES_THAWED_MAX {
            self.thaw(self.start.epoch, cx);
        }
        self.attempt = (cx.next_attempt)();
        self.cause = None;
        self.prepare(cx);
    }

    /// The target gave up.
    pub(crate) fn refused(&mut self, failure: Failure, cx: &mut Context<'_>) {
        let has_run = self.start.work == Work::Running && !self.start.freezes_first;
        if has_run && self.phase == Phase::Preparing && failure.may_be_outdated() {
            // The process may have outdated its manifest, for example by closing and removing a
            // file as `rm -r` does. Even after the last preparation, the freeze may name a blocker.
            self.cause = Some(failure);
            return self.prepared(cx);
        }
        self.leave(failure, cx);
        self.record_reply(TargetReply::Refused, cx);
    }

    /// The target runs the process.
    pub(crate) fn committed(&mut self, epoch: Epoch, cx: &mut Context<'_>) {
        // While reclaiming, wait for the origin's reply instead. It has the same result, and must
        // not arrive after the attempt has ended.
        if self.phase == Phase::Committing {
            self.finish_migrated(self.start.target, epoch, cx);
        }
        self.record_reply(TargetReply::Committed(epoch), cx);
    }

    /// A node is down.
    pub(crate) fn peer_down(&mut self, slot: Slot, cx: &mut Context<'_>) {
        if slot == self.start.origin {
            self.lose_origin(Failure::OriginDown, cx);
        } else if slot == self.start.target {
            self.leave(Failure::TargetDown, cx);
            self.record_reply(TargetReply::Down, cx);
        }
    }

    /// This node's work for the current phase has advanced.
    pub(crate) fn progressed(&mut self, cx: &mut Context<'_>) {
        if !self.start.is_patient || self.phase.may_have_committed() {
            return;
        }
        self.renew(cx.now);
        if self.phase == Phase::Freezing {
            // The target's wait for FINAL has a limit too.
            let message = Message::Progress(Progress { attempt: self.attempt });
            cx.effects.push(Effect::Send { to: self.start.target, message });
        }
    }

    /// The target's work for the current phase has advanced.
    pub(crate) fn target_progressed(&mut self, cx: &mut Context<'_>) {
        if self.start.is_patient && matches!(self.phase, Phase::Preparing | Phase::Committing) {
            self.renew(cx.now);
        }
    }

    fn renew(&mut self, now: Instant) {
        if let Some(deadline) = &mut self.deadline {
            deadline.renew(now);
            self.has_progressed = true;
        }
    }

    /// Handles the deadline of the current phase.
    pub(crate) fn timeout(&mut self, cx: &mut Context<'_>) {
        if self.deadline().is_none_or(|deadline| deadline > cx.now) {
            return;
        }
        self.deadline = None;
        self.time_out(cx);
    }

    /// Handles the requester's deadline. A move that has shown progress gets overtime, in which
    /// the limits of its steps still end it if it gets stuck.
    pub(crate) fn expire(&mut self, cx: &mut Context<'_>) {
        if self.has_progressed {
            self.overtime_end.get_or_insert(cx.now.after(cx.timing.overtime));
        } else {
            self.time_out(cx);
        }
    }

    /// Fails for lack of time. The phase determines the failure.
    fn time_out(&mut self, cx: &mut Context<'_>) {
        let failure = match self.phase {
            Phase::Waiting => Failure::Fetching,
            Phase::Preparing if self.hold == RunState::Stopped => Failure::ChangesTooFast,
            Phase::Freezing => Failure::NotStopped,
            _ => Failure::Timeout,
        };
        self.leave(failure, cx);
    }

    /// Aborts because of a cancellation, a kill or a failed dump.
    pub(crate) fn abort(&mut self, failure: Failure, cx: &mut Context<'_>) {
        if self.phase == Phase::Reclaiming && failure == Failure::Killed {
            // A kill overrides other causes, because the process must not continue elsewhere.
            self.cause = Some(failure);
        }
        self.leave(failure, cx);
    }

    /// Gives up in the way that the phase allows.
    fn leave(&mut self, failure: Failure, cx: &mut Context<'_>) {
        match self.phase {
            Phase::Freezing if self.start.work == Work::Exec => {
                // Wait for the exec to report whether it has passed the point of no return.
                self.deadline = None;
                self.cause.get_or_insert(failure);
            }
            Phase::Waiting | Phase::Preparing | Phase::Freezing => self.give_up(failure, cx),
            Phase::Committing => self.reclaim(failure, cx),
            // Either the reply arrives, or its sender is declared down.
            Phase::Reclaiming | Phase::Ended => {}
        }
    }

    fn lose_origin(&mut self, failure: Failure, cx: &mut Context<'_>) {
        if self.phase == Phase::Ended {
            return;
        }
        if self.start.origin == self.start.target {
            // The lost origin was the target, so no ABORT is needed.
        } else if !self.phase.may_have_committed() {
            self.send_abort(failure, cx);
        }
        cx.effects.push(Effect::Kill { process: self.start.process, failure });
        self.finish(Outcome::Dead, Err(failure), cx);
    }

    /// Gives up before FINAL: the process stays here, without asking anybody.
    fn give_up(&mut self, failure: Failure, cx: &mut Context<'_>) {
        debug_assert!(!self.phase.may_have_committed(), "given up after FINAL");
        if self.phase != Phase::Waiting {
            self.send_abort(failure, cx);
        }
        self.stay(self.start.epoch, cx);
        self.finish(Outcome::Stays(self.start.epoch), Err(failure), cx);
    }

    /// Asks the origin for the process after FINAL.
    fn reclaim(&mut self, failure: Failure, cx: &mut Context<'_>) {
        self.set_phase(Phase::Reclaiming);
        self.cause = Some(failure);
        self.deadline = None;
        let cas = Cas {
            attempt: self.attempt,
            process: self.start.process,
            expect_epoch: self.start.epoch,
            new_slot: cx.own,
        };
        cx.effects.push(Effect::Send { to: self.start.origin, message: Message::Cas(cas) });
    }

    /// The origin answered.
    pub(crate) fn cas_result(&mut self, result: CasResult, cx: &mut Context<'_>) {
        if self.phase != Phase::Reclaiming {
            return;
        }
        match result.outcome {
            CasOutcome::Won => {
                let failure = self.cause.unwrap_or(Failure::Timeout);
                self.send_abort(failure, cx);
                self.stay(result.epoch, cx);
                self.finish(Outcome::Stays(result.epoch), Err(failure), cx);
            }
            CasOutcome::Lost => self.finish_migrated(result.slot, result.epoch, cx),
            CasOutcome::Unknown => {
                self.is_forgotten = true;
                self.settle_forgotten(cx);
            }
        }
    }

    fn record_reply(&mut self, word: TargetReply, cx: &mut Context<'_>) {
        if self.phase == Phase::Reclaiming {
            self.word.get_or_insert(word);
            if self.is_forgotten {
                self.settle_forgotten(cx);
            }
        }
    }

    /// The root has ended at its origin. No ABORT is sent: it would silence the target.
    fn settle_forgotten(&mut self, cx: &mut Context<'_>) {
        let Start { process, epoch, target, work, .. } = self.start;
        let failure = Failure::Killed;
        match (work, self.word) {
            // The target always replies, after its own timeout or the origin's reply.
            (Work::Running, None) => {}
            (Work::Running, Some(TargetReply::Committed(epoch))) => {
                self.finish_migrated(target, epoch, cx)
            }
            (Work::Running, Some(TargetReply::Refused)) => {
                if self.cause != Some(failure) {
                    // The origin's own kill went to the node that its entry named.
                    cx.effects.push(Effect::KillBody { process, slot: cx.own, epoch });
                }
                self.thaw(epoch, cx);
                self.finish(Outcome::Stays(epoch), Err(failure), cx);
            }
            // The descendants may have run on the lost target, and an exec has none.
            (Work::Running, Some(TargetReply::Down)) | (Work::Exec | Work::PlacedAgain, _) => {
                cx.effects.push(Effect::Kill { process, failure });
                self.finish(Outcome::Dead, Err(failure), cx);
            }
        }
    }

    /// The process runs elsewhere.
    fn finish_migrated(&mut self, slot: Slot, epoch: Epoch, cx: &mut Context<'_>) {
        let process = self.start.process;
        cx.effects.push(match self.start.origin == cx.own {
            true => Effect::BecomeSurrogate { process, slot, epoch },
            false => Effect::End { process, slot, epoch },
        });
        if self.cause == Some(Failure::Killed) {
            cx.effects.push(Effect::KillBody { process, slot, epoch });
        }
        self.finish(Outcome::Left, Ok(epoch), cx);
    }

    /// The process stays: it goes on here, at `epoch`.
    fn stay(&mut self, epoch: Epoch, cx: &mut Context<'_>) {
        match self.hold {
            RunState::Runs => {}
            RunState::Stopping | RunState::Stopped => self.thaw(epoch, cx),
            RunState::Passed => cx.effects.push(Effect::PlaceAgain {
                process: self.start.process,
                epoch,
                not_at: self.start.target,
            }),
        }
    }

    fn thaw(&mut self, epoch: Epoch, cx: &mut Context<'_>) {
        self.hold = RunState::Runs;
        self.note_frozen(cx.now);
        cx.effects.push(Effect::Thaw { process: self.start.process, epoch });
    }

    fn note_frozen(&mut self, now: Instant) {
        if let Some(since) = self.held_at.take() {
            self.frozen = self.frozen.plus(now.since(since));
        }
    }

    fn send_abort(&mut self, failure: Failure, cx: &mut Context<'_>) {
        let abort = Abort { attempt: self.attempt, reason: failure.number() };
        let message = Message::Abort(abort);
        cx.effects.push(Effect::Send { to: self.start.target, message });
    }

    fn finish(&mut self, outcome: Outcome, result: Result<Epoch, Failure>, cx: &mut Context<'_>) {
        self.set_phase(Phase::Ended);
        self.outcome = Some(outcome);
        self.deadline = None;
        self.note_frozen(cx.now);
        cx.effects.push(Effect::DropImage { attempt: self.attempt });
        cx.effects.push(Effect::Report(Report {
            request: self.start.request,
            process: self.start.process,
            work: self.start.work,
            target: self.start.target,
            result,
            frozen: self.frozen,
            total: cx.now.since(self.started_at),
            tries: self.tries,
        }));
    }
}
