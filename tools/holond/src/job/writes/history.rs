//! Who has written which entries, from the viewpoint of one job. This performs no I/O, and its
//! types are a stored format.

use crate::host::cgroup::Instance;
use holon_api::arg::Arg;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Nanoseconds since 1970.
pub(super) type Time = i64;
pub(super) const SECOND: Time = 1_000_000_000;

/// The most memory for the entries of one job, and how much of it an entry takes besides its path.
const LEN_MAX: usize = 8 << 20;
const ENTRY_LEN: usize = 128;
/// A restore uses the last checkpoint, or the one before if the last was not committed.
const MARKS_MAX: usize = 4;
const PERIODS_MAX: usize = 32;

/// Who has changed an entry since a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Author {
    /// Only the job.
    Job,
    /// Only others.
    Other,
    Both,
    /// It changed just before a power cut, and the change or its record did not reach the disk.
    Blind,
    Unknown,
}

/// The cause of one event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Writer {
    Job,
    /// The daemon, while it undoes the job's writes.
    Rollback,
    Other,
    Unknown,
}

/// When the job, others and unknown writers have last written. On the disk, these are the first
/// writes after [`Head::floor`], which answers the same questions with far fewer updates.
type Times = [Time; 3];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    own: Times,
    /// The renames and removals of a directory.
    tree: Times,
    /// Whether a rollback has followed the job's last write.
    is_undone: bool,
}

impl Entry {
    fn latest(&self) -> Time {
        self.own.into_iter().chain(self.tree).max().unwrap_or_default()
    }
}

/// The run that works in the originals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Run {
    pub(super) instance: Instance,
    pub(super) init: i32,
    pub(super) cgroup: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Head {
    /// When the job was started, which tells it from another with its number.
    pub(super) started: String,
    pub(super) created: Time,
    /// The ID of the boot, while events are being recorded.
    pub(super) boot: Option<String>,
    pub(super) run: Option<Run>,
    /// Whether the job may be restored, so that the writes of others matter, and power cuts too.
    pub(super) is_durable: bool,
    /// The directories in which the writes of others are recorded.
    pub(super) tops: Vec<Arg>,
    /// The mount points of the watched file systems.
    pub(super) mounts: Vec<Arg>,
    /// The number and the time of the latest checkpoints.
    marks: Vec<(u64, Time)>,
    /// The time of the last mark, or at which the recording was resumed.
    floor: Time,
    /// Events before this time may be missing.
    complete_from: Time,
    /// The periods in which the job did not work here, and nothing was recorded.
    absences: Vec<(Time, Time)>,
    /// The periods from the last recorded event before a power cut to the next boot.
    blind: Vec<(Time, Time)>,
}

/// A line of the stored history. It replaces the earlier ones for the head or for its path.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Line {
    Head(Box<Head>),
    Entry(Arg, Entry),
}

#[derive(Clone, Debug, Default)]
pub(super) struct History {
    pub(super) head: Head,
    entries: BTreeMap<PathBuf, Entry>,
    len: usize,
    /// Keeps the times in order if the clock is set back.
    latest: Time,
}

pub(super) fn path_of(arg: &Arg) -> &Path {
    Path::new(OsStr::from_bytes(arg.as_bytes()))
}

fn push_limited<T>(list: &mut Vec<T>, item: T, len_max: usize) {
    list.push(item);
    list.drain(..list.len().saturating_sub(len_max));
}

impl History {
    pub(super) fn new(started: &str, now: Time) -> Self {
        let head = Head { started: started.into(), created: now, ..Head::default() };
        Self { head, ..Self::default() }
    }

    pub(super) fn apply(&mut self, line: Line) {
        match line {
            Line::Head(head) => (self.latest, self.head) = (self.latest.max(head.floor), *head),
            Line::Entry(path, entry) => self.insert(path_of(&path), entry),
        }
    }

