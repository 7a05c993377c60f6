//! Brings trees to the nodes that need them.
//!
//! The receiver does the work, in a task that all jobs with the same tree share and that outlasts
//! the move which has asked for it. It asks a supplier for the listing, for hashes and for content.
//! A reply cannot have a blob, so the supplier first sends the data in a request of its own.

use super::build::{hash_of, Changed, Plan, Range, Supplier, BATCH_FILES, BATCH_LEN};
use super::catalog::Tree;
use super::listing::{Entry, Listing};
use super::store::{self, Draft};
use crate::cluster::record::checkpoints::Wanted;
use crate::cluster::Cluster;
use crate::host::{rights, tasks};
use crate::init::software::TreeId;
use crate::job_files::blocked::{refusal, Blocked, Cause};
use crate::job_files::{JobFiles, Progress};
use crate::rpc::{request, CallError};
use anyhow::{anyhow, ensure, Context, Result};
use holon_api::Code;
use holon_checkpoint_file::{pack, unpack};
use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the receiver waits for its task before it reports the progress instead.
const POLL_TIME: Duration = Duration::from_secs(1);
/// The timeout of one request, which may read a slow disk.
const STEP_TIME: Duration = Duration::from_secs(120);
/// How long the result of a dry run is reused.
const FEASIBLE_TIME: Duration = Duration::from_secs(30);
const LISTING_LEN_MAX: usize = 1 << 30;

/// Has the receiver get a tree from the sender.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ObtainTree {
    id: TreeId,
    /// Whether it only checks that it could.
    is_dry_run: bool,
    /// The job's other trees, which must not be removed however long this one takes.
    others: Vec<TreeId>,
}
request!(ObtainTree => Status);

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Status {
    Running(String),
    Done(Result<(), Blocked>),
}

/// Has the receiver deliver a part of a tree's listing.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct SendTreeListing {
    id: TreeId,
    offset: usize,
    token: u64,
}
// The reply is the length of the whole listing.
request!(SendTreeListing => usize);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct HashTreeFiles {
    id: TreeId,
    files: Vec<(usize, u64)>,
}
request!(HashTreeFiles => Vec<Option<[u64; 2]>>);

/// Has the receiver deliver content.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct SendTreeFiles {
    id: TreeId,
    /// Each with the [`name`] of its file.
    ranges: Vec<(Range, u64)>,
    token: u64,
}
// The reply has the indexes of the files that have changed.
request!(SendTreeFiles => Vec<usize>);

/// The blob is what the receiver has asked for with this token, as an LZ4 block.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct DeliverTreeData {
    token: u64,
}
request!(DeliverTreeData => ());

struct Task {
    status: Mutex<Status>,
    ended: Condvar,
}

/// A listing, with its JSON and the slot of the node that has sent it.
type Fetched = (Listing, Vec<u8>, u32);

#[derive(Default)]
pub(super) struct Transfers {
    /// By the tree, and whether it is a dry run.
    tasks: Mutex<HashMap<(TreeId, bool), Arc<Task>>>,
    next_token: AtomicU64,
    /// What has been delivered for each request in progress.
    deliveries: Mutex<HashMap<u64, Option<Vec<u8>>>>,
    /// Other installations that have the same content as a version of this node's.
    equals: Mutex<HashMap<TreeId, TreeId>>,
    /// The trees whose dry run has succeeded. A drain asks once for each job, and then gets them.
    feasible: Mutex<HashMap<TreeId, (Instant, Arc<Fetched>)>>,
    /// The listing with which each node has begun to fetch a tree.
    supplied: Mutex<HashMap<(TreeId, u32), Arc<Tree>>>,
}

/// Whether this node's own installation has the content of this one.
pub(super) fn is_own(it: &JobFiles, id: &TreeId) -> Result<bool> {
    if id.user().is_some() {
        return Ok(false);
    }
    let own = &it.software.catalog.installation()?.listing.id;
    Ok(own == id || it.software.transfers.equals.lock().get(id) == Some(own))
}

/// The other node runs release 0.3.0, which knows no trees. Only for cluster version 10.
#[derive(Debug)]
pub(crate) struct Unsupported;

