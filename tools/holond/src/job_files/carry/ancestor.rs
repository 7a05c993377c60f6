//! Makes a baseline of the checkpoint from which a job was restored.
//!
//! The original has changed since that checkpoint. What the lost run has written goes into the
//! baseline, so that the merge takes the checkpoint's version for a change by the job, and thereby
//! undoes it. For everything else the checkpoint stays the ancestor.
//!
//! The node of the original is often down during the restore. The ancestor then waits beside the
//! copy, and follows it to other nodes.

use super::baseline::{self, Baseline, Doubt, Epoch, Known};
use crate::cluster::record::carried::Carried;
use crate::cluster::record::checkpoints::Stored;
use crate::cluster::record::JobRecord;
use crate::cluster::table::merge;
use crate::host::rights;
use crate::job::carried::Place;
use crate::job::writes::{Author, Writes};
use crate::job_files::copy::listing::{Item, Listing};
use crate::job_files::copy::walk::Tree;
use crate::job_files::digest::path_of;
use crate::job_files::ordinary::plan::is_volatile;
use crate::job_files::JobFiles;
use crate::rpc::{request, CallError, ACTION_TIME};
use anyhow::{ensure, Result};
use holon_api::arg::Arg;
use holon_filetree::Time;
use jiff::Timestamp;
use nix::fcntl::OFlag;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// For how many seconds a new file can exist only in memory. The kernel's default is 35.
const UNSYNCED_TIME: i64 = 60;

#[derive(Serialize, Deserialize)]
pub(super) struct Ancestor {
    /// The restored run.
    run: u32,
    /// These two are those of the [`Stored`] checkpoint.
    number: u64,
    taken: String,
    /// When it was restored, RFC 3339.
    restored: String,
    /// Whether the lost run worked in the original.
    was_in_original: bool,
    baseline: Baseline,
    stubs: Vec<Arg>,
}

/// The blob is the JSON of an [`Ancestor`]. The reply tells whether the receiver has stored it.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct SetAncestor {
    record: JobRecord,
    path: Arg,
}
request!(SetAncestor => bool);

pub(super) fn register(handle: &Arc<JobFiles>) {
    handle.cluster.handlers.add(handle, |it, SetAncestor { record, path }, envelope| {
        merge::take(&it.cluster, vec![record.clone()]);
        let _claim = it.carried.claim(record.job);
        let place = Place::at(&it.node, &record, path_of(&path));
        let store = || serde_json::from_slice::<Ancestor>(&envelope.blob)?.store(&place);
        Ok(store().inspect_err(|error| log::warn!("job {}: {error:#}", record.job)).is_ok())
    });
}

/// Sends the ancestor that waits here for a directory, if there is one, to the node in slot `to`.
pub(super) fn forward(it: &JobFiles, record: &JobRecord, index: usize, to: u32) -> Result<()> {
    let (carried, file) = (&record.carried[index], Place::of(&it.node, record, index).ancestor());
    if to == it.node.own() {
        return Ok(());
    }
    let json = match fs::read(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        json => json?,
    };
    let request = SetAncestor { record: record.clone(), path: carried.path.clone() };
    match it.cluster.call_with_blob(to, &request, &json, ACTION_TIME) {
        // Release 0.2.0 does not know the request.
        Err(CallError::Refused(_)) => {}
        stored => ensure!(stored?, "{} cannot store its baseline", it.node.config.name(to)),
    }
    if carried.node == Some(to) {
        // Another thread may have sent it too.
        let _ = fs::remove_file(&file);
    }
    Ok(())
}

/// Converts RFC 3339.
pub(super) fn time_of(text: &str) -> Time {
    text.parse().map_or((0, 0), |it: Timestamp| (it.as_second(), it.subsec_nanosecond().into()))
}

/// Whether an entry was created before `time`. Without a birth time, its mtime has to tell.
fn is_older(tree: &Tree, path: &Path, time: Time) -> bool {
    let stat = || Ok(tree.open_path(path, OFlag::O_PATH | OFlag::O_NOFOLLOW)?.metadata()?);
    let Ok(data) = rights::with(tree.user.as_ref(), stat) else { return false };
    let born = data.created().ok().and_then(|it| Timestamp::try_from(it).ok());
    let born = born.map(|it| (it.as_second(), i64::from(it.subsec_nanosecond())));
    born.unwrap_or((data.mtime(), data.mtime_nsec())) < time
}

/// The ctime of an entry, or that of its nearest ancestor if it is missing.
pub(super) fn changed(tree: &Tree, path: &Path) -> Time {
    let stat = |path| tree.open_path(path, OFlag::O_PATH | OFlag::O_NOFOLLOW).ok()?.metadata().ok();
    let found = rights::with(tree.user.as_ref(), || Ok(path.ancestors().find_map(stat)));
    found.ok().flatten().map_or((i64::MAX, 0), |it| (it.ctime(), it.ctime_nsec()))
}