    /// The lines that reproduce it.
    pub(super) fn lines(&self) -> impl Iterator<Item = Line> + '_ {
        let entries =
            self.entries.iter().map(|(path, it)| Line::Entry(path.as_os_str().into(), *it));
        std::iter::once(Line::Head(Box::new(self.head.clone()))).chain(entries)
    }

    pub(super) fn count(&self) -> usize {
        self.entries.len()
    }

    fn insert(&mut self, path: &Path, entry: Entry) {
        self.latest = self.latest.max(entry.latest());
        if self.entries.insert(path.into(), entry).is_none() {
            self.len += ENTRY_LEN + path.as_os_str().len();
        }
    }

    pub(super) fn covers(&self, path: &Path) -> bool {
        self.head.tops.iter().any(|top| path.starts_with(path_of(top)))
    }

    /// Records an event, and returns the line that has to be stored for it.
    pub(super) fn note(
        &mut self,
        path: &Path,
        is_tree: bool,
        writer: Writer,
        now: Time,
    ) -> Option<Line> {
        let is_above = || is_tree && self.head.tops.iter().any(|it| path_of(it).starts_with(path));
        if writer != Writer::Job && !(self.head.is_durable && (self.covers(path) || is_above())) {
            return None;
        }
        let before = self.entries.get(path).copied().unwrap_or_default();
        let (mut entry, floor) = (before, self.head.floor);
        let column = match writer {
            Writer::Job => Some(0),
            Writer::Other => Some(1),
            Writer::Unknown => Some(2),
            Writer::Rollback if before == Entry::default() => return None,
            Writer::Rollback => None,
        };
        let times = if is_tree { &mut entry.tree } else { &mut entry.own };
        let earlier = column.map(|it| std::mem::replace(&mut times[it], now.max(floor + 1)));
        entry.is_undone = writer == Writer::Rollback || entry.is_undone && writer != Writer::Job;
        self.insert(path, entry);
        let is_news = earlier.is_some_and(|it| it <= floor) || entry.is_undone != before.is_undone;
        is_news.then(|| Line::Entry(path.as_os_str().into(), entry))
    }

    /// Notes that the job has renamed an entry, and returns the lines to store. What others have
    /// written stays theirs under the new name, which a rollback would otherwise remove.
    pub(super) fn inherit(&mut self, from: &[PathBuf], to: &Path, now: Time) -> Vec<Line> {
        if from.is_empty() || !self.head.is_durable || !self.covers(to) {
            return Vec::new();
        }
        let is_own = |it: &Entry| it.own[0] > 0 || it.tree[0] > 0;
        if !from.iter().any(|it| self.covers(it) || self.entries.get(it).is_some_and(is_own)) {
            // No checkpoint has it, and its writers were not recorded.
            return self.note(to, true, Writer::Unknown, now).into_iter().collect();
        }
        let mut moved: Vec<(PathBuf, Entry)> = Vec::new();
        for old in from {
            for above in old.ancestors().skip(1).filter_map(|it| self.entries.get(it)) {
                moved.push((to.into(), Entry { tree: above.tree, ..Entry::default() }));
            }
            for (path, entry) in self.entries.range(old.clone()..) {
                let Ok(rest) = path.strip_prefix(old) else { break };
                moved.push((to.iter().chain(rest).collect(), *entry));
            }
        }
        let mut lines = Vec::new();
        for (path, source) in moved {
            let before = self.entries.get(&path).copied().unwrap_or_default();
            let join = |[job, other, unknown]: Times, theirs: Times| {
                [job, other.max(theirs[1]), unknown.max(theirs[2])]
            };
            let (own, tree) = (join(before.own, source.own), join(before.tree, source.tree));
            let entry = Entry { own, tree, ..before };
            if entry != before {
                self.insert(&path, entry);
                lines.push(Line::Entry(path.as_os_str().into(), entry));
            }
        }
        lines
    }

    /// Forgets the oldest entries if there are too many, and returns whether it has.
    pub(super) fn limit(&mut self) -> bool {
        if self.len <= LEN_MAX {
            return false;
        }
        let marks: Vec<Time> = self.head.marks.iter().map(|(_, time)| *time).collect();
        for time in marks.into_iter().chain([self.latest]) {
            self.entries.retain(|_, entry| entry.latest() > time);
            self.len = self.entries.keys().map(|it| ENTRY_LEN + it.as_os_str().len()).sum();
            self.head.complete_from = self.head.complete_from.max(time);
            if self.len <= LEN_MAX / 2 {
                break;
            }
        }
        true
    }

    /// Notes that events have been lost.
    pub(super) fn lose(&mut self, now: Time) {
        self.latest = now.max(self.latest + 1);
        self.head.complete_from = self.latest;
    }

    fn raise_floor(&mut self, now: Time) {
        self.latest = now.max(self.latest + 1);
        self.head.floor = self.latest;
    }

    /// Separates the events before a checkpoint from those after it.
    pub(super) fn mark(&mut self, number: u64, now: Time) {
        self.raise_floor(now);
        self.head.marks.retain(|(earlier, _)| *earlier < number);
        push_limited(&mut self.head.marks, (number, self.head.floor), MARKS_MAX);
    }

    /// The time of a checkpoint that was begun at `taken`. It has no mark if it was taken on
    /// another node, and then an earlier attempt here may have had its number.
    pub(super) fn time_of(&self, number: u64, taken: Time) -> Time {
        let mark = self.head.marks.iter().find(|it| it.0 == number);
        mark.map_or(taken, |(_, time)| taken.max(*time))
    }

    pub(super) fn resume(&mut self, boot: &str, now: Time) {
        if self.head.boot.replace(boot.into()).is_none() {
            self.raise_floor(now);
            if let Some((_, end)) = self.head.absences.last_mut() {
                *end = now;
            }
        }
    }

    pub(super) fn stop(&mut self, now: Time) {
        (self.head.boot, self.head.run) = (None, None);
        push_limited(&mut self.head.absences, (now, Time::MAX), PERIODS_MAX);
    }

    /// Ends a recording that a boot has interrupted.
    pub(super) fn stop_at_boot(&mut self, boot: Time) {
        // An event is recorded a little after the change.
        push_limited(&mut self.head.blind, (self.latest - SECOND, boot), PERIODS_MAX);
        self.stop(boot);
    }

    /// The entries that the job has written, with the times.
    pub(super) fn written(&self) -> impl Iterator<Item = (&PathBuf, Time)> {
        let all = self.entries.iter().map(|(path, it)| (path, it.own[0].max(it.tree[0])));
        all.filter(|(_, time)| *time > 0)
    }

    /// Who has changed an entry after the time `since`, given its ctime.
    pub(super) fn author(&self, path: &Path, since: Time, changed: Time) -> Author {
        if since < self.head.complete_from {
            return Author::Unknown;
        }
        let entry = self.entries.get(path);
        let trees = path.ancestors().filter_map(|it| self.entries.get(it)).map(|it| it.tree);
        let all: Vec<Times> = trees.chain(entry.map(|it| it.own)).collect();
        let [job, other, unknown] = [0, 1, 2].map(|column| all.iter().any(|it| it[column] > since));
        let is_in = |periods: &[(Time, Time)]| {
            changed > since && periods.iter().any(|(from, to)| (*from..*to).contains(&changed))
        };
        // What was written before the checkpoint need not have reached the disk either.
        let is_cut = changed <= since && self.head.blind.iter().any(|(_, boot)| *boot > since);
        match (job, other || is_in(&self.head.absences)) {
            (true, true) if entry.is_some_and(|it| it.is_undone) && !unknown => Author::Other,
            (true, true) => Author::Both,
            _ if unknown => Author::Unknown,
            (true, false) => Author::Job,
            (false, true) => Author::Other,
            (false, false) if is_cut || is_in(&self.head.blind) => Author::Blind,
            (false, false) => Author::Unknown,
        }
    }
}
