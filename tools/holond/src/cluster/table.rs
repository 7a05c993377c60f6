//! The table of all jobs known to this node, and the state of job number allocation.

mod layout;
pub(crate) mod merge;
pub(crate) mod store;

use super::record::checkpoints::Stored;
use super::record::life::{Effects, Event, CURRENT_RUN};
use super::record::{JobRecord, JobState};
use crate::host::time::now_rfc3339;
use crossbeam_channel::{bounded, Receiver, Sender};
use holon_api::arg;
use holon_api::id::SLOTS_MAX;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The most ended jobs whose records are kept. Jobs with and without a log are counted
/// separately, so that frequent logins do not push out the results of detached jobs.
const ENDED_MAX: usize = 256;
/// After this many changes, every watcher is notified.
const TELL_ALL_EVERY: u64 = 256;
/// Numbers from here on are allocated without a quorum, a million for each slot. The ordinary
/// numbers below wrap around.
const LONELY_FIRST: u32 = holon_cluster_state::JOB_NUMBER_MAX + 1;
const LONELY_PER_SLOT: u32 = 1_000_000;
/// How many ordinary numbers there are, from 1 on.
const ORDINARY_COUNT: u32 = LONELY_FIRST - 1;

const _: () = {
    let lonely = LONELY_PER_SLOT as u64 * SLOTS_MAX as u64;
    assert!(LONELY_FIRST as u64 + lonely <= u32::MAX as u64);
};

/// Job records by job number.
///
/// A record is only replaced by a newer one. `last_number`, the latest quorum-allocated number
/// seen, only advances.
#[derive(Debug, Default)]
pub(crate) struct JobTable {
    records: BTreeMap<u32, JobRecord>,
    last_number: u32,
    /// The numbers of the jobs that wait in this node's queue, and have no record yet.
    reserved: BTreeSet<u32>,
    /// By slot, the highest number from its own range that may be only in the history by now.
    lonely_max: BTreeMap<u32, u32>,
    /// The wait status, by job and PID, of commands that exited before their start was recorded.
    early_exits: BTreeMap<(u32, u32), i32>,
    /// The channels that are notified of changes.
    watchers: Vec<Watcher>,
    generation: u64,
}

struct Watcher {
    news: Sender<()>,
    is_wanted: Box<dyn Fn(&JobRecord) -> bool + Send>,
}

impl fmt::Debug for Watcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watcher").finish_non_exhaustive()
    }
}

impl JobTable {
    /// Looks up a job's record.
    pub(crate) fn get(&self, job: u32) -> Option<&JobRecord> {
        self.records.get(&job)
    }

    /// A counter that increases with every change of a record.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns a channel that is notified after changes. Notifications are coalesced.
    pub(crate) fn watch(&mut self) -> Receiver<()> {
        self.watch_if(|_| true)
    }

    /// Like [`Self::watch`], for the changes that leave a record for which `is_wanted` holds. A
    /// record changes many times in a job's life, and each change would wake all watchers.
    pub(crate) fn watch_if(
        &mut self,
        is_wanted: impl Fn(&JobRecord) -> bool + Send + 'static,
    ) -> Receiver<()> {
        let (news, receiver) = bounded(1);
        self.watchers.push(Watcher { news, is_wanted: Box::new(is_wanted) });
        receiver
    }

    /// Notifies the watchers without blocking. One that has a pending notification needs no other.
    fn tell(&mut self, job: u32) {
        self.generation += 1;
        // Only a notification shows that nobody listens any more, so all get one now and then.
        let record =
            self.records.get(&job).filter(|_| !self.generation.is_multiple_of(TELL_ALL_EVERY));
        self.watchers.retain(|it| {
            let is_due = record.is_none_or(|record| (it.is_wanted)(record));
            let is_gone = || it.news.try_send(()).is_err_and(|error| error.is_disconnected());
            !(is_due && is_gone())
        });
    }

    /// All records, ordered by job number.
    pub(crate) fn all(&self) -> impl Iterator<Item = &JobRecord> {
        self.records.values()
    }

