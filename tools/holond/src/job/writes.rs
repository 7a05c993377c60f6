//! Records which entries of this node's directories each job has written, and which of them others
//! have written too. See `docs/internals/carried-directories.md`.
//!
//! No function here may be called with the rights of a user, with which events cannot be resolved.

mod fanotify;
mod history;
mod journal;
mod state;
#[cfg(test)]
mod tests;

pub(crate) use history::Author;

use super::stdio::fd_store;
use super::Jobs;
use crate::cluster::record::checkpoints::Stored;
use crate::cluster::record::{JobRecord, JobState};
use crate::host::cgroup::{self, Instance};
use crate::host::tasks;
use fanotify::{mount_of, Group, Mount};
use history::{path_of, History, Run, Time, SECOND};
use journal::Journal;
use nix::poll::{poll, PollFd, PollFlags};
use nix::time::ClockId;
use parking_lot::Mutex;
use state::{is_for_users, now, read_clock, State};
use std::fs::{self, File};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::Duration;

/// Below the state directory, a file for each job.
const DIR: &str = "writes";
/// How long events stay queued, so that the kernel merges the writes of a thread to one file.
const GATHER_TIME: Duration = Duration::from_millis(50);
const POLL_MS: u16 = 1000;

/// The parts of this node's disk in which a run works.
pub(crate) enum Scope {
    /// All of it.
    Disk,
    /// The originals of carried directories.
    Originals(Vec<PathBuf>),
}

/// Why the daemon writes to an original.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The writes count as the job's.
    WriteBack,
    /// The writes undo the job's.
    Rollback,
}

/// Who has changed the entries of one directory since a checkpoint.
pub(crate) struct Writes(Box<Lookup>);
type Lookup = dyn Fn(&Path, Time) -> Author + Send + Sync;

impl Writes {
    /// Who has changed an entry that differs from the checkpoint. `changed` is its ctime, or that
    /// of its nearest ancestor if it is missing.
    pub(crate) fn of(&self, relative: &Path, changed: (i64, i64)) -> Author {
        (self.0)(relative, changed.0.saturating_mul(SECOND).saturating_add(changed.1))
    }

    #[cfg(test)]
    pub(crate) fn fixed(authors: &[(&str, Author)], default: Author) -> Self {
        let all: Vec<_> = authors.iter().map(|(path, it)| (PathBuf::from(path), *it)).collect();
        Self(Box::new(move |path, _| all.iter().find(|it| it.0 == path).map_or(default, |it| it.1)))
    }
}

/// While it exists, the writes of the thread that has created it are made for a job.
#[must_use]
pub(crate) struct Guard<'a>(&'a Recorder, i32);

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        let mut state = self.0 .0.state.lock();
        state.read();
        if let Some(index) = state.delegates.iter().rposition(|it| it.0 == self.1) {
            state.delegates.remove(index);
        }
    }
}

struct Shared {
    directory: PathBuf,
    state: Mutex<State>,
    /// Whether the thread that reads the events runs. It changes only under the lock.
    has_reader: AtomicBool,
}

/// The histories of the jobs that work, or have worked, in this node's directories.
#[derive(Clone)]
pub(crate) struct Recorder(Arc<Shared>);

fn boot_id() -> String {
    procfs::sys::kernel::random::boot_id().unwrap_or_default()
}

/// Selects the mounts that have one of these directories.
fn having(tops: &[PathBuf]) -> impl Fn(&[Mount], &Mount) -> bool + '_ {
    |all, mount| tops.iter().filter_map(|top| mount_of(all, top)).any(|it| it.point == mount.point)
}

fn run_of(instance: Instance, init: i32) -> Option<Run> {
    let cgroup = cgroup::directories(instance).first()?.metadata().ok()?.ino();
    Some(Run { instance, init, cgroup })
}

impl Recorder {
    pub(crate) fn new(state_dir: &Path) -> Self {
        let (directory, state) = (state_dir.join(DIR), Mutex::default());
        Self(Arc::new(Shared { directory, state, has_reader: AtomicBool::new(false) }))
    }

