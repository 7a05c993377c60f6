//! Copies a job's directories to a place of its user's choice, or discards its results.

use super::destination::Purpose;
use super::feed::Feed;
use super::merge::Merged;
use super::results::{self, copy_tree, has_ended, update};
use super::update::{Present, Update};
use super::{original, shared};
use crate::cluster::record::carried::Carried;
use crate::cluster::record::JobRecord;
use crate::host::rights;
use crate::host::users::Account;
use crate::job::carried::{canonical, Place};
use crate::job_files::blocked::refusal;
use crate::job_files::candidate::link_to;
use crate::job_files::copy::listing::{misplaced, Chunks, Listing};
use crate::job_files::copy::scan::{Scan, Scanner};
use crate::job_files::copy::walk::Tree;
use crate::job_files::JobFiles;
use crate::node::Node;
use crate::rpc::request;
use anyhow::{ensure, Context, Result};
use holon_api::arg::Arg;
use holon_filetree::discard::Receipt;
use holon_filetree::names::{is_staging, SET_ID};
use holon_filetree::Origin;
use nix::errno::Errno;
use nix::fcntl::{openat2, OFlag, OpenHow, ResolveFlag};
use nix::sys::stat::{mkdirat, Mode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

/// Has the receiver send one of a job's directories to the path `to` on the caller's node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FetchDirectory {
    pub(crate) job: u32,
    pub(crate) index: usize,
    pub(crate) to: Arg,
    /// The user who writes the files.
    pub(crate) user: Account,
}
request!(FetchDirectory => ());

/// Asks how many bytes a [`FetchDirectory`] has sent to this path; `None` if none is in progress.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetFetchProgress(pub(crate) Arg);
request!(GetFetchProgress => Option<u64>);

/// Gives up the private copy of a directory of this run of a job, which has ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReleaseResults {
    pub(crate) record: JobRecord,
    pub(crate) index: usize,
    /// What has become of them, for `job show`.
    pub(crate) note: String,
}
request!(ReleaseResults => ());

/// Has the receiver write back the copies that it has of a job which has ended or is lost, even
/// over doubtful entries. The reply says what was replaced and removed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RetryWriteBack {
    pub(crate) job: u32,
}
request!(RetryWriteBack => Option<String>);

/// Asks how many bytes the receiver's copies of a job take.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MeasureResults {
    pub(crate) job: u32,
}
request!(MeasureResults => u64);

/// The bytes so far, by the node and the path of the destination.
#[derive(Default)]
pub(super) struct Progress(Mutex<HashMap<(u32, Arg), u64>>);

pub(super) fn register(handle: &Arc<JobFiles>) {
    let handlers = &handle.cluster.handlers;
    handlers.add(handle, |it, request: FetchDirectory, envelope| {
        let (all, key) = (&it.carried.fetches.0, (envelope.from, request.to.clone()));
        let progress = |len| *all.lock().entry(key.clone()).or_default() += len;
        progress(0);
        let sent = send(it, request, envelope.from, &progress);
        all.lock().remove(&key);
        sent.map_err(refusal)
    });
    handlers.add(handle, |it, GetFetchProgress(to), envelope| {
        Ok(it.carried.fetches.0.lock().get(&(envelope.from, to)).copied())
    });
    handlers.add(handle, |it, RetryWriteBack { job }, _| results::retry(it, job).map_err(refusal));
    handlers
        .add(handle, |it, MeasureResults { job }, _| results::measure(it, job).map_err(refusal));
    handlers.add(handle, |it, order: ReleaseResults, _| release(it, &order).map_err(refusal));
}

fn release(it: &JobFiles, order: &ReleaseResults) -> Result<()> {
    let ReleaseResults { record, index, note } = order;
    let (_claim, mut holder) = (it.carried.claim(record.job), None);
    update(it, record, *index, |carried| {
        holder = carried.copy_on.take();
        // The copy may have been written back meanwhile.
        if holder.is_some() {
            carried.problem = Some(note.clone());
        }
    })?;
    if holder == Some(it.node.own()) && shared::others(it, record).is_empty() {
        let copy = Place::of(&it.node, record, *index).copy();
        it.carried.copies.allow(copy, Receipt::ordered(order));
    }
    Ok(())
}

fn send(it: &JobFiles, request: FetchDirectory, node: u32, progress: &dyn Fn(u64)) -> Result<()> {
    let FetchDirectory { job, index, to, user } = request;
    let _claim = it.carried.claim(job);
    let record = it.cluster.job(job).context("the record of the job has expired")?;
    let carried = record.carried.get(index).context("the job has returned to its files")?;
    let is_here = carried.copy_on.or(carried.node) == Some(it.node.own());
    ensure!(is_here, "the files have just moved to another node; try again");
    let (tree, scan) = match carried.copy_on {
        Some(_) => (copy_tree(it, &record, index)?, Scan::COPY),
        None => (original::tree(&record, index)?, Scan::ORIGINAL),
    };
    let mut feed = Feed::open(it, (&record, index), tree, node, Purpose::Fetch(to, user))?;
    feed.pass(Scan { is_frozen: has_ended(&record), ..scan }, Vec::new(), progress)
}

