//! Has the files of an original written again after a failed sync.
//!
//! Their pages then count as clean, and still read correctly although they are not on the disk. A
//! merge would find them equal to the job's, and the job's copy would be deleted.

use super::ancestor::time_of;
use super::baseline::{Baseline, Unsynced};
use super::original;
use crate::cluster::record::JobRecord;
use crate::host::planted::{self, Bug};
use crate::host::rights;
use crate::job::carried::Place;
use crate::job_files::copy::walk::Tree;
use crate::job_files::JobFiles;
use anyhow::Result;
use holon_filetree::discard::{self, Receipt};
use nix::fcntl::OFlag;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// Syncs an original that a run has left, or in which one was lost. This fails only if a failure
/// could not be noted.
pub(super) fn sync(it: &JobFiles, record: &JobRecord, index: usize) -> Result<()> {
    let place = Place::of(&it.node, record, index);
    // An earlier daemon may have taken the error, and died before it has noted that.
    let syncing = place.copy().with_extension(format!("syncing-{}", record.job));
    let is_interrupted = syncing.exists();
    if let Err(error) = place.create_parent().and_then(|()| Ok(File::create(&syncing)?)) {
        log::warn!("job {}: {error:#}", record.job);
    }
    let sync = || -> Result<Receipt> {
        anyhow::ensure!(!is_interrupted, "holond was stopped during the last attempt");
        it.jobs.witnesses.sync(record.job, original::tree(record, index)?.top)
    };
    let synced = sync();
    match &synced {
        Ok(receipt) => drop(discard::delete(&syncing, receipt)),
        Err(_) if planted::has_bug(Bug::IgnoreSyncError) => discard::remove_own(&syncing)?,
        Err(error) => {
            let (job, path) = (record.job, record.carried[index].path().display());
            log::warn!("cannot sync {path}: {error:#}; job {job} will write its files again");
            // This needs no new inode. A marker that stays only repeats the note.
            let _ = fs::rename(&syncing, place.unsynced());
            place.note_unsynced()?;
        }
    }
    // The failed sync may have taken the error of the baseline's own pages.
    if synced.is_err() || File::open(place.baseline()).and_then(|it| it.sync_all()).is_err() {
        let store = || {
            let Some(mut baseline) = Baseline::load(&place)? else { return Ok(()) };
            // Later, a new link or owner would hide a file behind a new ctime.
            let tree = original::tree(record, index);
            let marked = tree.and_then(|tree| mark(&mut baseline, &place, (record, &tree)));
            baseline.store(&place).and(marked)
        };
        // Without it, the state that is found later serves as the baseline.
        if let Err(error) = store() {
            log::warn!("job {}: {error:#}", record.job);
        }
    }
    Ok(())
}

/// Notes the files that the job may have written before a failed sync.
pub(super) fn mark(
    baseline: &mut Baseline,
    place: &Place,
    (record, tree): (&JobRecord, &Tree),
) -> Result<()> {
    let failed = match fs::metadata(place.unsynced()) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        noted => noted.map(|it| (it.mtime(), it.mtime_nsec()))?,
    };
    // The clock of ctimes lags.
    let period = (time_of(&record.started).0 - 1, 0)..=failed;
    let affected = |path: &PathBuf| {
        let now = tree.open_path(path, OFlag::O_PATH | OFlag::O_NOFOLLOW).ok()?.metadata().ok()?;
        let state = Unsynced(now.ino(), now.mode() & 0o7777, (now.mtime(), now.mtime_nsec()));
        let is_affected = now.is_file() && period.contains(&(now.ctime(), now.ctime_nsec()));
        is_affected.then(|| (path.clone(), state))
    };
    // A lost run may have appended to a file of its checkpoint, or renamed it.
    let paths = baseline.entries.keys().chain(baseline.doubts.keys());
    let all: Vec<_> =
        rights::as_user(&record.account, || Ok(paths.filter_map(affected).collect()))?;
    baseline.unsynced.extend(all);
    Ok(())
}
