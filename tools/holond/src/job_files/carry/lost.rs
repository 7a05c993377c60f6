//! Keeps what a drained job has written if its command is restarted. The new run uses the disk of
//! its home, so the record stops naming the copies, and they cannot be written back.

use super::replaced;
use super::results::copy_tree;
use crate::cluster::record::JobRecord;
use crate::cluster::table::store;
use crate::job::carried::Place;
use crate::job_files::copy::listing::Chunks;
use crate::job_files::copy::scan::{Scan, Scanner};
use crate::job_files::JobFiles;
use anyhow::{ensure, Context, Result};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Beside the copies, the record with which the job has arrived.
const FILE: &str = "run.json";
/// A failed attempt may have filled the disk for a while.
const PAUSE: Duration = Duration::from_secs(600);

/// When the last attempt has failed, by the job's directory.
#[derive(Default)]
pub(super) struct Failures(Mutex<HashMap<PathBuf, Instant>>);

/// Notes the run to which this node's copies belong.
pub(super) fn note_run(it: &JobFiles, record: &JobRecord) -> Result<()> {
    let json = serde_json::to_vec(&JobRecord { spec: None, ..record.clone() })?;
    Ok(store::put(&Place::parent_of(&it.node, record), FILE, &json)?)
}

/// Gives the copies in `directory` to their user if their run was lost. `now` is the job's record,
/// unless that has expired. The caller has the claim, and must keep the copies after an error.
pub(super) fn rescue(it: &JobFiles, directory: &Path, now: Option<&JobRecord>) -> Result<()> {
    let then: JobRecord = match fs::read(directory.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        json => serde_json::from_slice(&json?)?,
    };
    let losses = |it: &JobRecord| it.restarts().saturating_sub(it.moves);
    if now.is_some_and(|now| losses(now) <= losses(&then) || now.has_copy_on(it.node.own())) {
        return Ok(());
    }
    let (failures, what) = (&it.carried.failed_rescues.0, "cannot save the files of its lost run");
    failures.lock().retain(|_, failed| failed.elapsed() < PAUSE);
    ensure!(!failures.lock().contains_key(directory), "{what}; the journal of holond says why");
    let saved = (0..then.carried.len()).try_for_each(|index| save(it, &then, index)).context(what);
    if let Err(error) = &saved {
        log::warn!("job {}: {error:#}; they stay in {}", then.job, directory.display());
        failures.lock().insert(directory.into(), Instant::now());
    }
    saved.and_then(|()| Ok(fs::remove_file(directory.join(FILE))?))
}

fn save(it: &JobFiles, record: &JobRecord, index: usize) -> Result<()> {
    if !Place::of(&it.node, record, index).copy().try_exists()? {
        return Ok(());
    }
    let tree = copy_tree(it, record, index)?;
    let listing = Scanner::default().scan(&tree, Scan::COPY, &mut Chunks::of)?;
    replaced::give(&it.node, record.job, (&tree, &listing), &record.account)
}