/// Has a node get these trees from this one. Those that are optional may fail.
pub(crate) fn send(
    cluster: &Cluster,
    (to, is_dry_run): (u32, bool),
    trees: &[Wanted],
    progress: Progress<'_>,
) -> Result<Result<(), Blocked>, Unsupported> {
    let name = cluster.node.config.name(to);
    let all = Vec::from_iter(trees.iter().map(|it| it.id.clone()));
    for Wanted { id, is_optional } in trees {
        let request = ObtainTree { id: id.clone(), is_dry_run, others: all.clone() };
        let result = loop {
            match cluster.call(to, &request, STEP_TIME) {
                Ok(Status::Running(step)) => {
                    progress(format!("copying its software to {name}: {step}"));
                }
                Ok(Status::Done(result)) => break result,
                // The handler itself never fails.
                Err(CallError::Refused(error)) if error.code == Code::Failure => {
                    return Err(Unsupported)
                }
                Err(error) => break Err(Blocked::new(Cause::Target, error)),
            }
        };
        match result {
            Err(blocked) if *is_optional => log::info!("{name}: {}", blocked.error.why),
            Err(Blocked { cause, error }) => {
                return Ok(Err(Blocked::new(cause, format!("{name}: {}", error.why))));
            }
            Ok(()) => {}
        }
    }
    Ok(Ok(()))
}

/// Gets a tree from the first of these nodes that has it.
pub(super) fn fetch(
    it: &Arc<JobFiles>,
    id: &TreeId,
    suppliers: &[u32],
    progress: Progress<'_>,
) -> Result<()> {
    let mut last = anyhow!("no other node is up");
    for from in suppliers {
        last = loop {
            match poll(it, id, *from, false) {
                Status::Running(step) => progress(format!("fetching its software: {step}")),
                Status::Done(Ok(())) => return Ok(()),
                Status::Done(Err(blocked)) => break anyhow!("{}", blocked.error.why),
            }
        };
    }
    Err(last)
}

/// Starts the task for a tree unless it is running, and waits a moment for its end.
fn poll(it: &Arc<JobFiles>, id: &TreeId, from: u32, is_dry_run: bool) -> Status {
    let mut feasible = it.software.transfers.feasible.lock();
    feasible.retain(|_, (time, _)| time.elapsed() < it.node.time(FEASIBLE_TIME));
    let is_known = is_dry_run && feasible.contains_key(id);
    drop(feasible);
    if is_known || store::find(it, id).is_some() {
        return Status::Done(Ok(()));
    }
    let (all, key) = (&it.software.transfers.tasks, (id.clone(), is_dry_run));
    let mut tasks = all.lock();
    let task = tasks.entry(key.clone()).or_insert_with(|| start(it, id, from, is_dry_run)).clone();
    drop(tasks);
    let mut status = task.status.lock();
    let is_running = |status: &mut Status| matches!(status, Status::Running(_));
    task.ended.wait_while_for(&mut status, is_running, POLL_TIME);
    if !is_running(&mut status) {
        all.lock().retain(|other, known| *other != key || !Arc::ptr_eq(known, &task));
    }
    status.clone()
}

fn start(it: &Arc<JobFiles>, id: &TreeId, from: u32, is_dry_run: bool) -> Arc<Task> {
    let status = Mutex::new(Status::Running("comparing".into()));
    let task = Arc::new(Task { status, ended: Condvar::new() });
    let (it, id, running) = (it.clone(), id.clone(), task.clone());
    let is_started = tasks::spawn(move || {
        let progress = |step| *running.status.lock() = Status::Running(step);
        let result = obtain(&it, &Remote { it: &it, id: &id, from }, is_dry_run, &progress);
        let cause = |error: &anyhow::Error| match error.is::<Changed>() {
            true => Cause::Change,
            false => Cause::Target,
        };
        *running.status.lock() = Status::Done(result.map_err(|it| Blocked::new(cause(&it), it)));
        running.ended.notify_all();
        // The result waits for a caller that is between two polls. If that has given up, a later
        // one must not get a result that is out of date.
        std::thread::sleep(it.node.time(POLL_TIME));
        it.software.transfers.tasks.lock().retain(|_, known| !Arc::ptr_eq(known, &running));
    });
    if !is_started {
        let failure = Blocked::new(Cause::Target, "cannot create a thread");
        *task.status.lock() = Status::Done(Err(failure));
    }
    task
}

