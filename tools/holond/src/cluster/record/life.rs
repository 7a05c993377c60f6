//! The state machine of a job's life cycle. It does no I/O and reads no clock.
//!
//! ```text
//!              Started            Exited              Finished
//!   Starting ──────────> Running ────────> Finishing ──────────> Ended
//!      ^  ^                 │                  │
//!      │  └──── Replacing ──┴──────────────────┘      Each of these three states can also
//!      │                                              become Ended, Lost or Fenced at once.
//!      └── the next run ── Fenced, Lost
//! ```
//!
//! The fields of [`Life`] change only here: by [`JobRecord::apply`], and when a record is revised
//! or copied for its next run.

mod losses;
#[cfg(test)]
mod tests;

pub(crate) use losses::NAMED_MAX;

use super::checkpoints::{Restored, Stored};
use super::ending::Ending;
use super::JobRecord;
use holon_api::request::Restart;
use holon_api::rows::LostProcess;
use holon_api::EXIT_NODE_LOST;
use losses::Losses;
use serde::{Deserialize, Serialize};

/// The exit status of a command that was killed.
pub(crate) const KILLED: i32 = 128 + libc::SIGKILL;

/// Stands for the number of whichever run is the current one.
pub(crate) const CURRENT_RUN: u32 = u32::MAX;

/// Exceeds the number of changes that the target of a move can have made to the record unnoticed.
const REVISION_LEAD: u32 = 1 << 16;

/// The life cycle state of a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum JobState {
    /// Its namespaces are being created, or its command is being replaced.
    #[default]
    Starting,
    /// Its command runs.
    Running,
    /// Its command has exited, but other processes still run.
    Finishing,
    /// All of its processes have exited.
    Ended,
    /// It ended because a node failed.
    Lost,
    /// It is known not to run, and is waiting for a restart. Only with `--restart exec`.
    Fenced,
}

impl JobState {
    /// Whether the job has no processes any more.
    pub(crate) fn is_over(self) -> bool {
        matches!(self, Self::Ended | Self::Lost | Self::Fenced)
    }

    /// The name that `clusterctl job list` shows.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Finishing => "finishing",
            Self::Ended => "ended",
            Self::Lost => "lost",
            Self::Fenced => "fenced",
        }
    }
}

/// The part of a job's record that the state machine owns. The default is that of a new job. Its
/// fields are stored as fields of the record, and the methods of the same names describe them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Life(Fields);

/// The content of a [`Life`]. Only tests can get at it from outside this module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fields {
    pub(crate) state: JobState,
    pub(crate) main_pid: u32,
    #[serde(default)]
    pub(crate) ended: Option<String>,
    pub(crate) restarts: u32,
    pub(crate) revision: u32,
    pub(crate) status: Option<i32>,
    #[serde(default, skip_serializing_if = "Ending::is_empty")]
    pub(crate) ending: Ending,
    #[serde(default)]
    pub(crate) oom_kills: Vec<(u32, u64)>,
    #[serde(default, skip_serializing_if = "Losses::is_empty")]
    losses: Losses,
}