impl Ancestor {
    /// `record` is that of the run which is being restored from the checkpoint with this listing.
    pub(super) fn new(
        record: &JobRecord,
        listing: &Listing,
        was_in_original: bool,
    ) -> Option<Self> {
        let Stored { number, taken, .. } = record.checkpoints.last.clone()?;
        let stubs = listing.iter().filter(|it| it.1.is_stub()).map(|it| it.0.as_os_str().into());
        Some(Self {
            run: record.restarts(),
            number,
            taken,
            restored: crate::host::time::now_rfc3339(),
            was_in_original,
            baseline: Baseline::of(listing),
            stubs: stubs.collect(),
        })
    }

    /// One that is waiting here and says more stays.
    pub(super) fn store(&self, place: &Place) -> Result<()> {
        let rank = |it: &Self| (it.was_in_original, it.run);
        match baseline::load::<Self>(&place.ancestor()) {
            Ok(Some(waiting)) if rank(&waiting) > rank(self) => Ok(()),
            _ => baseline::put(place, &place.ancestor(), self),
        }
    }

    /// Whether it is a better ancestor than the baseline that the node of the original has. A
    /// checkpoint that was taken in a copy is not: it has results that the original lacks.
    pub(super) fn supersedes(&self, baseline: Option<&Baseline>) -> bool {
        match baseline.and_then(|it| it.epoch) {
            Some(epoch) if epoch.run >= self.run => false,
            Some(epoch) => {
                self.was_in_original || !epoch.is_restored && self.number <= epoch.checkpoint
            }
            None => self.was_in_original,
        }
    }

    fn writes(&self, it: &JobFiles, record: &JobRecord, top: &Path) -> Option<Writes> {
        #[cfg(test)]
        if let Some(fixed) = it.carried.fixed_writes.lock().take() {
            return Some(fixed);
        }
        let checkpoint =
            Stored { number: self.number, taken: self.taken.clone(), ..Stored::default() };
        it.jobs.writes.since(record, &checkpoint, top)
    }
}

/// Tells who has changed the entries of an original since a checkpoint.
pub(super) struct Inquiry<'a> {
    ancestor: &'a Ancestor,
    tree: &'a Tree,
    writes: Option<Writes>,
    stubs: HashSet<&'a Path>,
    /// The numbers of the inodes whose content the checkpoint has.
    numbers: HashSet<u64>,
    taken: Time,
    /// The lost run has written nothing after this.
    end: Time,
    /// Whether a crash may have undone writes that the checkpoint has.
    has_crashed: bool,
    started: Time,
    /// Whether the job carries the whole directory, and no other job has carried a part of it.
    is_alone: bool,
    /// The names that the job is known to have written at some time.
    used_names: HashSet<PathBuf>,
}

impl<'a> Inquiry<'a> {
    pub(super) fn new(
        it: &JobFiles,
        record: &JobRecord,
        ancestor: &'a Ancestor,
        tree: &'a Tree,
    ) -> Result<Self> {
        let (taken, restored) = (time_of(&ancestor.taken), time_of(&ancestor.restored));
        let boot = (procfs::boot_time_secs()?.cast_signed(), 0);
        let since = Place::at(&it.node, record, &tree.place).used_since();
        let was_taken_here = since.map_or(record.moves == 0, |since| since <= taken);
        let (own, started) = (Some(it.node.own()), time_of(&record.started));
        let overlaps = |it: &Carried| {
            it.node == own
                && (it.path().starts_with(&tree.place) || tree.place.starts_with(it.path()))
        };
        let is_other = |it: &JobRecord| {
            it.job != record.job
                && it.ended().is_none_or(|ended| time_of(ended) >= started)
                && it.carried.iter().any(overlaps)
        };
        let is_shared = it.cluster.state().jobs.all().any(is_other);
        let written = it.jobs.writes.written(record);
        let used_names = written.iter().filter_map(|it| it.0.strip_prefix(&tree.place).ok());
        let details = ancestor.baseline.entries.values().filter_map(|it| it.details);
        Ok(Self {
            started,
            numbers: details.map(|it| it.identity.0).collect(),
            used_names: used_names.map(PathBuf::from).collect(),
            is_alone: !is_shared && !record.carried.iter().any(|it| it.is_partial),
            ancestor,
            tree,
            writes: ancestor.writes(it, record, &tree.place),
            stubs: ancestor.stubs.iter().map(path_of).collect(),
            taken,
            end: if boot > taken { boot.min(restored) } else { restored },
            has_crashed: boot > taken && was_taken_here && !is_volatile(&tree.place),
        })
    }

    fn author(&self, path: &Path) -> Author {
        let changed = changed(self.tree, path);
        match &self.writes {
            Some(writes) => writes.of(path, changed),
            // Release 0.2.0 has kept no record, and not every file system allows one.
            None if changed <= self.end => Author::Blind,
            None => Author::Other,
        }
    }