fn obtain(
    it: &JobFiles,
    remote: &Remote<'_>,
    is_dry_run: bool,
    progress: Progress<'_>,
) -> Result<()> {
    let id = remote.id;
    if store::find(it, id).is_some() || is_own(it, id)? {
        return Ok(());
    }
    let feasible = &it.software.transfers.feasible;
    let known = feasible.lock().remove(id).map(|it| it.1).filter(|it| it.2 == remote.from);
    let fetch = || {
        let json = remote.listing().context("cannot get the list of the job's software")?;
        anyhow::Ok(Arc::new((Listing::decode(id, &json)?, json, remote.from)))
    };
    let fetched = known.map_or_else(fetch, Ok)?;
    let (listing, json, _) = &*fetched;
    let supplier = Files { remote, listing };
    let what = match id.user() {
        None => "the job's installation".into(),
        Some(_) => listing.top.to_lossy(),
    };
    let copy = || {
        let own = Vec::from_iter(id.user().is_none().then(|| it.software.catalog.installation()));
        let mut trees = own.into_iter().collect::<Result<Vec<_>>>()?;
        if trees.first().is_some_and(|own| has_same_entries(&own.listing, listing)) {
            let mut plan = Plan::new(listing, &trees);
            plan.compare(&supplier)?;
            if plan.is_all_local() {
                let mut equals = it.software.transfers.equals.lock();
                equals.retain(|_, own| *own == trees[0].listing.id);
                equals.insert(id.clone(), trees[0].listing.id.clone());
                return Ok(());
            }
        }
        let draft = (!is_dry_run).then(|| Draft::begin(it, id)).transpose()?;
        trees.splice(..0, store::relatives(it, id));
        let mut plan = Plan::new(listing, &trees);
        if draft.is_some() {
            plan.compare(&supplier)?;
        }
        store::require_room(it, id, plan.space(it.node.state_dir.metadata()?.dev()))?;
        let Some(draft) = draft else {
            feasible.lock().insert(id.clone(), (Instant::now(), fetched.clone()));
            return Ok(());
        };
        let began = Instant::now();
        plan.build(it, &draft, &supplier, progress)?;
        draft.commit(json)?;
        log::info!("stored {what} as {} in {} ms", id.as_str(), began.elapsed().as_millis());
        anyhow::Ok(())
    };
    copy().with_context(|| format!("cannot copy {what}"))
}

/// Whether two trees differ at most in their caches, their times and the content of their files.
fn has_same_entries(one: &Listing, other: &Listing) -> bool {
    let [mut one, mut other] = [one, other].map(|it| it.entries.iter().filter(|it| !it.is_cache()));
    let is_same = |ours: &Entry, theirs: &Entry| ours.path == theirs.path && ours.resembles(theirs);
    one.all(|ours| other.next().is_some_and(|theirs| is_same(ours, theirs)))
        && other.next().is_none()
}

/// Identifies a file beside its index. Two listings of one version can differ in their caches.
fn name(entry: &Entry) -> u64 {
    let (path, (seconds, nanoseconds)) = (entry.path.as_bytes(), entry.modified);
    xxhash_rust::xxh3::xxh3_64_with_seed(path, (seconds ^ nanoseconds << 32).cast_unsigned())
}

/// The node from which a tree is fetched.
struct Remote<'a> {
    it: &'a JobFiles,
    id: &'a TreeId,
    from: u32,
}

impl Remote<'_> {
    fn call<R: crate::rpc::Request>(&self, request: &R) -> Result<R::Reply> {
        self.it.cluster.call(self.from, request, STEP_TIME).map_err(|error| {
            let name = self.it.node.config.name(self.from);
            match error {
                CallError::Refused(error) => anyhow!("{name}: {}", error.why),
                other => anyhow!("{name}: {other}"),
            }
        })
    }

    /// Makes a request for which data is delivered.
    fn with_data<R: crate::rpc::Request>(
        &self,
        request: impl FnOnce(u64) -> R,
    ) -> Result<(Vec<u8>, R::Reply)> {
        let transfers = &self.it.software.transfers;
        // A delivery for an earlier daemon may still be on its way.
        let token = u64::from(std::process::id()) << 40
            | transfers.next_token.fetch_add(1, Ordering::Relaxed);
        transfers.deliveries.lock().insert(token, None);
        let reply = self.call(&request(token));
        let packed = transfers.deliveries.lock().remove(&token).flatten();
        let reply = reply?;
        Ok((unpack(&packed.context("nothing was delivered")?, BATCH_LEN as usize)?, reply))
    }

    fn listing(&self) -> Result<Vec<u8>> {
        let mut json = Vec::new();
        loop {
            let (id, offset) = (self.id.clone(), json.len());
            let (part, len) = self.with_data(|token| SendTreeListing { id, offset, token })?;
            ensure!(!part.is_empty() && len <= LISTING_LEN_MAX, "its length is invalid");
            json.extend(part);
            if json.len() >= len {
                return Ok(json);
            }
        }
    }
}

struct Files<'a> {
    remote: &'a Remote<'a>,
    listing: &'a Listing,
}

impl Supplier for Files<'_> {
    fn hashes(&self, indexes: &[usize]) -> Result<Vec<Option<[u64; 2]>>> {
        let files = indexes.iter().map(|it| (*it, name(&self.listing.entries[*it]))).collect();
        self.remote.call(&HashTreeFiles { id: self.remote.id.clone(), files })
    }

    fn read(&self, ranges: &[Range]) -> Result<(Vec<u8>, Vec<usize>)> {
        let named = |it: &Range| (*it, name(&self.listing.entries[it.index]));
        let (id, ranges) = (self.remote.id.clone(), ranges.iter().map(named).collect());
        self.remote.with_data(|token| SendTreeFiles { id, ranges, token })
    }
}