/// Something that has happened to a run. A status is an exit status, or 128+n for a signal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    /// Its command runs. The PID is 0 if it runs at a lender, or is left out for maintenance.
    Started { pid: u32 },
    /// Its first start has failed, and its client gets the error.
    StartFailed { status: i32 },
    /// Its command has exited. If the run `survives`, a takeover restores its other processes.
    Exited { pid: u32, status: i32, survives: bool },
    /// Its last process has exited at a lender.
    ExitedAtLender { status: i32 },
    /// The command of a service has exited, and the run stays for `job exec`.
    ExitedInMaintenance { pid: u32 },
    /// Its command, `pid`, is about to be replaced, so that its exit no longer ends the job.
    Replacing { pid: u32 },
    /// The home is about to start the command again in the same namespaces, as the next run.
    Respawning,
    /// The restart of a command that has exited with `status` has failed or was cancelled.
    RestartFailed { status: i32 },
    /// The home begins to end the run of a service, whose command may have exited already.
    Stopping { status: Option<i32> },
    /// It has no processes left, and its results are in place.
    Finished,
    /// The home has ended it for good. `status` applies unless its command has one of its own.
    Terminated { status: i32 },
    /// It has no processes, and the node in slot `by` records that its user has killed it.
    Killed { by: u32 },
    /// The home cannot go on with it, and no other node may.
    Failed,
    /// The home gives it up, so that any node may restart it.
    Fenced,
    /// The home could not start it, and leaves a restartable job to any node.
    Abandoned,
    /// The same, because its claim was not accepted. A rival may have started a run of this number.
    Unclaimed,
    /// Its processes are gone, with a reboot of the home or with the target of a move.
    Vanished,
    /// Another node has found that it is over, and cannot be restarted.
    GivenUp,
    /// Another node has found that the run of a service is over, and changes its settings.
    Homeless,
    /// It has ended long ago, and its home has dropped its record.
    Forgotten,
    /// Its record has outlived its grant.
    Revoked,
    /// It continues on a new home, as the next run.
    Moved,
    /// Its move was interrupted, and neither node can be running it.
    MoveClosed,
    /// A majority has stored its end.
    Confirmed,
    /// Its files could not be synced.
    SyncFailed(String),
    /// Output of its terminal could not be written to its log.
    LogFailed(String),
    /// The OOM killer has killed `count` of its processes so far on the node in `slot`.
    OomKilled { slot: u32, count: u64 },
    /// It has lost these processes, or their memory, and nothing repeats their work.
    ProcessesLost(Vec<LostProcess>),
    /// These are now its processes on another node whose loss no module would report.
    Orphans { node: String, pids: Vec<u32> },
}

/// What a node has to do after an event, besides replicating the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Kill the run's processes, before any other node can see the record and restart the job.
    Kill,
    /// Go back to the last checkpoint, because the next one would preserve a loss.
    RollBack,
    /// Write the record to the disk, because a restarted daemon could not reconstruct it.
    Store,
    /// Remove what is left of the run on all nodes.
    CleanUp,
    /// The same, but on the other nodes only for the runs before it.
    CleanUpEarlier,
    /// Have a majority store the end, and only then report it.
    Confirm,
    /// Log the event for the end.
    Report,
}

/// The effects of an event, in the order in which they have to be performed.
pub(crate) type Effects = &'static [Effect];

/// Why an event has not changed a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// A later run has begun.
    EarlierRun,
    /// It does not apply to the present state, for example because another event has come first.
    Inapplicable,
}

impl JobRecord {
    pub(crate) fn state(&self) -> JobState {
        self.life.0.state
    }

    /// The PID of its command, or 0 while there is none.
    pub(crate) fn main_pid(&self) -> u32 {
        self.life.0.main_pid
    }

    /// When it ended or was given up, RFC 3339.
    pub(crate) fn ended(&self) -> Option<&str> {
        self.life.0.ended.as_deref()
    }

    /// How often it has been restarted or its home has moved. This identifies the current run.
    pub(crate) fn restarts(&self) -> u32 {
        self.life.0.restarts
    }

    /// Grows with each change by the same home.
    pub(crate) fn revision(&self) -> u32 {
        self.life.0.revision
    }

    /// The exit status of its command, 128+n for a signal.
    pub(crate) fn status(&self) -> Option<i32> {
        self.life.0.status
    }

    /// Whether its end may be reported, and what has failed in its results.
    pub(crate) fn ending(&self) -> &Ending {
        &self.life.0.ending
    }

    /// How many of its processes the OOM killer has killed, by slot. The latest report is last.
    pub(crate) fn oom_kills(&self) -> &[(u32, u64)] {
        &self.life.0.oom_kills
    }

    /// Whether `pid` is the job's command, and its exit has not been handled yet.
    pub(crate) fn awaits_exit(&self, pid: u32) -> bool {
        self.state() == JobState::Running && self.main_pid() == pid
    }

