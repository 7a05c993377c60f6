//! The files that one job has written. This performs no I/O, and its types are a stored format.

use crate::host::cgroup::Instance;
use crate::restore_helper::inode_of;
use holon_api::arg::Arg;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::fs::Metadata;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Nanoseconds since 1970.
pub(super) type Time = i64;
/// A time before every checkpoint.
pub(super) const LONG_AGO: Time = 1;

/// The most memory for the files of one job, and how much of it a file takes besides its path.
const LEN_MAX: usize = 8 << 20;
const FILE_LEN: usize = 128;
/// A restore uses the last checkpoint, or the one before if the last was not committed.
const MARKS_MAX: usize = 4;

/// The device, the inode number, and the birth time or 0. The subvolumes of a Btrfs repeat numbers,
/// and ext4 reuses them at once.
pub(crate) type FileId = (u64, u64, u64);

pub(crate) fn id_of(data: &Metadata) -> FileId {
    (data.dev(), data.ino(), inode_of(data).born_ns)
}

/// What the record shows about a file. It never shows that nobody else has written it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Evidence {
    /// The job has written it since the checkpoint.
    pub(crate) is_written: bool,
    /// The job has written it at some time.
    pub(crate) is_own: bool,
    /// The job could have changed it since the checkpoint without an event: it has had the file
    /// open for writing, which allows a truncation or a mapping, or events were lost.
    pub(crate) may_be_written: bool,
}

/// When the job has last used a file, or 0. On the disk, these are the first times after
/// [`Head::floor`], which answers the same questions with far fewer updates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Usage {
    pub(super) path: Arg,
    pub(super) written: Time,
    /// When it was last seen to have the file open for writing.
    pub(super) opened: Time,
}

impl Usage {
    fn latest(&self) -> Time {
        self.written.max(self.opened)
    }

    fn len(&self) -> usize {
        FILE_LEN + self.path.as_bytes().len()
    }
}

/// What release 0.3.0 has stored for a path. The first of three times is that of the job's write.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Named {
    own: [Time; 3],
    /// The renames and removals of a directory.
    tree: [Time; 3],
}

/// The run that works in the originals.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Run {
    pub(super) instance: Instance,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Head {
    /// When the job was started, which tells it from another with its number.
    pub(super) started: String,
    pub(super) created: Time,
    /// The ID of the boot in which this was written. The file is never synced.
    pub(super) boot: Option<String>,
    pub(super) run: Option<Run>,
    /// The originals whose mounts are watched.
    pub(super) tops: Vec<Arg>,
    /// The watched mounts of the last run.
    pub(super) mount_ids: Vec<u64>,
    /// The mount points that have been watched since the last run began.
    pub(super) points: Vec<Arg>,
    /// The number and the time of the latest checkpoints.
    marks: Vec<(u64, Time)>,
    /// The time of the last mark.
    floor: Time,
    /// Events before this time may be missing.
    complete_from: Time,
}

/// A line of the stored history. It replaces the earlier ones for the head or for its file.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Line {
    Head(Box<Head>),
    Entry(Arg, Named),
    File(FileId, Usage),
}

#[derive(Clone, Debug, Default)]
pub(super) struct History {
    pub(super) head: Head,
    files: HashMap<FileId, Usage>,
    named: BTreeMap<PathBuf, Named>,
    len: usize,
    /// Keeps the times in order if the clock is set back.
    latest: Time,
}

pub(super) fn path_of(arg: &Arg) -> &Path {
    Path::new(OsStr::from_bytes(arg.as_bytes()))
}

impl History {
    pub(super) fn new(started: &str, boot: &str, now: Time) -> Self {
        let (started, boot) = (started.into(), Some(boot.into()));
        Self { head: Head { started, boot, created: now, ..Head::default() }, ..Self::default() }
    }

    pub(super) fn apply(&mut self, line: Line) {
        match line {
            Line::Head(head) => (self.latest, self.head) = (self.latest.max(head.floor), *head),
            Line::Entry(path, named) => drop(self.named.insert(path_of(&path).into(), named)),
            Line::File(file, usage) => drop(self.set(file, usage)),
        }
    }

