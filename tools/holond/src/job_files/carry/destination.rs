//! Receives a carried directory from a [`super::feed::Feed`].

use super::baseline::Baseline;
use super::fetch::Fetch;
use super::original::{Conflict, Original, Sequel};
use super::{locks, lost, moving, replaced};
use crate::cluster::record::carried::Carried;
use crate::cluster::record::JobRecord;
use crate::cluster::table::merge;
use crate::host::users::Account;
use crate::job::carried::Place;
use crate::job_files::copy::listing::{Item, Listing};
use crate::job_files::copy::mirror::{Mirror, Need};
use crate::job_files::copy::walk::Tree;
use crate::job_files::digest::path_of;
use crate::job_files::disk_node;
use crate::job_files::JobFiles;
use crate::rpc::request;
use anyhow::{bail, ensure, Context, Result};
use holon_api::arg::Arg;
use holon_api::{ApiError, Code};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The longest encoded listing. It allows for several hundred gigabytes of content.
const LISTING_LEN_MAX: usize = 256 << 20;
/// After this time, the sender's daemon is taken to have died.
const IDLE_TIME: Duration = Duration::from_secs(3600);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Purpose {
    /// The job is moving to the receiver.
    Arrival,
    /// The job has ended, and the receiver has the original.
    WriteBack,
    /// The receiver is to keep the results of an ended job.
    Keep,
    /// A user wants the files in this directory.
    Fetch(Arg, Account),
}

/// Identifies a destination: the life of its daemon, and a serial number.
pub(super) type Id = (u64, u64);

/// Prepares the receiver for the job's directory with this index.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct OpenDirectory {
    pub(super) record: JobRecord,
    pub(super) index: usize,
    pub(super) purpose: Purpose,
    /// Whether the job's user has asked for this write-back.
    #[serde(default)]
    pub(super) is_asked: bool,
}
request!(OpenDirectory => Id);

/// The reply lists the chunks to send next. A pass is complete when it is empty. An error with
/// [`Code::Refused`] is a [`Conflict`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CopyDirectory(pub(super) Id, pub(super) Step);
request!(CopyDirectory => Vec<Need>);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Step {
    /// The blob is a part of the JSON of [`Changes`].
    List,
    /// Begins a pass. The blob is the last such part.
    Begin { is_exact: bool, in_use: Vec<Arg> },
    /// The blob has the requested chunks. These flags tell which of them still exist.
    Data(Vec<bool>),
}

/// How a listing differs from that of the previous pass.
pub(super) type Changes = Vec<(Arg, Option<Item>)>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CloseDirectory(pub(super) Id);
request!(CloseDirectory => ());

/// Tells the node with an original the state from which a restored job's copy descends, unless it
/// knows that. The blob is the JSON of a [`Baseline`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SetBaseline {
    pub(super) record: JobRecord,
    pub(super) path: Arg,
}
request!(SetBaseline => ());

/// Asks the node of an original what the last write-back has replaced and removed there.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct GetChanges(pub(super) JobRecord, pub(super) usize);
request!(GetChanges => Option<String>);

/// Asks which files the last pass has found [at risk](super::leftovers). The reply is `None` if no
/// pass can find any.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct ListAtRisk(pub(super) Id);
request!(ListAtRisk => Option<Vec<Arg>>);

enum Target {
    /// With the path of the copy.
    Copy(Box<Mirror>, PathBuf),
    Original(Box<Original>),
    Fetch(Box<Fetch>),
}

struct Destination {
    target: Target,
    purpose: Purpose,
    encoded: Vec<u8>,
    listing: Listing,
    is_exact: bool,
    is_asked: bool,
    /// The files at risk of which the sender knows, and which it keeps. Release 0.3.0 never asks.
    kept: Option<HashSet<PathBuf>>,
    /// Set if a portable job is arriving, which can have a private copy after a conflict.
    fallback: Option<(u32, u32, usize)>,
}

struct Entry {
    job: u32,
    /// The index of the directory, unless the destination is a user's.
    index: Option<usize>,
    from: u32,
    used: Instant,
    /// `None` after an error.
    destination: Arc<Mutex<Option<Destination>>>,
}

#[derive(Default)]
pub(super) struct Table {
    entries: Mutex<HashMap<Id, Entry>>,
    last: AtomicU64,
}

impl Table {
    pub(super) fn has(&self, job: u32) -> bool {
        self.entries.lock().values().any(|it| it.job == job)
    }

    /// Ends earlier copies to one of a job's directories, and waits for their last steps.
    pub(super) fn close(&self, job: u32, index: usize) {
        let is_same = |_: &Id, it: &mut Entry| (it.job, it.index) == (job, Some(index));
        let closed: Vec<_> = self.entries.lock().extract_if(is_same).collect();
        closed.iter().for_each(|(_, it)| *it.destination.lock() = None);
    }