    /// Whether a scan has to read this entry.
    pub(super) fn takes(&self, path: &Path) -> bool {
        self.ancestor.baseline.entries.contains_key(path)
            || !self.stubs.contains(path) && self.author(path) != Author::Other
    }

    /// Whether an entry that differs is older than the checkpoint, because its last changes before
    /// that have not reached the disk.
    fn is_stale(&self, path: &Path, original: &Listing) -> bool {
        let entries = &self.ancestor.baseline.entries;
        // A directory that was renamed into the tree brings old times along.
        let is_same = |it: &Path| match original.get(it).zip(entries.get(it)) {
            Some((now, then)) => then.details.is_some_and(|then| then.identity.0 == now.number),
            None => !original.contains_key(it),
        };
        let Some(then) = entries.get(path).and_then(|it| it.details) else { return false };
        let was_new =
            !original.contains_key(path) && then.modified.0 + UNSYNCED_TIME > self.taken.0;
        self.has_crashed
            && path.ancestors().skip(1).all(is_same)
            && (was_new || changed(self.tree, path) < self.taken)
    }

    /// Whether an entry is older than the checkpoint, which nevertheless lacks it. The job has then
    /// moved it here, as from the name of a stub, and nothing could bring it back.
    fn is_foreign(&self, path: &Path, now: &Item, author: Author) -> bool {
        let may_be_moved = match (author, self.ancestor.baseline.entries.get(path)) {
            // A checkpoint that was taken in a copy may lack the numbers.
            (Author::Job, Some(known)) => {
                !now.is_directory() && known.details.is_some_and(|it| it.identity.0 != 0)
            }
            (Author::Job, None) => true,
            // With an earlier ctime, a crash has undone its removal.
            (Author::Blind, None) => changed(self.tree, path) >= self.taken,
            _ => false,
        };
        may_be_moved && !self.numbers.contains(&now.number) && is_older(self.tree, path, self.taken)
    }

    /// Whether the unrecorded new entries of a directory are probably the lost run's, because it
    /// has had nothing but that job's output.
    fn is_own_directory(&self, path: &Path) -> bool {
        let entries = self.ancestor.baseline.entries.range(path.to_owned()..);
        let mut inside = entries.take_while(|it| it.0.starts_with(path)).skip(1);
        let is_output = |it: &Known| it.details.is_some_and(|it| it.modified >= self.started);
        self.is_alone && path.parent().is_some() && inside.all(|it| is_output(it.1))
    }

    pub(super) fn baseline(&self, original: &Listing) -> Baseline {
        let Ancestor { run, number, baseline: then, .. } = self.ancestor;
        let epoch = Some(Epoch { run: *run, checkpoint: *number, is_restored: true });
        let mut baseline = Baseline { epoch, ..then.clone() };
        let paths: BTreeSet<&PathBuf> = then.entries.keys().chain(original.keys()).collect();
        // The directories with an entry that has to stay.
        let mut occupied = HashSet::<&Path>::new();
        let mut verdicts = HashMap::<PathBuf, bool>::new();
        let mut is_own =
            |it: &Path| *verdicts.entry(it.into()).or_insert_with(|| self.is_own_directory(it));
        for path in paths.into_iter().rev() {
            let (now, known) = (original.get(path), then.entries.get(path));
            let is_new = known.is_none() && now.is_some();
            let is_touched = known.zip(now).is_some_and(|(known, now)| is_touched(known, now));
            let differs = then.differs(path, now);
            let mut is_foreign = false;
            let author = match now {
                _ if !differs && !is_touched => continue,
                Some(now) if now.is_stub() => Author::Other,
                _ if differs && self.is_stale(path, original) => Author::Job,
                _ => {
                    let author = self.author(path);
                    is_foreign = now.is_some_and(|now| self.is_foreign(path, now, author));
                    if is_foreign {
                        Author::Unknown
                    } else {
                        author
                    }
                }
            };
            let is_kept = is_new && occupied.contains(path.as_path());
            if author == Author::Job && !is_kept {
                baseline.set(path, now.map(Known::of));
                continue;
            }
            // The restored run may move the same file again, from another carried directory.
            let is_likely_own = author == Author::Blind || is_foreign && is_new;
            let may_be_transient = author == Author::Blind
                && is_new
                && !is_kept
                && (self.used_names.contains(path) || path.parent().is_some_and(&mut is_own));
            occupied.extend(path.parent().filter(|_| is_new && !may_be_transient));
            if differs && ![Author::Job, Author::Other].contains(&author) {
                let (found, is_unrecorded) = (Doubt::state(now), self.writes.is_none());
                let doubt = Doubt { found, is_likely_own, may_be_transient, is_unrecorded };
                baseline.doubts.insert(path.clone(), doubt);
            }
        }
        baseline
    }
}

fn is_touched(known: &Known, now: &Item) -> bool {
    let state = |it: &Known| (it.access, it.details.map(|it| (it.identity.0, it.uid, it.modified)));
    state(known) != state(&Known::of(now))
}