    /// The lines that reproduce it.
    pub(super) fn lines(&self) -> impl Iterator<Item = Line> + '_ {
        let named = self.named.iter().map(|(path, it)| Line::Entry(path.as_os_str().into(), *it));
        let files = self.files.iter().map(|(file, it)| Line::File(*file, it.clone()));
        std::iter::once(Line::Head(Box::new(self.head.clone()))).chain(named).chain(files)
    }

    pub(super) fn count(&self) -> usize {
        self.files.len() + self.named.len()
    }

    /// Replaces what is known about a file, and returns the line to store.
    pub(super) fn set(&mut self, file: FileId, usage: Usage) -> Line {
        (self.latest, self.len) = (self.latest.max(usage.latest()), self.len + usage.len());
        self.len -= self.files.insert(file, usage.clone()).map_or(0, |it| it.len());
        Line::File(file, usage)
    }

    /// Whether no event of the last run on the mount at `point` can be missing.
    pub(super) fn is_complete_on(&self, point: &Path) -> bool {
        self.head.complete_from == 0 && self.head.points.iter().any(|it| path_of(it) == point)
    }

    pub(super) fn covers(&self, path: &Path) -> bool {
        self.head.tops.iter().any(|top| path.starts_with(path_of(top)))
    }

    /// Records an event, and returns the line that has to be stored for it.
    pub(super) fn note(
        &mut self,
        (file, path): (FileId, &Path),
        is_write: bool,
        now: Time,
    ) -> Option<Line> {
        let (before, floor) = (self.files.get(&file), self.head.floor);
        let (written, opened) = before.map_or((0, 0), |it| (it.written, it.opened));
        let mut usage = Usage { path: path.as_os_str().into(), written, opened };
        let is_renamed = before.is_some_and(|it| it.path != usage.path);
        let time = if is_write { &mut usage.written } else { &mut usage.opened };
        let earlier = std::mem::replace(time, now.max(floor + 1));
        let line = self.set(file, usage);
        (earlier <= floor.max(LONG_AGO) || is_renamed).then_some(line)
    }

    /// Forgets the older half of the files if there are too many, and returns whether it has.
    pub(super) fn limit(&mut self) -> bool {
        if self.len <= LEN_MAX {
            return false;
        }
        let mut times: Vec<Time> = self.files.values().map(Usage::latest).collect();
        let middle = *times.select_nth_unstable(self.files.len() / 2).1;
        self.files.retain(|_, it| it.latest() > middle);
        self.len = self.files.values().map(Usage::len).sum();
        self.head.complete_from = self.head.complete_from.max(middle);
        true
    }

    fn advance(&mut self, now: Time) -> Time {
        self.latest = now.max(self.latest + 1);
        self.latest
    }

    /// Notes that events have been lost.
    pub(super) fn lose(&mut self, now: Time) {
        self.head.complete_from = self.advance(now);
    }

    /// Separates the events before a checkpoint from those after it.
    pub(super) fn mark(&mut self, number: u64, now: Time) {
        self.head.floor = self.advance(now);
        let marks = &mut self.head.marks;
        marks.retain(|(earlier, _)| *earlier < number);
        marks.push((number, self.head.floor));
        marks.drain(..marks.len().saturating_sub(MARKS_MAX));
    }

    /// The time of a checkpoint that was begun at `taken`. It has no mark if it was taken on
    /// another node, and then an earlier attempt here may have had its number.
    pub(super) fn time_of(&self, number: u64, taken: Time) -> Time {
        let mark = self.head.marks.iter().find(|it| it.0 == number);
        mark.map_or(taken, |(_, time)| taken.max(*time))
    }

    /// The files that the job has written or had open for writing, with the latest times.
    pub(super) fn used(&self) -> BTreeMap<&Path, Time> {
        let named = self.named.iter().map(|(path, it)| (&**path, it.own[0].max(it.tree[0])));
        let files = self.files.values().map(|it| (path_of(&it.path), it.latest()));
        let mut all = BTreeMap::new();
        for (path, time) in named.chain(files).filter(|(_, time)| *time > 0) {
            all.entry(path).and_modify(|it: &mut Time| *it = time.max(*it)).or_insert(time);
        }
        all
    }

    /// What is known about a file at `path`, for a checkpoint of the time `since`.
    pub(super) fn evidence(&self, path: &Path, file: FileId, since: Time) -> Evidence {
        let (written, opened) = self.files.get(&file).map_or((0, 0), |it| (it.written, it.opened));
        let trees = path.ancestors().filter_map(|it| self.named.get(it)).map(|it| it.tree);
        let named: Vec<_> = trees.chain(self.named.get(path).map(|it| it.own)).collect();
        let latest = |column: usize| named.iter().map(|it| it[column]).max().unwrap_or(0);
        // Release 0.3.0 has also seen other writers, and has taken a close for a write.
        let is_contested = latest(1).max(latest(2)) > since;
        let written = written.max(if is_contested { 0 } else { latest(0) });
        Evidence {
            is_written: written > since,
            is_own: written > 0,
            may_be_written: opened.max(latest(0)).max(latest(2)).max(self.head.complete_from)
                > since,
        }
    }
}