    pub(super) fn remove_abandoned(&self, is_up: impl Fn(u32) -> bool) {
        let is_abandoned = |_: &Id, it: &mut Entry| {
            !it.destination.is_locked() && (!is_up(it.from) || it.used.elapsed() >= IDLE_TIME)
        };
        // Deleting the staged files can take long, so the table is not locked then.
        let abandoned: Vec<_> = self.entries.lock().extract_if(is_abandoned).collect();
        drop(abandoned);
    }
}

pub(super) fn register(handle: &Arc<JobFiles>) {
    let handlers = &handle.cluster.handlers;
    handlers.add(handle, |it, request: OpenDirectory, envelope| {
        open(it, request, envelope.from).map_err(failure)
    });
    handlers.add(handle, |it, CopyDirectory(id, step), envelope| {
        copy(it, id, step, &envelope.blob).map_err(failure)
    });
    handlers.add(handle, |it, CloseDirectory(id), _| {
        let find = |it: &Entry| (it.job, it.destination.clone());
        let found = it.carried.destinations.entries.lock().get(&id).map(find);
        if let Some((job, destination)) = found {
            // It stays in the table until it has tidied up, so that a successor waits for that.
            *destination.lock() = None;
            it.carried.destinations.entries.lock().remove(&id);
            locks::update(it, job);
        }
        Ok(())
    });
    handlers.add(handle, |it, ListAtRisk(id), _| {
        // If the destination has gone, the next pass fails.
        let found =
            it.carried.destinations.entries.lock().get(&id).map(|it| it.destination.clone());
        Ok(found.and_then(|it| it.lock().as_mut()?.list_at_risk()))
    });
    handlers.add(handle, |it, GetChanges(record, index), _| {
        let place = |carried: &Carried| Place::at(&it.node, &record, carried.path());
        Ok(record.carried.get(index).and_then(|carried| replaced::reported(&place(carried))))
    });
    handlers.add(handle, |it, SetBaseline { record, path }, envelope| {
        set_baseline(it, &record, path_of(&path), &envelope.blob).map_err(failure)
    });
}

fn failure(error: anyhow::Error) -> ApiError {
    let code = if error.is::<Conflict>() { Code::Refused } else { Code::Failure };
    ApiError::new(code, "", format!("{error:#}"))
}

fn set_baseline(it: &JobFiles, record: &JobRecord, path: &Path, json: &[u8]) -> Result<()> {
    merge::take(&it.cluster, vec![record.clone()]);
    let place = Place::at(&it.node, record, path);
    match place.baseline().exists() {
        true => Ok(()),
        false => serde_json::from_slice::<Baseline>(json)?.store(&place),
    }
}

fn open(it: &JobFiles, request: OpenDirectory, from: u32) -> Result<Id> {
    let OpenDirectory { record, index, purpose, is_asked } = request;
    ensure!(index < record.carried.len(), "invalid request");
    let (table, job) = (&it.carried.destinations, record.job);
    let is_fetch = matches!(purpose, Purpose::Fetch(..));
    // A sender on this node has the claim already.
    let _claim = (from != it.node.own() && !is_fetch).then(|| it.carried.claim(job));
    let target = match &purpose {
        Purpose::Fetch(path, user) => {
            Target::Fetch(Fetch::open(&it.node, &record, path_of(path), user)?.into())
        }
        Purpose::WriteBack if record.has_lost_copies() && !is_asked => {
            let why = "takes the files of a lost run only on request";
            bail!(Conflict(record.carried[index].path().into(), why.into()));
        }
        _ => {
            table.close(job, index);
            own_target(it, &record, index, &purpose)?
        }
    };
    let (encoded, listing) = Default::default();
    let is_portable = purpose == Purpose::Arrival && record.files_at(it.node.own()).is_portable();
    let fallback = is_portable.then_some((job, record.restarts(), index));
    let destination = Destination {
        target,
        purpose,
        encoded,
        listing,
        is_exact: false,
        is_asked,
        kept: None,
        fallback,
    };
    let destination = Arc::new(Mutex::new(Some(destination)));
    let id = (it.node.life, table.last.fetch_add(1, Ordering::Relaxed));
    let index = (!is_fetch).then_some(index);
    table.entries.lock().insert(id, Entry { job, index, from, used: Instant::now(), destination });
    Ok(id)
}

/// The original or this node's private copy.
fn own_target(
    it: &JobFiles,
    record: &JobRecord,
    index: usize,
    purpose: &Purpose,
) -> Result<Target> {
    merge::take(&it.cluster, vec![record.clone()]);
    let state = |it: &JobRecord| (it.restarts(), it.carried.get(index).map(|it| it.copy_on));
    let is_current = it.cluster.job(record.job).is_some_and(|now| state(&now) == state(record));
    ensure!(is_current, "it has a newer record of the job");
    let (place, carried) = (Place::of(&it.node, record, index), &record.carried[index]);
    let tree = match purpose {
        Purpose::Keep => {
            let known = std::slice::from_ref(record);
            lost::dispose(it, &place.parent, known, |copy| copy == place.copy())?;
            let tree = moving::create_copy(it, record, index)?;
            lost::note_run(it, record).map(|()| tree)?
        }
        Purpose::Arrival if place.copy().exists() => {
            Tree::new(File::open(place.copy())?, carried.path(), None)
        }
        _ => {
            ensure!(carried.node == Some(it.node.own()), "it does not have the original");
            let home = it.node.config.name(record.home);
            if let Some(why) = record.account.stranger(&home, it.node.name()) {
                bail!(why);
            }
            if record.disk_node().is_some() {
                disk_node::require_disk(it, record)?;
            }
            return Ok(Target::Original(Original::open(it, record, index, false)?.into()));
        }
    };
    Ok(Target::Copy(Mirror::new(tree).into(), place.copy()))
}