    /// Merges a record. Returns true if it was newer than the known one.
    pub(crate) fn merge(&mut self, record: JobRecord) -> bool {
        let known = self.records.get(&record.job);
        if known.is_some_and(|known| !record.is_newer_than(known)) {
            return false;
        }
        self.note_number(record.job);
        let mut record = record;
        record.drop_unneeded();
        // A record from an earlier version may have a whole script as its command.
        record.command = arg::shortened(record.command);
        let job = record.job;
        self.records.insert(job, record);
        self.forget_old(true);
        self.forget_old(false);
        self.tell(job);
        true
    }

    /// Changes a job and returns the record to replicate; `None` unless `own` is still its home.
    pub(crate) fn change_own(
        &mut self,
        own: u32,
        job: u32,
        change: impl FnOnce(&mut JobRecord),
    ) -> Option<JobRecord> {
        self.get(job).filter(|record| record.home == own)?;
        self.change(job, change)
    }

    /// Changes a job and returns the record to replicate.
    pub(crate) fn change(
        &mut self,
        job: u32,
        change: impl FnOnce(&mut JobRecord),
    ) -> Option<JobRecord> {
        let record = self.records.get_mut(&job)?;
        change(record);
        record.revise(now_rfc3339);
        record.drop_unneeded();
        let changed = record.clone();
        self.tell(job);
        Some(changed)
    }

    /// Passes an event of the run `run` to a job's state machine. Returns the record to replicate
    /// and the effects, or `None` if the event is refused or `own` is no longer the job's home.
    pub(crate) fn apply(
        &mut self,
        own: u32,
        (job, run): (u32, u32),
        event: Event,
    ) -> Option<(JobRecord, Effects)> {
        let record = self.records.get_mut(&job).filter(|record| record.home == own)?;
        let effects = record.apply(run, event).ok()?;
        Some((self.change(job, |_| ())?, effects))
    }

    /// Records a checkpoint that a stream has committed. The record keeps its revision, because a
    /// peer must not see one that the home would use again after a power cut.
    pub(crate) fn advance_stream(&mut self, job: u32, last: Stored) {
        let Some(record) = self.records.get_mut(&job) else { return };
        let has_output = std::mem::replace(&mut record.checkpoints.released, last.log) != last.log;
        record.checkpoints.last = Some(last);
        if has_output {
            self.tell(job);
        }
    }

    /// Counts the claim of a service's run as a failed start. The caller goes on to fence the run,
    /// and a second new revision would let this record overtake that of a rival who has won.
    pub(crate) fn note_failed_claim(&mut self, claimed: &JobRecord, why: String) {
        if let Some(record) = self.records.get_mut(&claimed.job).filter(|it| *it == claimed) {
            record.change_service(|it| it.note_failure(claimed.home, false, why));
        }
    }

    /// Handles the exit of a command on its home, and returns whether it was the job's first
    /// process. If its start has not been recorded yet, the exit is saved until then.
    pub(crate) fn command_ended(&mut self, own: u32, job: u32, pid: u32, status: i32) -> bool {
        let ours = |r: &&JobRecord| r.home == own && !r.state().is_over();
        let Some(record) = self.records.get(&job).filter(ours) else {
            return false;
        };
        if record.state() == JobState::Starting {
            self.early_exits.insert((job, pid), status);
            return false;
        }
        record.state() == JobState::Running && record.main_pid() == pid
    }

    /// The PID of a command that has exited before its start was recorded.
    pub(crate) fn early_exit(&self, job: u32) -> Option<u32> {
        self.early_exits.keys().find(|(of, _)| *of == job).map(|(_, pid)| *pid)
    }

    /// Forgets the early exits of a job. A restored command has the PID of its predecessor.
    pub(crate) fn forget_exits(&mut self, job: u32) {
        self.early_exits.retain(|(of, _), _| *of != job);
    }

    /// Records that a job's command is about to be replaced, and has no PID yet. Returns `None` if
    /// the run of the `previous` command is ending or has been replaced, or if the home is moving.
    pub(crate) fn run_is_replaced(
        &mut self,
        own: u32,
        job: u32,
        previous: u32,
    ) -> Option<JobRecord> {
        let (record, _) =
            self.apply(own, (job, CURRENT_RUN), Event::Replacing { pid: previous })?;
        self.forget_exits(job);
        Some(record)
    }