    /// Whether the job is restarted if it is lost. It is not once its command has exited, nor while
    /// its home moves from or to a node that would not fence it.
    pub(crate) fn runs_again(&self) -> bool {
        self.restart == Restart::Exec
            && !self.has_exited_for_good()
            && (self.moving_to.is_none() || self.both_fence)
    }

    /// Handles an event of the run with the number `run`. A refused event changes nothing.
    pub(crate) fn apply(&mut self, run: u32, event: Event) -> Result<Effects, Refusal> {
        if run < self.restarts() {
            return Err(Refusal::EarlierRun);
        }
        if !self.accepts(&event) {
            return Err(Refusal::Inapplicable);
        }
        Ok(self.perform(event))
    }

    /// Like [`Self::apply`], for an event of the current run that leaves nothing to do. Returns
    /// whether it has applied.
    pub(crate) fn note(&mut self, event: Event) -> bool {
        self.apply(CURRENT_RUN, event).is_ok()
    }

    fn accepts(&self, event: &Event) -> bool {
        let state = self.state();
        let is_final = matches!(state, JobState::Ended | JobState::Lost);
        match *event {
            Event::Started { .. } | Event::Respawning | Event::RestartFailed { .. } => {
                state == JobState::Starting
            }
            Event::Exited { pid, .. } | Event::ExitedInMaintenance { pid } => self.awaits_exit(pid),
            Event::ExitedAtLender { .. } => self.lender().is_some(),
            Event::Replacing { pid } => {
                self.can_be_saved() && self.main_pid() == pid && self.moving_to.is_none()
            }
            Event::Stopping { .. } => matches!(state, JobState::Starting | JobState::Running),
            Event::Finished => state == JobState::Finishing,
            // A confirmed exit may have been reported.
            Event::Fenced => {
                !state.is_over()
                    && (!self.has_exited_for_good() || self.is_unconfirmed() || self.is_service())
            }
            Event::Terminated { .. }
            | Event::Failed
            | Event::Abandoned
            | Event::Unclaimed
            | Event::Vanished
            | Event::Forgotten => !state.is_over(),
            Event::StartFailed { .. } | Event::Killed { .. } => state != JobState::Ended,
            Event::GivenUp
            | Event::Homeless
            | Event::Revoked
            | Event::Moved
            | Event::MoveClosed => !is_final,
            Event::Confirmed => self.is_unconfirmed(),
            Event::SyncFailed(_) => true,
            Event::LogFailed(_) => self.ending().log_error.is_none(),
            Event::OomKilled { slot, count } => !self.oom_kills().contains(&(slot, count)),
            Event::ProcessesLost(ref all) => {
                !state.is_over() && all.iter().any(|it| self.is_new_loss(it))
            }
            Event::Orphans { ref node, ref pids } => {
                !state.is_over() && !self.has_orphans(node, pids)
            }
        }
    }

