//! Attributes each event to a job, and adds it to the histories that it concerns.

use super::fanotify::{self, Event, Group, Mount, MountUsers};
use super::history::{path_of, Time, Writer};
use super::journal::Journal;
use super::Purpose;
use crate::host::{cgroup, sys};
use crate::init::carried::is_reserved;
use crate::init::portable::below;
use crate::job::stdio::fd_store;
use nix::time::{clock_gettime, ClockId};
use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::LazyLock;

/// The ID of the cgroup in which kernel threads run.
const ROOT_CGROUP: u64 = 1;
/// The name of the threads that act for the processes of one job on another node.
const WORKER: &str = "holon-tree\n";
/// The only part of `/run` that a job may carry.
const SCREEN_SOCKETS: &str = "/run/screen";
/// Each takes one of the fanotify groups of root, which has 128 by default for all its programs.
const MOUNT_USERS_MAX: usize = 64;

/// It identifies the daemon's threads even after they have exited.
static OWN_CGROUP: LazyLock<Option<u64>> = LazyLock::new(|| {
    sys::cgroup_of(sys::pidfd_open(std::process::id().cast_signed()).ok()?.as_fd())
});

pub(super) fn read_clock(clock: ClockId) -> Time {
    let time = clock_gettime(clock).map(std::time::Duration::from).unwrap_or_default();
    time.as_nanos().try_into().unwrap_or(Time::MAX)
}

pub(super) fn now() -> Time {
    read_clock(ClockId::CLOCK_REALTIME)
}

/// Whether a job could carry this path. This excludes the daemon's own files.
fn is_wanted(path: &Path) -> bool {
    !is_reserved(path) || path.starts_with(SCREEN_SOCKETS)
}

/// Whether an ordinary job could carry something from this mount.
pub(super) fn is_for_users(mount: &Mount) -> bool {
    is_wanted(&mount.point.join("any")) || Path::new(SCREEN_SOCKETS).starts_with(&mount.point)
}

fn name_of(thread: i32) -> Option<String> {
    fs::read_to_string(format!("/proc/{thread}/comm")).ok()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    Job(u32),
    Rollback(u32),
    Other,
    Unknown,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) group: Option<Group>,
    pub(super) journals: BTreeMap<u32, Journal>,
    /// The daemon's threads that write for a job.
    pub(super) delegates: Vec<(i32, u32, Purpose)>,
    pub(super) mount_users: BTreeMap<u32, MountUsers>,
    /// The job of each known worker of holonfs.
    workers: HashMap<i32, u32>,
    /// The job of each cgroup that has written since the last call of [`Self::forget_writers`].
    cgroups: HashMap<u64, Option<u32>>,
}

impl State {
    /// Adds the queued events to the histories.
    pub(super) fn read(&mut self) {
        let Some(group) = &mut self.group else { return };
        let (batch, now) = (group.read(is_wanted), now());
        for (job, users) in &self.mount_users {
            let threads = users.threads().into_iter();
            let workers = threads.filter(|it| name_of(*it).is_some_and(|name| name == WORKER));
            self.workers.extend(workers.map(|thread| (thread, *job)));
        }
        for event in &batch.events {
            let Some(cause) = self.cause(event) else { continue };
            // A write-back renames what the daemon has staged without a guard.
            let is_delegate = self.delegates.iter().any(|it| it.0 == event.thread);
            for (job, journal) in self.recording() {
                let writer = match cause {
                    Cause::Job(it) if it == job => Writer::Job,
                    Cause::Rollback(it) if it == job => Writer::Rollback,
                    Cause::Unknown => Writer::Unknown,
                    _ => Writer::Other,
                };
                if writer == Writer::Job && !is_delegate {
                    for line in journal.history.inherit(&event.from, &event.path, now) {
                        journal.push(Some(line));
                    }
                }
                let line = journal.history.note(&event.path, event.is_tree, writer, now);
                journal.push(line);
            }
        }
        for (_, journal) in self.recording() {
            match batch.is_incomplete {
                true => journal.change(|history| history.lose(now)),
                false => journal.write(),
            }
        }
    }

    pub(super) fn recording(&mut self) -> impl Iterator<Item = (u32, &mut Journal)> {
        let all = self.journals.iter_mut().map(|(job, journal)| (*job, journal));
        all.filter(|(_, journal)| journal.history.head.boot.is_some())
    }