    /// Like [`Self::run_is_replaced`], but only if the exit of the command has not been handled.
    pub(crate) fn command_starts(
        &mut self,
        own: u32,
        job: u32,
        previous: u32,
    ) -> Option<JobRecord> {
        self.get(job).filter(|record| record.awaits_exit(previous))?;
        self.run_is_replaced(own, job, previous)
    }

    /// Records that a job's command has started. Returns the record, and the wait status if it has
    /// already exited. Returns `None` if the job has ended or has another home by now.
    pub(crate) fn command_started(
        &mut self,
        own: u32,
        job: u32,
        pid: u32,
    ) -> Option<(JobRecord, Option<i32>)> {
        let early = self.early_exits.remove(&(job, pid));
        self.forget_exits(job);
        let (record, _) = self.apply(own, (job, CURRENT_RUN), Event::Started { pid })?;
        Some((record, early))
    }

    /// The next ordinary number that is not known to be in use.
    pub(crate) fn next_number(&self) -> u32 {
        let after = |job: u32| job % ORDINARY_COUNT + 1;
        let mut job = after(self.last_number);
        while !self.is_free(job) {
            job = after(job);
        }
        job
    }

    /// The next number for a node without a quorum. It comes from the node's own range, so that
    /// another partition cannot allocate the same one.
    pub(crate) fn next_lonely_number(&self, slot: u32) -> u32 {
        let first = LONELY_FIRST + slot * LONELY_PER_SLOT;
        let range = first..first + LONELY_PER_SLOT;
        let last = self.records.range(range.clone()).next_back().map(|it| it.0);
        let last = last.max(self.lonely_max.get(&slot).filter(|it| **it + 1 < range.end));
        let next = last.map_or(first, |job| job + 1);
        let found = (next..range.end).chain(range).find(|job| self.is_free(*job));
        // There are more numbers than a node could have jobs.
        found.unwrap_or(first)
    }

    fn is_free(&self, job: u32) -> bool {
        !self.records.contains_key(&job) && !self.is_reserved(job)
    }

    /// Keeps a number for a job that waits in the queue. Returns false if it is in use.
    pub(crate) fn reserve(&mut self, job: u32) -> bool {
        self.note_number(job);
        self.note_number_of_history(job);
        self.is_free(job) && self.reserved.insert(job)
    }

    /// Keeps a node without a quorum from giving this number to its next job.
    pub(crate) fn note_number_of_history(&mut self, job: u32) {
        if let Some(offset) = job.checked_sub(LONELY_FIRST) {
            let highest = self.lonely_max.entry(offset / LONELY_PER_SLOT).or_default();
            *highest = job.max(*highest);
        }
    }

    /// The job with this number no longer waits.
    pub(crate) fn release(&mut self, job: u32) {
        self.reserved.remove(&job);
    }

    pub(crate) fn is_reserved(&self, job: u32) -> bool {
        self.reserved.contains(&job)
    }

    /// How many jobs wait in this node's queue.
    pub(crate) fn waiting(&self) -> usize {
        self.reserved.len()
    }

    /// The latest ordinary number known.
    pub(crate) fn last_number(&self) -> u32 {
        self.last_number
    }

    /// Records that a number is in use.
    pub(crate) fn note_number(&mut self, job: u32) {
        if holon_cluster_state::is_ahead(job, self.last_number) {
            self.last_number = job;
        }
    }

    /// The jobs of a home that have not ended.
    pub(crate) fn alive_at(&self, home: u32) -> Vec<JobRecord> {
        let alive = |r: &&JobRecord| r.home == home && !r.state().is_over();
        self.records.values().filter(alive).cloned().collect()
    }

    /// The jobs of the group with this ID, including those that have ended.
    pub(crate) fn members(&self, id: &str) -> Vec<JobRecord> {
        self.records.values().filter(|it| it.is_member_of(id)).cloned().collect()
    }

    /// Whether so many jobs have ended since this one was started that its own end may have been
    /// forgotten.
    pub(crate) fn may_have_forgotten(&self, record: &JobRecord) -> bool {
        let is_later = |it: &&JobRecord| {
            matches!(it.state(), JobState::Ended | JobState::Lost)
                && it.ended().unwrap_or(&it.started) >= record.started.as_str()
        };
        self.records.values().filter(is_later).count() >= ENDED_MAX
    }

