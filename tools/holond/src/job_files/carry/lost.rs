//! Disposes of the private copies that no record names. One with a [`Receipt`] is deleted, and any
//! other goes to the store of its user, because a lost run may have written in it.

use super::fetch::ReleaseResults;
use super::{displaced, replaced};
use crate::cluster::record::group::Group;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::table::store;
use crate::host::planted::{self, Bug};
use crate::job::carried::Place;
use crate::job_files::copy::listing::{Chunks, Listing};
use crate::job_files::copy::scan::{Scan, Scanner};
use crate::job_files::copy::walk::Tree;
use crate::job_files::JobFiles;
use anyhow::{ensure, Context, Result};
use holon_filetree::discard::{self, Confirmation, Order, Receipt};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Beside the copies, `run.json` has the record of the run that works in them. The copies of a
/// group have a `run-JOB.json` for each member.
const NOTE: &str = "run";
/// A failed attempt may have filled the disk for a while.
const PAUSE: Duration = Duration::from_secs(600);

/// What this daemon knows about copies, by their paths. Losing it only makes them go to the store.
#[derive(Default)]
pub(super) struct Copies {
    receipts: Mutex<HashMap<PathBuf, Receipt>>,
    /// When the last attempt to keep one has failed.
    failures: Mutex<HashMap<PathBuf, Instant>>,
}

impl Copies {
    /// Allows the copy to be deleted once no record names it.
    pub(super) fn allow(&self, copy: PathBuf, receipt: Receipt) {
        self.receipts.lock().insert(copy, receipt);
    }

    /// Must be called before a job can write in the copy.
    pub(super) fn revoke(&self, copy: &Path) {
        self.receipts.lock().remove(copy);
    }

    fn take(&self, copy: &Path) -> Option<Receipt> {
        self.receipts.lock().remove(copy)
    }
}

impl Order for ReleaseResults {}

fn losses(record: &JobRecord) -> u32 {
    record.restarts().saturating_sub(record.moves)
}

/// Whether `copy` is one of the names under which the directory `path` of a job is stored.
fn is_copy_of(it: &JobFiles, copy: &Path, (record, path): (&JobRecord, &Path)) -> bool {
    Place::at(&it.node, record, path).copy().file_name() == copy.file_stem()
}

/// A record which shows that no run was lost since the job had a copy that it no longer names. Only
/// a node that has synced the successor, or an order of the user, takes the name away then.
struct Succession;
impl Confirmation for Succession {}

impl Succession {
    /// `then` is the noted run. Without one, as after release 0.3.0, any loss may concern the copy.
    fn of(it: &JobFiles, copy: &Path, then: Option<&JobRecord>, now: &JobRecord) -> Option<Self> {
        let carried = now.carried.iter().find(|one| is_copy_of(it, copy, (now, one.path())));
        let is_named = carried.is_some_and(|one| one.copy_on == Some(it.node.own()));
        // A problem without a copy tells that the copy was fetched or discarded.
        let is_released = carried.is_some_and(|one| one.copy_on.is_none() && one.problem.is_some());
        // The job may have resumed on a node that has failed before it became the home. Killing
        // the lost job then makes it an ended one.
        let is_unconfirmed = then.is_some_and(|it| it.moving_to.is_some() && it.moves == now.moves);
        let is_lost = matches!(now.state(), JobState::Lost | JobState::Fenced)
            || is_unconfirmed && now.state() == JobState::Ended;
        let has_lost_run = losses(now) > then.map_or(0, losses);
        (!has_lost_run && !is_named && (!is_lost || is_released)).then_some(Self)
    }
}

/// The store has synced all files of a copy that are not durable elsewhere.
struct Deposited;
impl Confirmation for Deposited {}

fn note_path(it: &JobFiles, record: &JobRecord) -> (PathBuf, String) {
    let parent = Place::parent_of(&it.node, record);
    let is_shared = parent.file_name().and_then(|it| it.to_str()).is_some_and(Group::is_id);
    let member = if is_shared { format!("-{}", record.job) } else { String::new() };
    (parent, format!("{NOTE}{member}.json"))
}

/// Notes the run to which this node's copies belong.
pub(super) fn note_run(it: &JobFiles, record: &JobRecord) -> Result<()> {
    let json = serde_json::to_vec(&JobRecord { spec: None, ..record.clone() })?;
    let (parent, name) = note_path(it, record);
    Ok(store::put(&parent, &name, &json)?)
}