    fn perform(&mut self, event: Event) -> Effects {
        let life = &mut self.life.0;
        match event {
            Event::Started { pid } => {
                (life.state, life.main_pid, life.status) = (JobState::Running, pid, None);
            }
            Event::Exited { status, survives, .. } => return self.exit(status, survives),
            // Only a loss leads to a restart, and that has not repeated the work.
            Event::RestartFailed { status: 0 } => return self.exit(EXIT_NODE_LOST, false),
            Event::RestartFailed { status } => return self.exit(status, false),
            Event::ProcessesLost(processes) => return self.add_losses(processes),
            Event::Orphans { node, pids } => return self.set_orphans(node, pids),
            Event::Finished => return self.end(JobState::Ended),
            Event::Terminated { status } => {
                life.status.get_or_insert(status);
                return self.end_unconfirmed(JobState::Ended);
            }
            Event::Killed { by } => return self.kill(by),
            Event::Failed => return self.end_unconfirmed(JobState::Lost),
            Event::Fenced => return self.fence(),
            Event::Abandoned => return self.lose_run(),
            Event::Unclaimed => return self.lose_claim(),
            Event::Vanished => {
                let effects = self.lose_run();
                self.life.0.status = Some(EXIT_NODE_LOST);
                return effects;
            }
            Event::StartFailed { status } => {
                (life.state, life.status) = (JobState::Ended, Some(status));
            }
            Event::ExitedAtLender { status } => {
                (life.state, life.status) = (JobState::Finishing, Some(status));
            }
            Event::ExitedInMaintenance { .. } => life.main_pid = 0,
            Event::Replacing { .. } => {
                (life.state, life.main_pid, life.status) = (JobState::Starting, 0, None);
            }
            Event::Respawning => {
                (life.restarts, life.losses) = (life.restarts + 1, Losses::default())
            }
            Event::Stopping { status } => {
                (life.state, life.main_pid) = (JobState::Starting, 0);
                life.status = status.or(life.status);
            }
            Event::GivenUp => {
                (life.state, life.status) = (JobState::Lost, Some(EXIT_NODE_LOST));
                life.ending.unconfirmed_run = None;
            }
            Event::Homeless => (life.state, life.main_pid) = (JobState::Fenced, 0),
            Event::Forgotten => life.state = JobState::Ended,
            Event::Revoked => {
                (life.state, life.ending.unconfirmed_run) = (JobState::Ended, None);
                life.status.get_or_insert(EXIT_NODE_LOST);
            }
            Event::Moved => self.arrive(),
            Event::MoveClosed => self.close_move(),
            Event::Confirmed => life.ending.unconfirmed_run = None,
            Event::SyncFailed(why) => life.ending.sync_error = Some((life.restarts, why)),
            Event::LogFailed(why) => life.ending.log_error = Some(why),
            Event::OomKilled { slot, count } => {
                life.oom_kills.retain(|(of, _)| *of != slot);
                life.oom_kills.push((slot, count));
            }
        }
        &[]
    }

    fn arrive(&mut self) {
        let life = &mut self.life.0;
        life.restarts += 1;
        // All of its processes were gathered for the move.
        life.losses.forget_orphans();
        (self.moves, self.moved_in_run) = (self.moves + 1, life.restarts);
    }

    fn close_move(&mut self) {
        let life = &mut self.life.0;
        // The target may have stored a record of the next run, which has to be superseded.
        (life.state, life.restarts) = (JobState::Fenced, life.restarts + 1);
        life.revision = life.revision.saturating_add(REVISION_LEAD);
        self.cancel_move();
    }

    fn exit(&mut self, status: i32, survives: bool) -> Effects {
        (self.life.0.state, self.life.0.status) = (JobState::Finishing, Some(status));
        self.withhold_success();
        self.checkpoints.surviving_run = survives.then_some(self.restarts());
        if self.has_exited_for_good() {
            self.require_confirmation();
        }
        self.confirmation()
    }

    fn kill(&mut self, by: u32) -> Effects {
        let state = self.state();
        self.note_kill(by);
        if self.home == by && !state.is_over() {
            self.life.0.status.get_or_insert(KILLED);
            return self.end_unconfirmed(JobState::Ended);
        }
        // No node restarts a lost job.
        if state != JobState::Lost {
            self.require_confirmation();
        }
        (self.life.0.state, self.life.0.status) = (JobState::Ended, Some(KILLED));
        self.confirmation()
    }

    fn confirmation(&self) -> Effects {
        if self.is_unconfirmed() {
            &[Effect::Confirm]
        } else {
            &[]
        }
    }

    fn lose_run(&mut self) -> Effects {
        if self.runs_again() {
            self.fence()
        } else {
            self.end_unconfirmed(JobState::Lost)
        }
    }

    fn lose_claim(&mut self) -> Effects {
        self.lose_run();
        match (self.state(), self.is_unconfirmed()) {
            (JobState::Fenced, _) => {
                &[Effect::Kill, Effect::Store, Effect::CleanUpEarlier, Effect::Report]
            }
            (_, true) => &[Effect::Store, Effect::CleanUpEarlier, Effect::Confirm],
            (_, false) => &[Effect::Store, Effect::CleanUpEarlier, Effect::Report],
        }
    }