fn copy(it: &JobFiles, id: Id, step: Step, blob: &[u8]) -> Result<Vec<Need>> {
    let shared = it.carried.destinations.entries.lock().get_mut(&id).map(|entry| {
        entry.used = Instant::now();
        (entry.job, entry.destination.clone())
    });
    let (job, shared) = shared.context("its holond was restarted during the copy")?;
    let mut slot = shared.lock();
    let mut destination = slot.take().context("the copy was given up")?;
    let fallback = destination.fallback;
    let needs = destination.apply(it, step, blob).inspect_err(|error| {
        it.carried.conflicted.lock().extend(fallback.filter(|_| error.is::<Conflict>()));
    })?;
    let is_return = destination.purpose == Purpose::Arrival
        && matches!(destination.target, Target::Original(_));
    if is_return && destination.is_exact && needs.is_empty() {
        locks::release(it, job);
    }
    *slot = Some(destination);
    Ok(needs)
}

impl Destination {
    fn list_at_risk(&mut self) -> Option<Vec<Arg>> {
        let Target::Original(original) = &self.target else { return None };
        let at_risk = original.at_risk()?;
        self.kept = Some(at_risk.iter().cloned().collect());
        Some(at_risk.iter().map(|it| it.as_os_str().into()).collect())
    }

    fn apply(&mut self, it: &JobFiles, step: Step, blob: &[u8]) -> Result<Vec<Need>> {
        match step {
            Step::List => {
                ensure!(self.encoded.len() < LISTING_LEN_MAX, "the directory is too large");
                self.encoded.extend_from_slice(blob);
                return Ok(Vec::new());
            }
            Step::Begin { is_exact, in_use } => {
                self.encoded.extend_from_slice(blob);
                self.is_exact = is_exact;
                self.begin(&in_use.iter().map(|it| path_of(it).into()).collect::<Vec<_>>())?;
            }
            Step::Data(found) => {
                ensure!(!found.is_empty(), "unexpected data");
                match &mut self.target {
                    Target::Copy(mirror, _) => mirror.write(&found, blob)?,
                    Target::Original(original) => original.update.write(&found, blob)?,
                    Target::Fetch(fetch) => fetch.update.write(&found, blob)?,
                }
            }
        }
        let needs = match &self.target {
            Target::Copy(mirror, _) => mirror.needs(),
            Target::Original(original) => original.update.needs(),
            Target::Fetch(fetch) => fetch.update.needs(),
        };
        match &mut self.target {
            _ if !needs.is_empty() => {}
            Target::Copy(mirror, path) => {
                mirror.finish()?;
                if self.is_exact {
                    it.carried.copies.revoke(path);
                }
            }
            Target::Fetch(fetch) => fetch.commit(self.is_exact)?,
            Target::Original(original) if !self.is_exact => original.update.sync()?,
            Target::Original(original) => {
                original.commit(it)?;
                // A returning job is frozen, and does not wait for this.
                if self.purpose == Purpose::WriteBack {
                    original.close();
                }
            }
        }
        Ok(needs)
    }

    fn begin(&mut self, in_use: &[PathBuf]) -> Result<()> {
        for (path, item) in serde_json::from_slice::<Changes>(&std::mem::take(&mut self.encoded))? {
            match item {
                Some(item) => self.listing.insert(path_of(&path).into(), item),
                None => self.listing.remove(path_of(&path)),
            };
        }
        let listing = self.listing.clone();
        let sequel = match self.purpose {
            Purpose::Arrival => Sequel::GoesOn(in_use),
            _ if self.is_asked => Sequel::Asked,
            _ => Sequel::Ended,
        };
        match &mut self.target {
            Target::Copy(mirror, _) => mirror.begin(listing, self.is_exact),
            Target::Original(original) => {
                original.begin(listing, sequel)?;
                let is_kept = |path: &&PathBuf| self.kept.iter().any(|it| it.contains(*path));
                let unkept = original.at_risk().into_iter().flatten().find(|it| !is_kept(it));
                let Some(path) = unkept.map(|it| original.tree.place.join(it)) else {
                    return Ok(());
                };
                let why = "may be damaged, and the job's node would not keep its intact version; \
                           upgrade that node";
                ensure!(self.kept.is_some(), Conflict(path, why.into()));
                // This is no conflict, because the next attempt keeps the job's version.
                ensure!(!self.is_exact, "{} has changed during the copy", path.display());
                Ok(())
            }
            Target::Fetch(fetch) => fetch.begin(listing),
        }
    }
}
