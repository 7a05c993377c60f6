//! What the daemon remembers about each job between its checkpoints. None of it has to survive a
//! restart, after which the next checkpoint begins a new file.

use crate::checkpoint::save;
use crate::cluster::record::checkpoints::{FileId, Stored, Unprotected};
use crate::cluster::record::JobRecord;
use crate::host::time::age;
use crate::job_files::Progress;
use ckpt::cpu::Features;
use holon_checkpoint_file::Writer;
use holon_cluster_state::stream::Stream;
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The shortest interval at which all blocks of the copies are verified.
pub(super) const SCRUB_TIME: Duration = Duration::from_secs(60);

/// The entries by job. A thread holds a clone of one while it works on the job, or waits to.
#[derive(Default)]
pub(crate) struct State {
    entries: Mutex<HashMap<u32, Arc<Entry>>>,
    /// The tandem jobs that have their thread.
    pub(super) in_tandem: Mutex<HashSet<u32>>,
    /// The jobs whose restore has been rehearsed since their home went down.
    pub(super) rehearsed: Mutex<HashSet<u32>>,
}

#[derive(Default)]
pub(crate) struct Entry {
    /// Serializes the checkpoints, repairs and restores of a job. Taken before the job's turn.
    work: Mutex<Work>,
    progress: Mutex<Option<String>>,
}

#[derive(Default)]
pub(crate) struct Work {
    /// The start time of the job and the run to which the rest applies.
    run: (String, u32),
    pub(crate) chain: Option<Chain>,
    pub(super) live: Option<Live>,
    pub(super) next_checkpoint: Timer,
    /// How many periodic checkpoints in a row have failed.
    pub(crate) failures: u32,
    pub(super) next_check: Timer,
    pub(super) next_scrub: Timer,
    /// The nodes that were up and not cordoned at the last check of the copies.
    open_nodes: Vec<u32>,
    /// Set when the replica stays on a cordoned node because no other could get the job's software.
    /// A change of `open_nodes` clears it, so each causes at most one early checkpoint.
    pub(super) is_stranded: bool,
    /// Set while this node declines to take the job over, with the reason.
    pub(crate) refusal: Option<(Timer, String)>,
    /// The checkpoint that a restore has shown not to suit this node's CPU, with the reason. It
    /// applies to all runs of the job.
    pub(super) misfit: Option<(u64, String)>,
    /// Why the replica is unsuitable, once that has been logged.
    pub(super) unsuitable_replica: Option<Unprotected>,
    /// The CPUs of the lenders that did not get the job, once that has been logged.
    pub(crate) unsuitable_lenders: Vec<Features>,
}

/// The file to which the next checkpoint is appended.
pub(crate) struct Chain {
    pub(crate) file: FileId,
    pub(crate) writer: Writer,
    pub(super) memo: save::Memo,
    /// What has been replicated ahead of the file's first checkpoint. No record names it.
    pub(super) seed: Option<Stored>,
}

/// A stream that this daemon has entered into the log, and in which nothing has failed.
pub(super) struct Live {
    pub(super) stream: Stream,
    /// When the other nodes are next told of its commits.
    pub(super) announcement: Timer,
}

/// A deadline that cannot overflow, whatever interval a user chooses. By default it has passed.
#[derive(Clone, Copy, Default)]
pub(crate) struct Timer(Option<(Instant, Duration)>);

impl Timer {
    pub(crate) fn after(time: Duration) -> Self {
        Self(Some((Instant::now(), time)))
    }

    /// How long ago it has expired, if it has.
    pub(super) fn overdue(self) -> Option<Duration> {
        self.0.map_or(Some(Duration::MAX), |(start, time)| start.elapsed().checked_sub(time))
    }

    pub(crate) fn is_due(self) -> bool {
        self.overdue().is_some()
    }
}

impl Work {
    /// Makes the check of the copies due if the nodes that can hold one have changed.
    pub(super) fn follow_nodes(&mut self, open: &[u32]) {
        if self.open_nodes != open {
            (self.open_nodes, self.next_check) = (open.into(), Timer::default());
            self.is_stranded = false;
        }
    }

    /// Starts afresh if `record` is of another run than before.
    pub(super) fn follow(&mut self, record: &JobRecord) {
        let run = (record.started.clone(), record.restarts());
        if self.run == run {
            return;
        }
        // A restored job has made no progress yet, and an immediate checkpoint would let a job that
        // keeps crashing its node escape the limit on restores.
        let unsaved = record.checkpoints.last.as_ref().map_or(Duration::MAX, |last| {
            let restored = record.is_restored_run().then(|| age(record.at_home_since()));
            age(&last.taken).min(restored.unwrap_or(Duration::MAX))
        });
        let wait = record.checkpoints.interval().unwrap_or_default().saturating_sub(unsaved);
        let (next_checkpoint, next_scrub) = (Timer::after(wait), Timer::after(SCRUB_TIME));
        let misfit = self.misfit.take().filter(|_| self.run.0 == run.0);
        *self = Self { run, next_checkpoint, next_scrub, misfit, ..Self::default() };
    }
}

impl Entry {
    /// Runs `step` when no other thread works on the job.
    pub(crate) fn work<T>(&self, step: impl FnOnce(&mut Work, Progress<'_>) -> T) -> T {
        let mut work = self.work.lock();
        let result = step(&mut work, &|line| *self.progress.lock() = Some(line));
        *self.progress.lock() = None;
        result
    }
}

fn is_busy(entry: &Arc<Entry>) -> bool {
    Arc::strong_count(entry) > 1
}

impl State {
    pub(crate) fn entry(&self, job: u32) -> Arc<Entry> {
        self.entries.lock().entry(job).or_default().clone()
    }

    /// Runs `look`, which must not block, unless a thread works on the job.
    pub(super) fn if_idle<T>(&self, job: u32, look: impl FnOnce(&mut Work) -> T) -> Option<T> {
        let mut entries = self.entries.lock();
        let entry = Arc::get_mut(entries.entry(job).or_default())?;
        Some(look(entry.work.get_mut()))
    }

    /// The jobs on which a thread works.
    pub(super) fn busy(&self) -> Vec<u32> {
        self.entries
            .lock()
            .iter()
            .filter(|(_, entry)| is_busy(entry))
            .map(|(job, _)| *job)
            .collect()
    }

    /// Forgets the idle jobs other than these.
    pub(crate) fn retain(&self, jobs: &[u32]) {
        self.entries.lock().retain(|job, entry| is_busy(entry) || jobs.contains(job));
    }

    /// What is being done for a job, if anything.
    pub(crate) fn progress(&self, job: u32) -> Option<String> {
        let entries = self.entries.lock();
        let line = entries.get(&job).filter(|entry| is_busy(entry))?.progress.lock().clone();
        Some(line.unwrap_or_else(|| "checking its checkpoints".into()))
    }
}