/// The tree that a node is fetching from this one. Its listing stays the same throughout, even if
/// the original is listed again.
fn supplied(it: &JobFiles, id: &TreeId, to: u32, begins: bool) -> Result<Arc<Tree>> {
    let (all, key) = (&it.software.transfers.supplied, (id.clone(), to));
    let known = all.lock().get(&key).cloned().filter(|_| !begins);
    let stored = store::load(it, id)?;
    let tree = known.or(stored).or_else(|| it.software.catalog.find_or_list(id));
    let tree = tree.context("it does not have that version of the job's software")?;
    it.software.catalog.note_use(&tree);
    all.lock().insert(key, tree.clone());
    Ok(tree)
}

/// Forgets the listings of transfers once neither the catalog nor the store has their version.
pub(super) fn sweep(it: &JobFiles) {
    let is_recent = |time: &Instant| time.elapsed() < it.node.time(FEASIBLE_TIME);
    it.software.transfers.feasible.lock().retain(|_, (time, _)| is_recent(time));
    let mut all = it.software.transfers.supplied.lock();
    all.retain(|(id, _), _| store::is_loaded(it, id) || it.software.catalog.find(id).is_some());
}

fn entry_of(tree: &Tree, index: usize, wanted: u64) -> Option<&Entry> {
    tree.listing.entries.get(index).filter(|it| it.is_file() && name(it) == wanted)
}

fn deliver(it: &JobFiles, to: u32, token: u64, bytes: &[u8]) -> Result<()> {
    Ok(it.cluster.call_with_blob(to, &DeliverTreeData { token }, &pack(bytes), STEP_TIME)?)
}

fn send_listing(it: &JobFiles, request: &SendTreeListing, to: u32) -> Result<usize> {
    let tree = supplied(it, &request.id, to, request.offset == 0)?;
    let json = tree.encoded.get_or_init(|| serde_json::to_vec(&tree.listing).unwrap_or_default());
    let rest = json.get(request.offset..).context("invalid offset")?;
    deliver(it, to, request.token, &rest[..rest.len().min(BATCH_LEN as usize)])?;
    Ok(json.len())
}

fn send_files(it: &JobFiles, request: &SendTreeFiles, to: u32) -> Result<Vec<usize>> {
    let (tree, ranges) = (supplied(it, &request.id, to, false)?, &request.ranges);
    let len = ranges.iter().map(|it| it.0.len).fold(0, u64::saturating_add);
    ensure!(len <= BATCH_LEN && ranges.len() <= BATCH_FILES, "the request is too large");
    let (mut bytes, mut changed, mut is_stale) = (vec![0; len as usize], Vec::new(), false);
    rights::with(tree.user.as_ref(), || {
        let mut rest = &mut bytes[..];
        for (Range { index, offset, len }, name) in ranges {
            let room = rest.split_off_mut(..*len as usize).unwrap_or_default();
            let entry = entry_of(&tree, *index, *name);
            let mut read = |entry: &Entry| {
                let file = tree.open(entry)?;
                file.read_exact_at(room, *offset).ok().filter(|()| tree.still_has(entry, &file))
            };
            if entry.and_then(&mut read).is_none() {
                room.fill(0);
                changed.push(*index);
                is_stale |= !entry.is_some_and(Entry::is_cache);
            }
        }
        Ok(())
    })?;
    if is_stale && !tree.is_copy {
        it.software.catalog.invalidate(&tree);
    }
    deliver(it, to, request.token, &bytes).map(|()| changed)
}

/// Registers the request handlers of this module.
pub(crate) fn register(handle: &Arc<JobFiles>) {
    let handlers = &handle.cluster.handlers;
    handlers.add(handle, |it, ObtainTree { id, is_dry_run, others }, envelope| {
        others.iter().for_each(|other| drop(store::find(it, other)));
        Ok(poll(it, &id, envelope.from, is_dry_run))
    });
    handlers.add(handle, |it, request: SendTreeListing, envelope| {
        send_listing(it, &request, envelope.from).map_err(refusal)
    });
    handlers.add(handle, |it, request: SendTreeFiles, envelope| {
        send_files(it, &request, envelope.from).map_err(refusal)
    });
    handlers.add(handle, |it, HashTreeFiles { id, files }, envelope| {
        let tree = supplied(it, &id, envelope.from, false).map_err(refusal)?;
        let hash = |(index, name): &(usize, u64)| hash_of(&tree, entry_of(&tree, *index, *name)?);
        let all = || Ok(files.iter().take(BATCH_FILES).map(hash).collect());
        rights::with(tree.user.as_ref(), all).map_err(refusal)
    });
    handlers.add(handle, |it, DeliverTreeData { token }, envelope| {
        if let Some(place) = it.software.transfers.deliveries.lock().get_mut(&token) {
            *place = Some(envelope.blob);
        }
        Ok(())
    });
}
