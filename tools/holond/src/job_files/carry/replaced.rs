//! Looks after the users' stores, which have the versions that Holon has replaced or removed, and
//! the journals of unfinished transactions.

use super::{baseline, displaced};
use crate::host::users::{account, Account};
use crate::host::{planted, rights};
use crate::job::carried::Place;
use crate::job::lent::printable;
use crate::job_files::copy::listing::{Form, Item, Listing};
use crate::job_files::copy::mirror::{Mirror, RESERVE_LEN};
use crate::job_files::copy::walk::Tree;
use crate::job_files::JobFiles;
use crate::node::Node;
use anyhow::{ensure, Context, Result};
use holon_api::rows::EventRow;
use holon_api::EventKind;
use holon_filetree::discard::{self, Receipt};
use holon_filetree::{Capacity, Origin, Outcome, Real, Recovered, Retention, Store};
use nix::fcntl::OFlag;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::{lchown, DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

/// Beside the state directory, which users cannot enter. It has a store for each UID, and the
/// entries of release 0.2.0, which are named `JOB-MILLISECONDS`.
pub(super) const DIR: &str = "holon-replaced";
/// How often the stores are tidied, apart from the start of the daemon.
const UPKEEP_TIME: Duration = Duration::from_secs(600);
/// How many of the removed files a report names.
const REMOVED_NAMES_MAX: usize = 3;
/// How many of the doubtful files it names. No command lists the others.
const DOUBTFUL_NAMES_MAX: usize = 20;

/// When the stores were last tidied.
#[derive(Default)]
pub(super) struct Upkeep(Mutex<Option<Instant>>);

/// Opens the store of a user, and creates it if necessary. The caller has root's rights, and uses
/// the store with those of the user.
pub(crate) fn kept_store(node: &Node, user: &Account) -> Result<Store> {
    let parent = node.state_dir.with_file_name(DIR);
    let create = || {
        let path = parent.join(user.uid.to_string());
        let is_new = !path.exists();
        DirBuilder::new().recursive(true).mode(0o755).create(&parent)?;
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        lchown(&path, Some(user.uid), None)?;
        // A journal is of no use if its directory can be lost.
        for directory in path.ancestors().take(if is_new { 3 } else { 0 }) {
            File::open(directory)?.sync_all()?;
        }
        path.canonicalize()
    };
    let path = create().with_context(|| format!("cannot write to {}", parent.display()))?;
    let fs = Real::acting_as(user.uid).with_bug(planted::transaction_bug());
    let store = rights::as_user(user, || Ok(Store::open(fs, &path)?))?;
    Ok(store.with_earlier(path.parent().unwrap_or(&parent)))
}

/// The lock under which a user's store is examined or recovered. Either locks the entries of
/// interrupted transactions, which a simultaneous recovery would take for running ones.
pub(crate) fn kept_lock(user: &Account) -> Arc<Mutex<()>> {
    static ALL: Mutex<BTreeMap<u32, Arc<Mutex<()>>>> = Mutex::new(BTreeMap::new());
    ALL.lock().entry(user.uid).or_default().clone()
}

/// Fails unless the stores have room for `what`, which takes `needed` bytes.
pub(super) fn require_room(node: &Node, what: &str, needed: u64) -> Result<()> {
    let stores = node.state_dir.with_file_name(DIR);
    let room = Capacity::available_for(&stores);
    ensure!(
        needed <= room,
        "{what} take {} MiB, but {} has room for {} MiB",
        needed.div_ceil(1 << 20),
        stores.display(),
        room >> 20
    );
    Ok(())
}

pub(super) fn note_event(node: &Node, job: u32, reason: String) {
    let (kind, job, reason) = (EventKind::FilesReplaced.into(), Some(job), Some(reason));
    node.note(EventRow { kind, job, reason, ..EventRow::default() });
}

fn advice(id: Option<&String>) -> String {
    match id {
        Some(id) => format!("`clusterctl files recover {id}` brings the previous versions back"),
        None => "`clusterctl files list` shows the previous versions".into(),
    }
}

/// The first `max` paths in parentheses, after a space.
pub(super) fn names(all: &[PathBuf], max: usize) -> String {
    let shown = |path: &PathBuf| printable(path.display().to_string());
    let mut names: Vec<_> = all.iter().take(max).map(shown).collect();
    names.extend((all.len() > max).then(|| "...".into()));
    if names.is_empty() {
        String::new()
    } else {
        format!(" ({})", names.join(", "))
    }
}

/// Reports what a write-back or a rollback has replaced and removed, and returns the text for the
/// job's record. The place keeps that, in case the record cannot be changed at once.
pub(super) fn report(
    node: &Node,
    (job, place): (u32, &Place),
    what: &str,
    outcome: &Outcome,
) -> Option<String> {
    let Outcome { replaced, removed, kept, leftover, .. } = outcome;
    leftover.iter().for_each(|why| log::warn!("job {job}: {why}"));
    let count = |verb: &str, all: &[PathBuf]| match all.len() {
        0 => None,
        1 => Some(format!("{verb} 1 file")),
        count => Some(format!("{verb} {count} files")),
    };
    let parts = [count("replaced", replaced), count("removed", removed)];
    let summary = parts.into_iter().flatten().reduce(|one, other| format!("{one} and {other}"))?;
    let advice = advice(kept.as_ref());
    // Every user can read events, so this names no file.
    note_event(node, job, format!("a {what} {summary}; {advice}"));
    let text = format!("a {what} {summary}{}; {advice}", names(removed, REMOVED_NAMES_MAX));
    if let Err(error) = baseline::put(place, &place.changes(), &text) {
        log::warn!("job {job}: {error:#}");
    }
    Some(text)
}

/// Reports the entries that a write-back has left alone, although a lost run may have changed them.
/// This has a file of its own, because a recovery makes its [`report`] without a merge.
pub(super) fn report_doubts((job, place): (u32, &Place), doubtful: &[PathBuf]) {
    let (count, names) = (doubtful.len(), names(doubtful, DOUBTFUL_NAMES_MAX));
    let (what, them) = match count {
        0 => return,
        1 => (format!("1 file{names} was"), "it"),
        _ => (format!("{count} files{names} were"), "them"),
    };
    let text = format!(
        "{what} left alone, because it is not known whether the lost run or another program has \
         created, changed or removed {them}"
    );
    if let Err(error) = baseline::put(place, &place.doubts(), &text) {
        log::warn!("job {job}: {error:#}");
    }
}

/// The results of the last [`report`] and [`report_doubts`] for a place.
pub(super) fn reported(place: &Place) -> Option<String> {
    let load = |path: PathBuf| baseline::load::<String>(&path).ok().flatten();
    let all = [place.changes(), place.doubts()].into_iter().filter_map(load);
    all.chain(displaced::reported(place)).reduce(|one, other| format!("{one}; {other}"))
}

/// Completes a user's interrupted transactions, or deletes what they have staged: all of them, or
/// those in `top`.
pub(super) fn recover(it: &JobFiles, user: &Account, top: Option<&Path>) -> Result<()> {
    let (store, mut first_error) = (kept_store(&it.node, user)?, Ok(()));
    let lock = kept_lock(user);
    let _turn = lock.lock();
    for Recovered { origin, result, .. } in rights::as_user(user, || Ok(store.recover(top)?))? {
        // The user can write any origin to the store.
        let record = origin.job.and_then(|job| it.cluster.job(job));
        let record = record.filter(|record| record.account.uid == user.uid);
        match (result, record) {
            (Err(error), _) => first_error = first_error.and(Err(error.into())),
            // One with a leftover comes again.
            (Ok(Some(outcome)), Some(record)) if outcome.leftover.is_none() => {
                let place = Place::at(&it.node, &record, &origin.top);
                displaced::report(&it.node, (record.job, &place), &origin, &outcome, &[]);
            }
            _ => {}
        }
    }
    first_error
}

/// Puts the files of a lost run's copy, which has this listing, into the store of their user.
/// Returns the entry's ID and the files, unless there are none.
pub(super) fn give(
    node: &Node,
    job: u32,
    (tree, present): (&Tree, &Listing),
    user: &Account,
) -> Result<Option<(String, Vec<PathBuf>)>> {
    let files = present.iter().filter(|it| matches!(it.1.form, Form::File(_) | Form::Link(_)));
    let files: Vec<PathBuf> = files.map(|it| it.0.clone()).collect();
    let entry = |path: &Path| (path.into(), Item { same_as: None, ..present[path].clone() });
    let mut listing: Listing = files.iter().flat_map(|it| it.ancestors()).map(entry).collect();
    let Some(top) = listing.get_mut(Path::new("")) else { return Ok(None) };
    (top.attributes.mode, top.attributes.uid, top.attributes.extended) =
        (0o700, user.uid, Vec::new());
    let origin = Origin { top: tree.place.clone(), job: Some(job), label: Origin::LOST_RUN.into() };
    // An attempt that fills the disk would leave it full until the next upkeep.
    let space = |path: &PathBuf| -> Result<u64> {
        let data = tree.open_path(path, OFlag::O_PATH | OFlag::O_NOFOLLOW)?.metadata()?;
        Ok(data.blocks().saturating_mul(512))
    };
    let needed: u64 = listing.keys().map(space).sum::<Result<_>>()?;
    require_room(node, "they and a reserve", needed.saturating_add(RESERVE_LEN))?;
    let store = kept_store(node, user)?;
    // If it is dropped, the next recovery deletes it.
    let deposit = rights::as_user(user, || Ok(store.put(origin)?))?;
    let top = rights::open_directory(user, &deposit.path())?;
    let mut mirror = Mirror::new(Tree::new(top, &deposit.path(), Some(user)));
    mirror.begin(listing, true)?;
    mirror.fill(tree, &|_| ())?;
    mirror.finish()?;
    let id = rights::as_user(user, || Ok(deposit.finish()?))?;
    note_event(
        node,
        job,
        format!("`clusterctl files recover {id}` gets the files of its lost run"),
    );
    Ok(Some((id, files)))
}

/// Recovers and expires in all stores, when the daemon has started and then from time to time.
pub(super) fn upkeep(it: &JobFiles) {
    {
        let mut last = it.carried.upkeep.0.lock();
        if last.is_some_and(|last| last.elapsed() < UPKEEP_TIME) {
            return;
        }
        *last = Some(Instant::now());
    }
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let parent = it.node.state_dir.with_file_name(DIR);
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if let Some(made) = name.split_once('-').and_then(|it| it.1.parse().ok()) {
            let age = now.saturating_sub(Duration::from_millis(made));
            let receipt = Receipt::expired(age, Retention::DEFAULT.age);
            if let Some(Err(error)) = receipt.map(|it| discard::delete(&entry.path(), &it)) {
                log::warn!("cannot remove {}: {error}", entry.path().display());
            }
        } else if let Ok(uid) = name.parse() {
            if let Err(error) = tidy_store(it, uid) {
                log::warn!("cannot tidy {}: {error:#}", entry.path().display());
            }
        }
    }
}

fn tidy_store(it: &JobFiles, uid: u32) -> Result<()> {
    // A job can have groups that the user database does not list.
    let of_job =
        it.cluster.state().jobs.all().find_map(|job| {
            (job.account.uid == uid && job.has_copies()).then(|| job.account.clone())
        });
    let user = of_job.map_or_else(|| account(&uid.to_string()), Ok);
    let user = user.map_err(|error| anyhow::anyhow!(error.why))?;
    let (recovered, store) = (recover(it, &user, None), kept_store(&it.node, &user)?);
    let lock = kept_lock(&user);
    let _turn = lock.lock();
    rights::as_user(&user, || Ok(store.expire(&Retention::DEFAULT)?))?;
    recovered
}