/// Notes a run that has begun here in the copies of an earlier one, or in those of a restore. The
/// caller has the claim, and has disposed of the copies that the record does not name.
pub(super) fn follow_run(it: &JobFiles, record: &JobRecord) -> Result<()> {
    if !is_unnoted(it, record) {
        return Ok(());
    }
    let parent = Place::parent_of(&it.node, record);
    it.carried.copies.receipts.lock().retain(|copy, _| !copy.starts_with(&parent));
    note_run(it, record)
}

fn is_unnoted(it: &JobFiles, record: &JobRecord) -> bool {
    let own = it.node.own();
    let is_here = record.home == own && record.moving_to.is_none() && record.has_copy_on(own);
    if !is_here || record.state() != JobState::Running {
        return false;
    }
    let (parent, name) = note_path(it, record);
    let then = super::baseline::load::<JobRecord>(&parent.join(name)).ok().flatten();
    then.is_none_or(|then| losses(&then) != losses(record))
}

/// Notes a run that leaves before the next tick, whose copies would pass for those of a lost one.
/// `record` is from before the move. If there is a copy that it does not name, the old note stays,
/// because the new one would allow that copy to be deleted.
pub(super) fn follow_leaving_run(it: &JobFiles, record: &JobRecord) -> Result<()> {
    if !is_unnoted(it, record) {
        return Ok(());
    }
    let _claim = it.carried.claim(record.job);
    let named = record.carried.iter().filter(|one| one.copy_on == Some(it.node.own()));
    let named = Vec::from_iter(named.map(|one| Place::at(&it.node, record, one.path()).copy()));
    let copies = entries(&Place::parent_of(&it.node, record))?.0;
    if copies.iter().any(|copy| !named.contains(copy)) {
        return Ok(());
    }
    // After a crash, the note must not be ahead of the record.
    store::commit(&it.cluster)?;
    follow_run(it, record)
}

/// The subdirectories and the files of a job's directory, if that exists.
fn entries(directory: &Path) -> Result<(Vec<PathBuf>, Vec<PathBuf>)> {
    let (mut copies, mut files) = (Vec::new(), Vec::new());
    let all = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok((copies, files)),
        all => all?,
    };
    for entry in all {
        let entry = entry?;
        if entry.file_type()?.is_dir() { &mut copies } else { &mut files }.push(entry.path());
    }
    Ok((copies, files))
}

fn noted_runs(files: &[PathBuf]) -> Result<Vec<JobRecord>> {
    let is_note = |path: &&PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with(NOTE) && name.ends_with(".json")
    };
    files.iter().filter(is_note).filter_map(|it| super::baseline::load(it).transpose()).collect()
}

/// Disposes of the copies in `directory` that `selects` chooses. `known` has the records of its
/// jobs, unless they have expired. The caller has their claims. After an error, a copy stays.
pub(super) fn dispose(
    it: &JobFiles,
    directory: &Path,
    known: &[JobRecord],
    selects: impl Fn(&Path) -> bool,
) -> Result<()> {
    let (mut copies, files) = entries(directory)?;
    copies.retain(|copy| selects(copy));
    if copies.is_empty() {
        return Ok(());
    }
    let noted = noted_runs(&files)?;
    let present = |then: &JobRecord| {
        let now = known.iter().find(|now| now.job == then.job).cloned();
        let now = now.or_else(|| it.cluster.job(then.job))?;
        (now.started == then.started).then_some(now)
    };
    let runs: Vec<_> = match noted.is_empty() {
        true => known.iter().map(|now| (None, now.clone())).collect(),
        false => noted.iter().filter_map(|then| Some((Some(then), present(then)?))).collect(),
    };
    let one = |copy: &PathBuf| {
        let succession = || {
            let all = runs.iter().map(|(then, now)| Succession::of(it, copy, *then, now));
            let first = all.reduce(Option::and)?.filter(|_| copy.extension().is_none());
            first.map(|it| Receipt::confirmed(&it))
        };
        let receipt = match it.carried.copies.take(copy).or_else(succession) {
            Some(receipt) => receipt,
            None => keep(it, copy, &Vec::from_iter(noted.iter().chain(known)), &Listing::new())?.0,
        };
        delete(copy, &receipt)
    };
    copies.iter().map(one).fold(Ok(()), Result::and)
}

