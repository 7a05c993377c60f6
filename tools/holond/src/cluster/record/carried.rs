//! What a job's record says about the directories that the job carries.

use super::{JobRecord, JobState};
use crate::config::Config;
use crate::host::restrictions::Restrictions;
use holon_api::arg::Arg;
use holon_api::rows::CarriedRow;
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// A directory that is copied to each new home of a job, and into its checkpoints.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Carried {
    /// The path of the original, without symbolic links. The job sees a copy at the same path.
    pub(crate) path: Arg,
    /// The slot of the node that has the original. A job from a checkpoint file may have none.
    pub(crate) node: Option<u32>,
    /// Whether the job shares the original with others, and has taken only some of its entries.
    pub(crate) is_partial: bool,
    /// The slot of the node whose private copy is up to date, or `None` if the original is.
    pub(crate) copy_on: Option<u32>,
    /// Whether that copy is a lost run's, although the job counts as ended since it was killed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_lost: bool,
    /// Why that copy has not been written back.
    pub(crate) problem: Option<String>,
    /// What the last write-back or rollback has replaced and removed, how to get that back, and
    /// what it has left alone in doubt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) changes: Option<String>,
    /// What the mount of the original forbids.
    #[serde(default, skip_serializing_if = "Restrictions::is_none")]
    pub(crate) restrictions: Restrictions,
}

impl Carried {
    /// An original on the node in slot `node`.
    pub(crate) fn new(path: &Path, node: u32, is_partial: bool) -> Self {
        Self {
            path: path.as_os_str().into(),
            node: Some(node),
            is_partial,
            copy_on: None,
            is_lost: false,
            problem: None,
            changes: None,
            restrictions: Restrictions::default(),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        Path::new(OsStr::from_bytes(self.path.as_bytes()))
    }

    /// [`Self::changes`], with the directory.
    pub(crate) fn changes_note(&self) -> Option<String> {
        Some(format!("in {}, {}", self.path().display(), self.changes.as_ref()?))
    }

    pub(crate) fn row(&self, config: &Config) -> CarriedRow {
        CarriedRow {
            path: self.path.to_lossy(),
            node: self.node.map(|slot| config.name(slot)),
            partial: self.is_partial,
            copy_on: self.copy_on.map(|slot| config.name(slot)),
            problem: self.problem.clone(),
            changes: self.changes.clone(),
        }
    }
}

impl JobRecord {
    /// Whether the node in this slot has the only current copy of one of the job's directories.
    pub(crate) fn has_copy_on(&self, slot: u32) -> bool {
        self.carried.iter().any(|it| it.copy_on == Some(slot))
    }

    /// The one of these nodes on which the job's command can start again: that with the current
    /// copies, or else that with the originals.
    pub(crate) fn node_with_directories(&self, slots: impl Iterator<Item = u32>) -> Option<u32> {
        let has_all =
            |slot: &u32| self.carried.iter().all(|it| [it.copy_on, it.node].contains(&Some(*slot)));
        slots.filter(has_all).max_by_key(|slot| self.has_copy_on(*slot))
    }

    /// Whether the original of one of the job's directories is out of date.
    pub(crate) fn has_copies(&self) -> bool {
        self.carried.iter().any(|it| it.copy_on.is_some())
    }

    /// Whether its copies may be incomplete, so that they are written back only on request.
    pub(crate) fn has_lost_copies(&self) -> bool {
        self.state() == JobState::Lost || self.carried.iter().any(|it| it.is_lost)
    }

    /// Must be called before the node in slot `by` marks a job without processes as ended. Another
    /// node than the home does that only if the home is down.
    pub(crate) fn note_kill(&mut self, by: u32) {
        let is_lost = match self.state() {
            JobState::Ended => false,
            JobState::Running | JobState::Finishing => self.home != by,
            JobState::Starting | JobState::Fenced | JobState::Lost => true,
        };
        self.carried.iter_mut().for_each(|it| it.is_lost |= is_lost && it.copy_on.is_some());
    }

    /// The directories of the node in slot `node` whose copies will be written back unasked.
    pub(crate) fn awaited_on(&self, node: u32) -> impl Iterator<Item = &Carried> {
        let is_kept = self.has_lost_copies();
        self.carried.iter().filter(move |it| {
            !is_kept && it.node == Some(node) && it.copy_on.is_some() && it.problem.is_none()
        })
    }

    /// Whether the write-back of a copy has failed.
    pub(crate) fn has_conflict(&self) -> bool {
        self.carried.iter().any(|it| it.copy_on.is_some() && it.problem.is_some())
    }

    /// Tells the user of a job that has ended or is lost why its results are not in their original
    /// directories, and what has been replaced or removed there.
    pub(crate) fn results_note(&self) -> Option<String> {
        let copies = self.carried.iter().filter(|it| it.copy_on.is_some());
        let kept = copies.min_by_key(|it| it.problem.is_none()).map(|it| self.why_kept(it));
        let changes = self.carried.iter().filter_map(Carried::changes_note);
        let all: Vec<_> = kept.into_iter().chain(changes).collect();
        (!all.is_empty()).then(|| all.join("; "))
    }

    fn why_kept(&self, kept: &Carried) -> String {
        let (job, path) = (self.job, kept.path().display());
        let retry = |what| format!(", and `clusterctl files recover job-{job}` {what}");
        let (why, retry) = match (&kept.problem, kept.node) {
            (_, None) => ("no node has the original", String::new()),
            (Some(problem), _) => (problem.as_str(), retry("tries again")),
            _ if self.has_lost_copies() => ("they may be incomplete", retry("writes them")),
            _ => ("that will be done when its node is up", String::new()),
        };
        format!(
            "its results were not written to {path} ({why}); \
             `clusterctl job fetch {job}` gets them{retry}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;

    #[test]
    fn a_restart_needs_the_copy_or_the_original() {
        let away = Carried { copy_on: Some(1), ..Carried::new(Path::new("/work"), 2, false) };
        let job = JobRecord { carried: vec![away], ..record(3, 1) };
        let among = |slots: &[u32]| job.node_with_directories(slots.iter().copied());
        assert_eq!([among(&[0, 1, 2]), among(&[0, 2]), among(&[0])], [Some(1), Some(2), None]);
    }
}
