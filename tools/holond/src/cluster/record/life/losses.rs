//! What a run has lost to failures of the cluster, and what follows from that.

use super::{Effect, Effects, JobRecord, JobState};
use holon_api::rows::{LossCause, LossRow, LostProcess};
use holon_api::EXIT_NODE_LOST;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The most lost processes that a record names, and the most orphans for each node.
pub(crate) const NAMED_MAX: usize = 64;

/// The losses of one attempt to do a job's work.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Losses {
    /// See [`JobRecord::attempt`]. Release 0.3.0 copies this field into the record of the next one.
    attempt: u32,
    /// The number of the last checkpoint before the first loss, or 0.
    last_intact: u64,
    lost: LossRow,
    /// For each other node, the processes that no surrogate stands for, even through an ancestor.
    /// No module would report their loss.
    orphans: BTreeMap<String, Vec<u32>>,
}

impl Losses {
    pub(super) fn forget_orphans(&mut self) {
        self.orphans.clear();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lost.is_empty() && self.orphans.is_empty()
    }
}

impl JobRecord {
    /// How often its work has begun again. A move of its home does not count.
    fn attempt(&self) -> u32 {
        self.restarts().saturating_sub(self.moves)
    }

    fn losses(&self) -> Option<&Losses> {
        Some(&self.life.0.losses).filter(|it| it.attempt == self.attempt())
    }

    fn losses_mut(&mut self) -> &mut Losses {
        if self.losses().is_none() {
            self.life.0.losses = Losses { attempt: self.attempt(), ..Losses::default() };
        }
        &mut self.life.0.losses
    }

    /// What it has lost since it was last started or restored, if anything.
    pub(crate) fn lost(&self) -> Option<&LossRow> {
        self.losses().map(|it| &it.lost).filter(|it| !it.is_empty())
    }

    /// Whether a failure of the cluster has killed this process.
    pub(crate) fn has_lost(&self, pid: u32) -> bool {
        let is_it = |it: &LostProcess| it.cause != LossCause::Memory && is_process(it, pid);
        self.lost().is_some_and(|lost| lost.processes.iter().any(is_it))
    }

    /// The PIDs of its orphans, by the name of their node.
    pub(crate) fn orphans(&self) -> impl Iterator<Item = (&String, &Vec<u32>)> {
        self.losses().into_iter().flat_map(|it| &it.orphans)
    }

    /// Whether it is for its own programs to say if a lost process matters.
    pub(crate) fn keeps_status(&self) -> bool {
        self.accepts_loss || self.is_login || self.is_service()
    }

    /// Whether it has lost work that another run would repeat. A job with periodic checkpoints goes
    /// back at once. Any other has to let its command exit first, which may have to clean up.
    pub(crate) fn has_work_to_repeat(&self) -> bool {
        let Some(losses) = self.losses().filter(|it| !it.lost.is_empty()) else { return false };
        self.checkpoints.every_ms.is_some()
            || !self.keeps_status() && self.checkpoints.number() <= losses.last_intact
    }

    /// Whether it has periodic checkpoints, and has lost something since it last went back to one.
    pub(crate) fn awaits_rollback(&self) -> bool {
        self.checkpoints.every_ms.is_some() && self.lost().is_some()
    }

    /// The losses with which `next`, a restore of this job, begins. A checkpoint that its user has
    /// taken after a loss lacks the lost work too.
    pub(super) fn losses_after_restore(&self, next: &Self) -> Losses {
        let is_damaged = |it: &&Losses| {
            self.checkpoints.every_ms.is_none() && next.checkpoints.number() > it.last_intact
        };
        let keep = |it: &Losses| Losses {
            attempt: next.attempt(),
            orphans: BTreeMap::new(),
            ..it.clone()
        };
        self.losses().filter(is_damaged).map(keep).unwrap_or_default()
    }

    pub(super) fn is_new_loss(&self, process: &LostProcess) -> bool {
        self.lost().is_none_or(|lost| !lost.processes.contains(process))
    }

    pub(super) fn add_losses(&mut self, processes: Vec<LostProcess>) -> Effects {
        let (checkpoint, main_pid) = (self.checkpoints.number(), self.main_pid());
        let Losses { lost, last_intact, .. } = self.losses_mut();
        if lost.is_empty() {
            *last_intact = checkpoint;
        }
        for process in processes {
            if !lost.processes.contains(&process) {
                lost.processes.push(process);
            }
            if lost.processes.len() > NAMED_MAX {
                // The loss of the command decides on the job's status, and has to stay.
                let oldest = lost.processes.iter().position(|it| !is_process(it, main_pid));
                lost.processes.remove(oldest.unwrap_or(0));
                lost.omitted = lost.omitted.saturating_add(1);
            }
        }
        self.withhold_success();
        match self.checkpoints.every_ms {
            Some(_) => &[Effect::RollBack, Effect::Store],
            None => &[Effect::Store],
        }
    }

    pub(super) fn has_orphans(&self, node: &str, pids: &[u32]) -> bool {
        let known = self.orphans().find(|(of, _)| *of == node);
        known.map_or(&[][..], |(_, known)| known) == pids
    }

    pub(super) fn set_orphans(&mut self, node: String, mut pids: Vec<u32>) -> Effects {
        pids.truncate(NAMED_MAX);
        let orphans = &mut self.losses_mut().orphans;
        if pids.is_empty() {
            orphans.remove(&node);
        } else {
            orphans.insert(node, pids);
        }
        &[Effect::Store]
    }

    /// Replaces the status 0 of a command whose job has lost work. That is done in the record, so
    /// that nodes with an older release report it too.
    pub(super) fn withhold_success(&mut self) {
        let has_succeeded = self.state() == JobState::Finishing && self.status() == Some(0);
        if has_succeeded && self.lost().is_some() && !self.keeps_status() {
            self.life.0.status = Some(EXIT_NODE_LOST);
        }
    }
}

fn is_process(lost: &LostProcess, pid: u32) -> bool {
    lost.process.is_some_and(|it| it.pid == pid)
}