/// Removes the directory of a job or a group, of which this node needs nothing any more.
pub(super) fn dispose_all(it: &JobFiles, directory: &Path, known: &[JobRecord]) -> Result<()> {
    dispose(it, directory, known, |_| true)?;
    entries(directory)?.1.iter().try_for_each(discard::remove_own)?;
    Ok(fs::remove_dir(directory)?)
}

fn delete(copy: &Path, receipt: &Receipt) -> Result<()> {
    discard::delete(copy, receipt).with_context(|| format!("cannot remove {}", copy.display()))
}

/// Puts a copy of one of these runs into the store, without the files that are in `durable`.
/// The text tells its user where the others are.
fn keep(
    it: &JobFiles,
    copy: &Path,
    runs: &[&JobRecord],
    durable: &Listing,
) -> Result<(Receipt, Option<String>)> {
    // The job table may have been lost.
    let record = *runs.first().context("nothing tells whose files these are")?;
    let (failures, what) = (&it.carried.copies.failures, "cannot save the files of its lost run");
    failures.lock().retain(|_, failed| failed.elapsed() < PAUSE);
    ensure!(!failures.lock().contains_key(copy), "{what}; the journal of holond says why");
    let mut paths = runs.iter().flat_map(|run| &run.carried).map(|carried| carried.path());
    let path = paths.find(|path| is_copy_of(it, copy, (record, path))).map(PathBuf::from);
    let path = path.unwrap_or(Path::new(&record.account.home).join(format!("job-{}", record.job)));
    let give = || {
        let tree = Tree::new(File::open(copy)?, &path, None).for_results();
        let mut listing = Scanner::default().scan(&tree, Scan::COPY, &mut Chunks::of)?;
        listing.retain(|path, item| {
            let is_durable =
                durable.get(path).map(|it| it.fingerprint()) == Some(item.fingerprint());
            item.is_directory() || !is_durable && !planted::has_bug(Bug::DeleteLostCopy)
        });
        replaced::give(&it.node, record.job, (&tree, &listing), &record.account)
    };
    let deposited = give().context(what).inspect_err(|error| {
        log::warn!("job {}: {error:#}; they stay in {}", record.job, copy.display());
        failures.lock().insert(copy.into(), Instant::now());
    });
    let report = deposited?.map(|(id, files)| displaced::of_copy(&it.node, &id, &files));
    Ok((Receipt::confirmed(&Deposited), report))
}

/// The directory in which a restore builds a copy, and which then gets the one that it displaces.
pub(super) struct Displacement {
    copy: PathBuf,
    pub(super) fresh: PathBuf,
    /// The inode of the present copy.
    displaced: Option<u64>,
}

impl Displacement {
    /// Makes sure that `fresh` does not exist. The caller has the claim.
    pub(super) fn begin(place: &Place) -> Result<Self> {
        let copy = place.copy();
        let displaced = match fs::metadata(&copy) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            found => Some(found?.ino()),
        };
        let fresh = copy.with_extension("restored");
        // After a crash, it is not known which of the two this is. The next tick keeps it.
        if let Ok(left) = fs::metadata(&fresh) {
            fs::rename(&fresh, copy.with_extension(format!("left-{}", left.ino())))?;
        }
        Ok(Self { copy, fresh, displaced })
    }

    /// Disposes of what is in `fresh`. `restored` is the listing of the checkpoint. After a failure
    /// the next tick tries again.
    pub(super) fn end(
        self,
        it: &JobFiles,
        (record, place): (&JobRecord, &Place),
        restored: &Listing,
    ) {
        let receipt = it.carried.copies.take(&self.copy);
        let keep = || -> Result<Receipt> {
            let (receipt, report) = keep(it, &self.fresh, &[record], restored)?;
            report.into_iter().for_each(|text| displaced::remember((record.job, place), text));
            Ok(receipt)
        };
        let Ok(found) = fs::metadata(&self.fresh) else { return };
        let ended = match Some(found.ino()) == self.displaced {
            true => receipt.map_or_else(keep, Ok).and_then(|receipt| delete(&self.fresh, &receipt)),
            false => discard::remove_own_tree(&self.fresh).map_err(Into::into),
        };
        if let Err(error) = ended {
            log::warn!("job {}: {error:#}", record.job);
        }
    }
}