    /// Makes sure that events are recorded for a job, and that `tops` are covered.
    fn open<'a>(&self, state: &'a mut State, job: &JobRecord, tops: &[PathBuf]) -> &'a mut Journal {
        state.read();
        if let Some(old) = state.journals.get(&job.job) {
            if old.history.head.started != job.started {
                old.remove();
                state.journals.remove(&job.job);
            }
        }
        let new = || Journal::new(&self.0.directory, job.job, History::new(&job.started, now()));
        let history = &mut state.journals.entry(job.job).or_insert_with(new).history;
        let is_stopped = history.head.boot.is_none();
        if is_stopped {
            // This is the clock of ctimes, which lags.
            history.resume(&boot_id(), read_clock(ClockId::CLOCK_REALTIME_COARSE));
        }
        history.head.is_durable |=
            job.checkpoints.every_ms.is_some() || job.checkpoints.last.is_some();
        let further: Vec<_> = tops.iter().filter(|top| !history.covers(top)).collect();
        history.head.tops.extend(further.iter().map(|top| top.as_os_str().into()));
        if is_stopped || !further.is_empty() {
            let tops: Vec<_> = history.head.tops.iter().map(|it| path_of(it).to_owned()).collect();
            if !tops.is_empty() {
                state.watch(job.job, having(&tops));
                self.start_reader(state);
            }
        }
        state.journals.entry(job.job).or_insert_with(new)
    }

    /// Starts to record a run whose init exists, before its first process starts.
    pub(crate) fn begin(&self, record: &JobRecord, instance: Instance, init: i32, scope: &Scope) {
        let tops = match scope {
            // A login is the user, whose edits are never taken for a job's work.
            Scope::Disk if record.is_login && record.checkpoints.last.is_none() => return,
            Scope::Disk => &[][..],
            Scope::Originals(tops) if tops.is_empty() => return,
            Scope::Originals(tops) => tops,
        };
        let mut state = self.0.state.lock();
        self.open(&mut state, record, tops);
        // A job that depends on its client never leaves, so nothing is watched for its sake.
        if matches!(scope, Scope::Disk) && record.has_log {
            state.watch(record.job, |_, mount| is_for_users(mount));
            self.start_reader(&state);
        }
        state.mount_users.remove(&record.job);
        state.forget_writers(true);
        if let Some(journal) = state.journals.get_mut(&record.job) {
            journal.change(|history| history.head.run = run_of(instance, init));
        }
        // A run that is restored, has returned or is adopted can be rolled back without a new mark.
        if record.checkpoints.last.is_some() && record.checkpoints.every_ms.is_none() {
            state.watch_workers(record.job);
        }
    }

    /// Notes that a job is frozen for its next stored checkpoint, which has the originals `tops`.
    /// A store into one of the `mapped` files raises no event, so these count as written.
    pub(crate) fn mark(
        &self,
        record: &JobRecord,
        (instance, init): (Instance, i32),
        tops: &[PathBuf],
        mapped: &[PathBuf],
    ) {
        let mut state = self.0.state.lock();
        let journal = self.open(&mut state, record, tops);
        let is_first = !std::mem::replace(&mut journal.history.head.is_durable, true);
        let is_new_run = journal.history.head.run.is_none_or(|it| it.instance != instance);
        journal.change(|history| {
            if is_new_run {
                history.head.run = run_of(instance, init);
            }
            history.mark(record.checkpoints.number() + 1, now());
        });
        for path in mapped {
            let line = journal.history.note(path, false, history::Writer::Job, now());
            journal.push(line);
        }
        journal.write();
        if is_new_run {
            state.forget_writers(true);
        }
        // The processes of a job with periodic checkpoints stay on its home.
        if record.checkpoints.every_ms.is_none() {
            state.watch_workers(record.job);
        }
        if is_first {
            let this = self.clone();
            tasks::spawn(move || this.sync());
        }
    }

    /// Attributes what this thread writes to the original `top`. For other jobs, it is the work of
    /// another writer in any case.
    pub(crate) fn on_behalf_of(&self, record: &JobRecord, top: &Path, why: Purpose) -> Guard<'_> {
        let (mut state, thread) = (self.0.state.lock(), nix::unistd::gettid().as_raw());
        self.open(&mut state, record, &[top.into()]).change(|_| ());
        state.delegates.push((thread, record.job, why));
        Guard(self, thread)
    }

    /// Who has changed the original `top` since a checkpoint, or `None` if that was not recorded.
    pub(crate) fn since(
        &self,
        record: &JobRecord,
        checkpoint: &Stored,
        top: &Path,
    ) -> Option<Writes> {
        let taken = checkpoint.taken.parse::<jiff::Timestamp>().ok()?.as_nanosecond();
        let point = mount_of(&fanotify::mounts(), top)?.point.clone();
        let mut state = self.0.state.lock();
        state.read();
        let history = &state.journals.get(&record.job)?.history;
        let since = history.time_of(checkpoint.number, taken.try_into().ok()?);
        let is_recorded = history.head.started == record.started
            && history.head.created <= since
            && history.covers(top)
            && history.head.mounts.iter().any(|it| path_of(it) == point);
        let (history, top) = (is_recorded.then(|| history.clone())?, top.to_owned());
        Some(Writes(Box::new(move |path, changed| history.author(&top.join(path), since, changed))))
    }

    /// The entries that a job is known to have written, with the times in nanoseconds since 1970.
    /// There may be more.
    pub(crate) fn written(&self, record: &JobRecord) -> Vec<(PathBuf, i64)> {
        let mut state = self.0.state.lock();
        state.read();
        let history = state.journals.get(&record.job).map(|it| &it.history);
        let all = history.filter(|it| it.head.started == record.started).map(History::written);
        all.into_iter().flatten().map(|(path, time)| (path.clone(), time)).collect()
    }

    /// Whether [`tick`] has work although no job runs. This does not block.
    pub(crate) fn is_watching(&self) -> bool {
        self.0.has_reader.load(Ordering::Relaxed)
    }

    fn start_reader(&self, state: &State) {
        if state.group.is_some() && !self.0.has_reader.swap(true, Ordering::Relaxed) {
            let this = self.clone();
            let thread = std::thread::Builder::new().name("writes".into());
            if let Err(error) = thread.spawn(move || this.read_events()) {
                log::warn!("cannot start the thread that records the writes of jobs: {error}");
                self.0.has_reader.store(false, Ordering::Relaxed);
            }
        }
    }

    fn read_events(&self) {
        loop {
            let file = {
                let mut state = self.0.state.lock();
                state.read();
                let Some(group) = &state.group else {
                    return self.0.has_reader.store(false, Ordering::Relaxed);
                };
                group.file.clone()
            };
            // After an error, the read finds out whether there are events.
            if poll(&mut [PollFd::new(file.as_fd(), PollFlags::POLLIN)], POLL_MS) != Ok(0) {
                std::thread::sleep(GATHER_TIME);
            }
        }
    }

    /// Syncs without the lock, so that events are read in the meantime.
    fn sync(&self) {
        let unsynced =
            |(job, it): (&u32, &mut Journal)| it.take_unsynced().then(|| (*job, it.path()));
        let files: Vec<_> = self.0.state.lock().journals.iter_mut().filter_map(unsynced).collect();
        for (job, path) in files {
            let mut all = path.ancestors().take(3);
            if let Err(error) = all.try_for_each(|it| File::open(it)?.sync_data()) {
                if let Some(journal) = self.0.state.lock().journals.get_mut(&job) {
                    journal.fail(&error);
                }
            }
        }
    }

    /// Takes over the histories of an earlier daemon, and its `group` with the events since.
    fn load(&self, group: Option<Group>) {
        let (mut state, boot) = (self.0.state.lock(), boot_id());
        let is_continued = group.is_some();
        state.group = group;
        for entry in fs::read_dir(&self.0.directory).into_iter().flatten().flatten() {
            let Some(job) = entry.file_name().to_str().and_then(|it| it.parse().ok()) else {
                continue;
            };
            let mut journal = Journal::load(&self.0.directory, job);
            let is_this_boot = journal.history.head.boot.as_ref().map(|it| *it == boot);
            match is_this_boot {
                Some(true) if !is_continued => journal.change(|history| history.lose(now())),
                Some(false) => {
                    let time = now() - read_clock(ClockId::CLOCK_BOOTTIME);
                    journal.change(|history| history.stop_at_boot(time));
                }
                _ => {}
            }
            let points = journal.history.head.mounts.clone();
            state.journals.insert(job, journal);
            if is_this_boot == Some(true) {
                state.watch(job, |_, mount| points.iter().any(|it| path_of(it) == mount.point));
            }
        }
        self.start_reader(&state);
    }

    /// Stops the recordings that no run needs, and removes the histories that are not `needed`.
    fn tidy(&self, is_needed: impl Fn(u32, &str) -> bool) {
        let mut guard = self.0.state.lock();
        let state = &mut *guard;
        let mut over = Vec::new();
        for (job, journal) in state.recording() {
            let run = journal.history.head.run;
            if run.is_none_or(|it| cgroup::wait_empty(it.instance, Duration::ZERO)) {
                over.push(job);
            }
        }
        over.retain(|job| state.delegates.iter().all(|it| it.1 != *job));
        let end = now();
        state.read();
        let mut closed = Vec::new();
        state.journals.retain(|job, journal| {
            if over.contains(job) {
                journal.change(|history| history.stop(end));
                closed.extend(state.mount_users.remove(job));
            }
            let head = &journal.history.head;
            let is_kept = head.boot.is_some() || is_needed(*job, &head.started);
            if is_kept {
                journal.retry();
            } else {
                journal.remove();
            }
            is_kept
        });
        state.forget_writers(!over.is_empty());
        let is_idle = state.recording().all(|(_, it)| it.history.head.mounts.is_empty());
        let group = state.group.take_if(|_| is_idle).inspect(|_| fd_store::forget_watch());
        // Closing a group waits for a grace period.
        drop(guard);
        drop((group, closed));
    }
}