    fn forget_old(&mut self, has_log: bool) {
        let mut ended: Vec<&JobRecord> =
            self.records.values().filter(|r| r.has_log == has_log && can_be_forgotten(r)).collect();
        let too_many = ended.len().saturating_sub(ENDED_MAX);
        ended.sort_by_key(|r| (r.ended().unwrap_or(&r.started), r.job));
        let oldest: Vec<u32> = ended[..too_many].iter().map(|r| r.job).collect();
        self.records.retain(|job, _| !oldest.contains(job));
        oldest.into_iter().filter(|_| has_log).for_each(|job| self.note_number_of_history(job));
    }
}

/// Results and checkpoints can be found only through their record, which therefore has to stay.
fn can_be_forgotten(record: &JobRecord) -> bool {
    matches!(record.state(), JobState::Ended | JobState::Lost)
        && !record.has_copies()
        && !record.can_be_revived()
        && !record.is_unconfirmed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;
    use holon_api::request::Restart;

    #[test]
    fn a_long_job_is_remembered_after_it_has_ended() {
        let mut table = JobTable::default();
        let started = |job, year: &str| JobRecord { started: year.into(), ..record(job, 0) };
        table.merge(started(1, "2001"));
        table.change(1, |record| record.forge().state = JobState::Ended);
        for job in 2..300 {
            table.merge(started(job, "2002").in_state(JobState::Ended));
        }
        assert!(table.get(1).is_some() && table.get(2).is_none());
    }

    #[test]
    fn logins_and_detached_jobs_do_not_push_each_other_out() {
        for first in [true, false] {
            let mut table = JobTable::default();
            for job in 1..600 {
                let has_log = (job == 1) == first;
                table.merge(JobRecord { has_log, ..record(job, 0) }.in_state(JobState::Ended));
            }
            assert!(table.get(1).is_some());
            assert_eq!(table.all().count(), ENDED_MAX + 1);
        }
    }

    #[test]
    fn after_the_last_number_comes_the_first_that_is_free() {
        let mut table = JobTable::default();
        table.merge(record(1, 0));
        table.merge(record(3, 0));
        table.note_number(ORDINARY_COUNT);
        assert_eq!(table.last_number(), 3, "behind by less than half: an old one");
        for job in [400_000, 800_000, ORDINARY_COUNT] {
            table.note_number(job);
            assert_eq!(table.last_number(), job);
        }
        assert_eq!(table.next_number(), 2, "job 1 still runs");
        table.note_number(2);
        table.note_number(ORDINARY_COUNT);
        assert_eq!(table.next_number(), 4);
    }

    #[test]
    fn a_number_that_came_round_is_another_job() {
        let at = |time: &str, revision| {
            JobRecord { started: time.into(), ..record(3, 0) }
                .forged(|life| life.revision = revision)
        };
        let mut table = JobTable::default();
        table.merge(at("2026-02-01T00:00:00.000Z", 0));
        assert!(!table.merge(at("2026-01-01T00:00:00.000Z", 7)), "from a node that was away");
        assert!(table.merge(at("2026-03-01T00:00:00.000Z", 0)));
    }

    #[test]
    fn a_record_keeps_the_beginning_of_its_command() {
        let mut table = JobTable::default();
        table.merge(JobRecord { command: "x".repeat(1 << 20), ..record(3, 0) });
        assert!(table.get(3).is_some_and(|r| r.command.len() <= arg::COMMAND_LEN_MAX));
    }

    #[test]
    fn without_quorum_each_slot_has_its_own() {
        let mut table = JobTable::default();
        let first = table.next_lonely_number(2);
        table.merge(record(first, 2));
        assert_eq!(table.next_lonely_number(2), first + 1);
        assert_eq!(table.next_lonely_number(3), first + LONELY_PER_SLOT);
        assert_eq!(table.next_number(), 1, "the others go on with small ones");
        assert!(table.reserve(first + 5) && !table.reserve(first + 5) && !table.reserve(first));
        table.release(first + 5);
        assert_eq!(table.next_lonely_number(2), first + 6, "a cancelled job has no record");
        table.merge(record(first + LONELY_PER_SLOT - 1, 2));
        assert_eq!(table.next_lonely_number(2), first + 1, "not the next slot's");
    }

    #[test]
    fn later_records_win() {
        let mut table = JobTable::default();
        table.merge(record(3, 0));
        let changed = table.change(3, |r| r.forge().state = JobState::Ended).expect("known");
        assert!(!table.merge(record(3, 0)), "an old one");
        let other = table.change_own(1, 3, |r| r.forge().state = JobState::Running);
        assert!(other.is_none() && table.get(3).is_some_and(|r| r.state() == JobState::Ended));
        assert!(!table.merge(changed), "the same again");
        let mut taken_over = record(3, 1);
        taken_over.forge().restarts = 1;
        assert!(table.merge(taken_over));
        assert_eq!(table.get(3).map(|r| r.home), Some(1));
    }

    #[test]
    fn an_end_is_told_once_however_fast() {
        let mut table = JobTable::default();
        let starting = record(3, 0).in_state(JobState::Starting).forged(|life| life.main_pid = 0);
        table.merge(starting);
        assert!(!table.command_ended(0, 3, 17, 256), "kept: nobody knows its PID yet");
        assert_eq!(table.early_exit(3), Some(17));
        assert!(!table.command_ended(0, 3, 18, 0), "another one of the job's");
        let (started, early) = table.command_started(0, 3, 17).expect("not over");
        assert_eq!((started.main_pid(), early), (17, Some(256)));
        assert_eq!(started.state(), JobState::Running);

        assert!(!table.command_ended(0, 3, 18, 0), "not the first process");
        assert!(!table.command_ended(1, 3, 17, 0), "not ours");
        assert!(table.command_ended(0, 3, 17, 0));

        let again = table.command_starts(0, 3, 17).expect("not over");
        assert!(table.command_starts(0, 3, 17).is_none(), "one exit causes one restart");
        assert_eq!((again.state(), again.main_pid()), (JobState::Starting, 0));
        let (_, early) = table.command_started(0, 3, 17).expect("not over");
        assert_eq!(early, None, "the end of an earlier run is not this one's");

        table.change(3, |r| r.forge().state = JobState::Ended);
        assert!(!table.command_ended(0, 3, 17, 0));
        assert!(
            table.command_started(0, 3, 19).is_none() && table.command_starts(0, 3, 17).is_none()
        );
        assert_eq!(table.get(3).map(|r| r.state()), Some(JobState::Ended), "stays over");
    }

    #[test]
    fn what_can_not_run_again_keeps_no_environment() {
        let spec = Some(Box::new(holon_api::request::RunSpec {
            env: vec!["SECRET=1".into()],
            restart: Restart::Exec,
            ..Default::default()
        }));
        let mut table = JobTable::default();
        table.merge(JobRecord { spec: spec.clone(), restart: Restart::Exec, ..record(3, 0) });
        let has_spec = |table: &JobTable| table.get(3).is_some_and(|r| r.spec.is_some());
        table.change(3, |r| r.forge().state = JobState::Fenced);
        assert!(has_spec(&table));
        table.change(3, |r| r.forge().state = JobState::Ended);
        assert!(!has_spec(&table));
    }

    #[test]
    fn old_jobs_are_forgotten_running_ones_never() {
        let mut table = JobTable::default();
        table.merge(record(1, 0));
        for job in 2..1000 {
            let mut ended = record(job, 0);
            ended.forge().state = JobState::Ended;
            table.merge(ended);
        }
        assert!(table.get(1).is_some());
        assert!(table.get(2).is_none());
        assert_eq!(table.all().count(), ENDED_MAX + 1);
        assert_eq!(table.last_number(), 999);
    }

    #[test]
    fn a_watcher_is_woken_only_for_its_records_and_dropped_in_the_end() {
        let mut table = JobTable::default();
        let ends = table.watch_if(JobRecord::has_ended);
        table.merge(record(1, 0));
        assert!(ends.try_recv().is_err());
        table.change(1, |record| record.forge().state = JobState::Ended);
        assert!(ends.try_recv().is_ok());
        drop(ends);
        table.merge(record(2, 0));
        (0..TELL_ALL_EVERY).for_each(|_| drop(table.change(2, |_| ())));
        assert!(table.watchers.is_empty());
    }
}
