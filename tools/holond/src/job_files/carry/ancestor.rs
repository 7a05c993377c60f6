//! Makes a baseline of the checkpoint from which a job was restored.
//!
//! The original has changed since that checkpoint, which stays the ancestor. Each change that may
//! be the lost run's becomes a [`Doubt`], and the merge decides what to do with it.
//!
//! The node of the original is often down during the restore. The ancestor then waits beside the
//! copy, and follows it to other nodes.

use super::baseline::{self, Baseline, Doubt, Epoch, Known};
use crate::cluster::record::checkpoints::Stored;
use crate::cluster::record::JobRecord;
use crate::cluster::table::merge;
use crate::host::rights;
use crate::job::carried::Place;
use crate::job::writes::{id_of, Evidence, FileId, Writes};
use crate::job_files::copy::listing::{Item, Listing};
use crate::job_files::copy::walk::Tree;
use crate::job_files::digest::path_of;
use crate::job_files::ordinary::plan::is_volatile;
use crate::job_files::JobFiles;
use crate::rpc::{request, ACTION_TIME};
use anyhow::{ensure, Result};
use holon_api::arg::Arg;
use holon_filetree::Time;
use jiff::Timestamp;
use nix::fcntl::OFlag;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::fs::{self, Metadata};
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
    let is_stored = it.cluster.call_with_blob(to, &request, &json, ACTION_TIME)?;
    ensure!(is_stored, "{} cannot store its baseline", it.node.config.name(to));
    if carried.node == Some(to) {
        // Another thread may have sent it too.
        let _ = holon_filetree::discard::remove_own(&file);
    }
    Ok(())
}

/// Converts RFC 3339.
pub(super) fn time_of(text: &str) -> Time {
    text.parse().map_or((0, 0), |it: Timestamp| (it.as_second(), it.subsec_nanosecond().into()))
}

fn metadata(tree: &Tree, path: &Path) -> Option<Metadata> {
    let stat = || Ok(tree.open_path(path, OFlag::O_PATH | OFlag::O_NOFOLLOW)?.metadata()?);
    rights::with(tree.user.as_ref(), stat).ok()
}

/// The identity of each of these entries that is a regular file, with its full path.
pub(super) fn identify<'a>(
    tree: &Tree,
    paths: impl Iterator<Item = &'a Path>,
) -> Vec<(FileId, PathBuf)> {
    let file = |path: &Path| {
        let data = tree.open_path(path, OFlag::O_PATH | OFlag::O_NOFOLLOW).ok()?.metadata().ok()?;
        data.is_file().then(|| (id_of(&data), tree.place.join(path)))
    };
    rights::with(tree.user.as_ref(), || Ok(paths.filter_map(file).collect())).unwrap_or_default()
}

/// When an entry was created. Without a birth time, its mtime has to tell.
fn born(data: &Metadata) -> Time {
    let born = data.created().ok().and_then(|it| Timestamp::try_from(it).ok());
    let born = born.map(|it| (it.as_second(), i64::from(it.subsec_nanosecond())));
    born.unwrap_or((data.mtime(), data.mtime_nsec()))
}

/// The ctime of an entry, or that of its nearest ancestor if it is missing.
pub(super) fn changed(tree: &Tree, path: &Path) -> Time {
    let found = path.ancestors().find_map(|it| metadata(tree, it));
    found.map_or((i64::MAX, 0), |it| (it.ctime(), it.ctime_nsec()))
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

/// What is known about a change since the checkpoint, from the most to the least certainly the
/// job's.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Finding {
    /// A crash has undone changes that the checkpoint has.
    Stale,
    /// The job has written the file, or the name of one that it has written has come or gone.
    Recorded,
    Possible,
    /// The job has not written this file, but the one that had its name.
    Contested,
    /// It is later than the lost run, or that has not had the file open for writing.
    Foreign,
}

/// Examines the changes of an original since a checkpoint.
pub(super) struct Inquiry<'a> {
    ancestor: &'a Ancestor,
    tree: &'a Tree,
    writes: Option<Writes>,
    stubs: HashSet<&'a Path>,
    /// The mtimes in the checkpoint. A file that was only renamed still has one of them.
    times: HashSet<Time>,
    taken: Time,
    /// The lost run has written nothing after this.
    end: Time,
    /// Whether a crash may have undone writes that the checkpoint has.
    has_crashed: bool,
}

impl<'a> Inquiry<'a> {
    pub(super) fn new(
        it: &JobFiles,
        record: &JobRecord,
        ancestor: &'a Ancestor,
        tree: &'a Tree,
    ) -> Result<Self> {
        let (taken, restored) = (time_of(&ancestor.taken), time_of(&ancestor.restored));
        // It was noted in whole milliseconds.
        let restored = (restored.0, restored.1 + 999_999);
        let boot = crate::host::time::booted()?;
        let since = Place::at(&it.node, record, &tree.place).used_since();
        let was_taken_here = since.map_or(record.moves == 0, |since| since <= taken);
        let has_run_since_boot = since.is_some_and(|since| since >= boot);
        let details = ancestor.baseline.entries.values().filter_map(|it| it.details);
        Ok(Self {
            times: details.map(|it| it.modified).collect(),
            ancestor,
            tree,
            writes: ancestor.writes(it, record, &tree.place),
            stubs: ancestor.stubs.iter().map(path_of).collect(),
            taken,
            end: if boot > taken && !has_run_since_boot { boot.min(restored) } else { restored },
            has_crashed: boot > taken && was_taken_here && !is_volatile(&tree.place),
        })
    }