/// Continues the recordings of an earlier daemon, and begins those that it has not made.
pub(crate) fn adopt(jobs: &Jobs) {
    jobs.writes.load(fd_store::take_watch().map(Group::from_fd));
    let ours = jobs.cluster.state().jobs.alive_at(jobs.node.own());
    for record in ours {
        let init =
            jobs.inits.get(record.job).filter(|it| it.instance.restarts == record.restarts());
        let scope = match record.uses_home_disk() {
            true => Scope::Disk,
            false => Scope::Originals(originals(&record)),
        };
        init.inspect(|init| jobs.writes.begin(&record, init.instance, init.pid, &scope));
    }
}

/// The directories of a portable job in whose originals it works.
pub(crate) fn originals(record: &JobRecord) -> Vec<PathBuf> {
    let all = record.carried.iter().filter(|it| it.copy_on.is_none() && record.is_portable());
    all.map(|it| it.path().to_owned()).collect()
}

/// Whether a job can still run, be restored, or have a copy written back.
fn needs_history(record: &JobRecord) -> bool {
    match record.state() {
        JobState::Ended => record.has_copies(),
        JobState::Lost => record.has_copies() || !record.checkpoints.is_unused(),
        JobState::Starting | JobState::Running | JobState::Finishing | JobState::Fenced => true,
    }
}

/// Called once a second while there are jobs. It may block.
pub(crate) fn tick(jobs: &Arc<Jobs>) {
    jobs.writes.tidy(|job, started| {
        let record = jobs.cluster.job(job).filter(|it| it.started == started);
        record.as_ref().is_some_and(needs_history)
    });
    jobs.writes.sync();
}