    fn fence(&mut self) -> Effects {
        if self.is_unconfirmed() {
            (self.life.0.ending.unconfirmed_run, self.life.0.status) = (None, None);
        }
        self.life.0.state = JobState::Fenced;
        &[Effect::Kill, Effect::Store, Effect::CleanUp, Effect::Report]
    }

    /// An end that the other nodes have no reason to expect.
    fn end_unconfirmed(&mut self, state: JobState) -> Effects {
        self.require_confirmation();
        self.end(state)
    }

    /// The record is stored before the init exits, or a restarted daemon would take the job for
    /// lost.
    fn end(&mut self, state: JobState) -> Effects {
        self.life.0.state = state;
        if self.is_unconfirmed() {
            &[Effect::Store, Effect::CleanUp, Effect::Confirm]
        } else {
            &[Effect::Store, Effect::CleanUp, Effect::Report]
        }
    }

    /// Hides the end that is being recorded, if a node that misses it would restart the job. The
    /// stop of a service has its own commit.
    fn require_confirmation(&mut self) {
        if self.restart == Restart::Exec && !self.is_service() {
            self.life.0.ending.unconfirmed_run = Some(self.restarts());
        }
    }

    /// Counts a change, and notes the time if the job has just ended. Only the node that changes a
    /// record does this, so that all nodes agree on which records are the oldest.
    pub(crate) fn revise(&mut self, now: impl FnOnce() -> String) {
        let life = &mut self.life.0;
        life.revision += 1;
        if matches!(life.state, JobState::Ended | JobState::Lost) {
            life.ended.get_or_insert_with(now);
        }
    }

    /// Makes the next revision supersede another node's record of this run.
    pub(crate) fn overtake(&mut self, other_revision: u32) {
        self.life.0.revision = self.revision().max(other_revision);
    }

    /// The record of the run that follows this one on `home`. It restores `checkpoint`, of which
    /// that node has a copy, or else starts the command again. The log has yet to grant it.
    pub(crate) fn next_run(&self, home: u32, checkpoint: Option<Stored>) -> Self {
        // The target of an interrupted move may have used the next number.
        let run = self.restarts() + 1 + u32::from(self.moving_to.is_some());
        let life = Fields { restarts: run, revision: self.revision() + 1, ..Fields::default() };
        let mut next = Self {
            life: Life(life),
            home,
            moving_to: None,
            both_fence: false,
            files: self.files.at_rest(),
            ..self.clone()
        };
        let Some(mut last) = checkpoint else {
            // It writes to a new log on its new home.
            (next.has_log, next.output_dropped) = (true, false);
            (next.has_terminal, next.hostname) = (false, None);
            return next;
        };
        // The checkpoint has the log, with whatever is missing from it.
        next.life.0.ending.log_error.clone_from(&self.ending().log_error);
        if !last.holders.contains(&home) {
            last.holders.push(home);
        }
        let restored = Restored { run, number: last.number, log_len: last.log_len };
        (next.checkpoints.restored, next.checkpoints.last) = (Some(restored), Some(last));
        next.checkpoints.final_log = None;
        next.life.0.losses = self.losses_after_restore(&next);
        next
    }
}

/// Lets tests set up any state without the events that lead to it.
#[cfg(test)]
impl JobRecord {
    pub(crate) fn forge(&mut self) -> &mut Fields {
        &mut self.life.0
    }

    pub(crate) fn forged(mut self, change: impl FnOnce(&mut Fields)) -> Self {
        change(self.forge());
        self
    }

    pub(crate) fn in_state(self, state: JobState) -> Self {
        self.forged(|it| it.state = state)
    }

    pub(crate) fn in_run(self, run: u32) -> Self {
        self.forged(|it| it.restarts = run)
    }
}