/// The whole original on the node in slot `node` that a fetch to `path` would change.
pub(crate) fn original_around<'a>(
    record: &'a JobRecord,
    node: u32,
    path: &Path,
    user: &Account,
) -> Option<&'a Path> {
    let existing = path.ancestors().find_map(|it| canonical(user, it).ok())?;
    let whole = record.carried.iter().filter(|it| it.node == Some(node) && record.has_all_of(it));
    whole.map(Carried::path).find(|it| existing.starts_with(it))
}

/// Opens the directory that a user has chosen, which must be empty or missing.
pub(super) fn empty_directory(path: &Path, user: &Account) -> Result<Tree> {
    let top = rights::as_user(user, || {
        let top = create_all(path).with_context(|| format!("cannot create {}", path.display()))?;
        let is_own = |it: fs::DirEntry| is_staging(it.file_name().as_encoded_bytes());
        let is_empty = fs::read_dir(link_to(&top))?.all(|it| it.is_ok_and(is_own));
        ensure!(is_empty, "{} is not empty; choose a new directory", path.display());
        Ok(top)
    })?;
    let path = fs::read_link(link_to(&top))?;
    Ok(Tree::new(top, &path, Some(user)))
}

/// Creates and opens a directory. A thread may follow the links in `/proc/self` whatever its rights
/// are, and the daemon's lead to the files of other jobs, so such links are refused.
fn create_all(path: &Path) -> Result<File> {
    let how = OpenHow::new()
        .flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let mut directory = File::open("/")?;
    for name in path {
        if matches!(openat2(&directory, name, how), Err(Errno::ENOENT)) {
            match mkdirat(&directory, name, Mode::from_bits_truncate(0o777)) {
                Err(Errno::EEXIST) => {}
                created => created.map_err(io::Error::from)?,
            }
            // The copy is deleted after the fetch, so the way to its files must be durable too.
            match File::open(link_to(&directory)) {
                Ok(parent) => parent.sync_all()?,
                Err(_) => nix::unistd::sync(),
            }
        }
        directory = openat2(&directory, name, how).map_err(io::Error::from)?.into();
    }
    Ok(File::open(link_to(&directory))?)
}

/// Writes a job's directory to an empty one of a user.
pub(super) struct Fetch {
    tree: Tree,
    /// Set if the files may be a lender's.
    clears_set_id: bool,
    pub(super) update: Update,
}

impl Fetch {
    pub(super) fn open(node: &Node, job: &JobRecord, path: &Path, user: &Account) -> Result<Self> {
        let tree = empty_directory(path, user)?;
        let origin = Origin { top: tree.place.clone(), job: Some(job.job), label: "fetch".into() };
        let update = Update::new(node, user, origin)?;
        Ok(Self { tree, clears_set_id: job.checkpoints.lent.is_some(), update })
    }

    pub(super) fn begin(&mut self, mut listing: Listing) -> Result<()> {
        listing.retain(|_, item| !item.is_stub());
        ensure!(misplaced(&listing).is_none(), "the listing is not a tree");
        if self.clears_set_id {
            listing.values_mut().for_each(|item| item.attributes.mode &= !SET_ID);
        }
        // The directory keeps its owner, and does not become more open than it is.
        if let Some(top) = listing.get_mut(Path::new("")) {
            let (own, wanted) = (self.tree.top.metadata()?, &mut top.attributes);
            (wanted.uid, wanted.gid) = (own.uid(), own.gid());
            wanted.mode = own.mode() & (wanted.mode | 0o7700);
            wanted.extended.clear();
        }
        let scan = Scan { takes: &|_| false, ..Scan::ORIGINAL };
        let mut top = Scanner::default().scan(&self.tree, scan, &mut Chunks::of)?;
        // An entry that has appeared meanwhile is a conflict.
        top.retain(|_, item| !item.is_stub());
        let present = Present { listing: &top, is_torn: &|_| false, trusts_numbers: false };
        let changed = listing.keys().cloned().collect();
        self.update.begin(&present, &Merged { listing, changed, doubtful: Vec::new() })
    }

    /// Makes the files appear, durably. Unless the pass `is_exact`, the job is still writing them.
    pub(super) fn commit(&mut self, is_exact: bool) -> Result<()> {
        if is_exact {
            self.update.verify()?;
        }
        let applied = self.update.apply()?.context("unexpected data")?;
        self.update.require_complete(&self.update.finish(applied)?)
    }
}