    fn evidence(&self, path: &Path, file: FileId) -> Evidence {
        let unknown = Evidence { may_be_written: true, ..Evidence::default() };
        self.writes.as_ref().map_or(unknown, |it| it.of(path, file))
    }

    /// Judges an entry that is new or has changed. A directory also depends on its entries.
    fn of_present(&self, path: &Path) -> Finding {
        let Some(data) = metadata(self.tree, path) else { return Finding::Foreign };
        let known = self.ancestor.baseline.entries.get(path).and_then(|it| it.details);
        let file = id_of(&data);
        let former = known.map(|it| (file.0, it.identity.0, it.identity.1.unwrap_or(0)));
        // Release 0.2.0 has listed no birth times.
        let is_same = former.is_some_and(|it| it.1 == file.1 && [0, file.2].contains(&it.2));
        let modified = (data.mtime(), data.mtime_nsec());
        let is_modified = known.is_none_or(|it| it.modified != modified);
        let is_saved = self.times.contains(&modified);
        let latest = if data.is_dir() { born(&data) } else { (data.ctime(), data.ctime_nsec()) };
        let evidence = self.evidence(path, file);
        // No event tells who has renamed or linked a file, or changed its attributes.
        let is_content = if is_same { is_modified } else { born(&data) >= self.taken };
        if latest > self.end {
            Finding::Foreign
        } else if evidence.is_written || evidence.is_own && !is_same && is_saved {
            Finding::Recorded
        } else if evidence.may_be_written || !data.is_file() || !is_content {
            Finding::Possible
        } else if !is_same && former.is_some_and(|it| self.evidence(path, it).is_own) {
            Finding::Contested
        } else {
            Finding::Foreign
        }
    }

    fn of_missing(&self, path: &Path, known: Option<&Known>) -> Finding {
        let device = path.ancestors().find_map(|it| metadata(self.tree, it)).map(|it| it.dev());
        let identity = known.and_then(|it| it.details).map(|it| it.identity);
        let file = device.zip(identity).map(|(device, it)| (device, it.0, it.1.unwrap_or(0)));
        match file.is_some_and(|it| self.evidence(path, it).is_own) {
            true => Finding::Recorded,
            false => Finding::Possible,
        }
    }

    /// Whether a scan has to read this entry.
    pub(super) fn takes(&self, path: &Path) -> bool {
        self.ancestor.baseline.entries.contains_key(path)
            || !self.stubs.contains(path) && self.of_present(path) != Finding::Foreign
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

    pub(super) fn baseline(&self, original: &Listing) -> Baseline {
        let Ancestor { run, number, baseline: then, .. } = self.ancestor;
        let epoch =
            Epoch { run: *run, checkpoint: *number, is_restored: true, undoes_nothing: true };
        let mut baseline = Baseline { epoch: Some(epoch), ..then.clone() };
        let paths: BTreeSet<&PathBuf> = then.entries.keys().chain(original.keys()).collect();
        // For each directory, the findings about its entries.
        let mut inside = HashMap::<&Path, BTreeSet<Finding>>::new();
        for path in paths.into_iter().rev() {
            let (now, known) = (original.get(path), then.entries.get(path));
            let is_touched = known.zip(now).is_some_and(|(known, now)| is_touched(known, now));
            let differs = then.differs(path, now);
            let own = match now {
                _ if !differs && !is_touched => continue,
                Some(now) if now.is_stub() => Finding::Foreign,
                _ if differs && self.is_stale(path, original) => Finding::Stale,
                Some(_) => self.of_present(path),
                None => self.of_missing(path, known),
            };
            // A directory that has come or gone shares the fate of its entries.
            let entries = inside.remove(path.as_path()).filter(|_| known.zip(now).is_none());
            let finding = match entries.filter(|_| own != Finding::Foreign && own != Finding::Stale)
            {
                Some(all) if all.contains(&Finding::Possible) => Finding::Possible,
                Some(all) => all.last().map_or(own, |it| Finding::Recorded.max(*it)),
                None => own,
            };
            if let Some(parent) = path.parent() {
                inside.entry(parent).or_default().insert(finding);
            }
            if finding == Finding::Recorded || differs && finding != Finding::Foreign {
                let doubt = Doubt {
                    found: Doubt::state(now),
                    is_likely_own: finding != Finding::Contested,
                    is_unrecorded: self.writes.is_none(),
                    is_recorded: finding == Finding::Recorded,
                    is_stale: finding == Finding::Stale,
                    ..Doubt::default()
                };
                baseline.doubts.insert(path.clone(), doubt);
            }
        }
        baseline
    }
}

fn is_touched(known: &Known, now: &Item) -> bool {
    let state = |it: &Known| (it.access, it.details.map(|it| (it.uid, it.modified)));
    state(known) != state(&Known::of(now))
}