    /// `None` if the event is no write: the daemon and the kernel close the files of others.
    fn cause(&mut self, event: &Event) -> Option<Cause> {
        if let Some(&(_, job, purpose)) = self.delegates.iter().rfind(|it| it.0 == event.thread) {
            return (!event.is_close).then_some(match purpose {
                Purpose::WriteBack => Cause::Job(job),
                Purpose::Rollback => Cause::Rollback(job),
            });
        }
        let cause = match event.cgroup {
            None => Cause::Unknown,
            Some(id) => match self.job_of(id) {
                Some(job) => return Some(Cause::Job(job)),
                None if id == ROOT_CGROUP => self.kernel_thread(event.thread),
                None => Cause::Other,
            },
        };
        let is_daemon = event.cgroup == *OWN_CGROUP;
        (!(event.is_close && (cause == Cause::Unknown || is_daemon))).then_some(cause)
    }

    fn job_of(&mut self, id: u64) -> Option<u32> {
        let runs = || self.journals.values().filter_map(|it| it.history.head.run);
        let has = |directory: &Path| directory.metadata().is_ok_and(|it| it.ino() == id);
        *self.cgroups.entry(id).or_insert_with(|| {
            let below =
                || runs().find(|run| cgroup::directories(run.instance).iter().any(|it| has(it)));
            runs().find(|run| run.cgroup == id).or_else(below).map(|run| run.instance.job)
        })
    }

    fn kernel_thread(&mut self, thread: i32) -> Cause {
        match name_of(thread) {
            Some(name) if name == WORKER => match self.workers.get(&thread) {
                Some(job) => Cause::Job(*job),
                None => {
                    let jobs: Vec<u32> = self.journals.keys().copied().collect();
                    jobs.into_iter().for_each(|job| self.watch_workers(job));
                    Cause::Unknown
                }
            },
            Some(name) if !name.starts_with("holon-") && !name.starts_with("kworker/") => {
                Cause::Other
            }
            Some(_) => Cause::Unknown,
            // A worker exits with its job, which may be just after a write.
            None => self.workers.get(&thread).map_or(Cause::Unknown, |job| Cause::Job(*job)),
        }
    }

    /// Starts to learn which workers of holonfs are a job's. They are in no cgroup of the job, but
    /// only they and its processes use its mounts.
    pub(super) fn watch_workers(&mut self, job: u32) {
        let Some(head) = self.journals.get(&job).map(|it| &it.history.head) else { return };
        let Some(run) = head.run.filter(|_| !self.mount_users.contains_key(&job)) else { return };
        // The rest is left for the jobs that may be rolled back.
        let count_max = if head.is_durable { MOUNT_USERS_MAX } else { MOUNT_USERS_MAX / 2 };
        if !head.mounts.is_empty() && self.mount_users.len() < count_max {
            let root = format!("/proc/{}/root", run.init);
            let points = head.mounts.iter().chain(&head.tops);
            let users = MountUsers::new(points.map(|it| below(Path::new(&root), path_of(it))));
            self.mount_users.extend(users.map(|it| (job, it)));
        }
    }

    /// Forgets the workers that have exited, whose IDs will be reused, and the cgroups if `all`.
    pub(super) fn forget_writers(&mut self, all: bool) {
        self.workers.retain(|thread, _| name_of(*thread).is_some_and(|name| name == WORKER));
        if all || self.cgroups.len() > 4096 {
            self.cgroups.clear();
        }
    }

    /// Watches the file systems that `is_needed` selects for a job.
    pub(super) fn watch(&mut self, job: u32, is_needed: impl Fn(&[Mount], &Mount) -> bool) {
        let (all, mut watched) = (fanotify::mounts(), Vec::new());
        for mount in all.iter().filter(|it| it.can_be_watched && is_needed(&all, it)) {
            match self.open_group().and_then(|group| group.watch(mount)) {
                Ok(()) => watched.push(mount.point.as_os_str().into()),
                Err(error) => log::info!("cannot watch {}: {error:#}", mount.point.display()),
            }
        }
        if let Some(journal) = self.journals.get_mut(&job) {
            let mounts = &mut journal.history.head.mounts;
            watched.retain(|it| !mounts.contains(it));
            mounts.extend(watched);
        }
    }

    fn open_group(&mut self) -> anyhow::Result<&mut Group> {
        let group = match self.group.take() {
            Some(group) => group,
            None => Group::new().inspect(|it| fd_store::keep_watch(it.file.as_fd()))?,
        };
        Ok(self.group.insert(group))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_has_exited_is_still_recognised() {
        let (thread, mut state) = (i32::MAX, State::default());
        let closed = |cgroup| Event {
            path: "/w/a".into(),
            from: Vec::new(),
            is_tree: false,
            is_close: true,
            thread,
            cgroup,
        };
        assert_eq!(state.cause(&closed(*OWN_CGROUP)), None);
        assert_eq!(state.cause(&closed(Some(u64::MAX))), Some(Cause::Other));
        assert_eq!(state.kernel_thread(thread), Cause::Unknown);
        state.workers.insert(thread, 7);
        assert_eq!(state.kernel_thread(thread), Cause::Job(7));
    }
}
