//! Decides which software goes with a job, and finds it on the job's next home.

use super::catalog::Tree;
use super::store;
use super::transfer::{self, Unsupported};
use super::walk::TooLarge;
use crate::cluster::record::checkpoints::Wanted;
use crate::host::restrictions::Restrictions;
use crate::host::rights;
use crate::host::users::Account;
use crate::init::carried::is_reserved;
use crate::init::portable::is_provided;
use crate::init::software::{Installation, Need, Place, Software, Source};
use crate::job::absent;
use crate::job::environments::{program_of, PLACES_MAX};
use crate::job_files::blocked::{refusal, Blocked, Cause};
use crate::job_files::candidate::Candidate;
use crate::job_files::{packages, JobFiles, Progress};
use crate::rpc::{request, ACTION_TIME};
use anyhow::{bail, Context, Result};
use holon_filetree::names::is_plain;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::sync::Arc;

/// The section of a checkpoint that has the [`Software`] of its job.
pub(crate) const SECTION: &str = "software";

/// Limits the places that go with a job.
#[derive(Clone, Copy)]
pub(crate) struct Budget {
    /// For all that it may not need.
    optional_len: u64,
    /// For each that it needs.
    len: u64,
    entries: usize,
}

impl Budget {
    /// Another node stores each tree once, for all jobs.
    pub(crate) const SHARED: Self =
        Self { optional_len: 2 << 30, len: u64::MAX, entries: usize::MAX };
    /// The job has to leave before a deadline.
    pub(crate) const URGENT: Self = Self { optional_len: 256 << 20, len: 1 << 30, ..Self::SHARED };
    /// An exported checkpoint has them among its carried directories.
    pub(crate) const EXPORTED: Self =
        Self { optional_len: 64 << 20, entries: 80_000, ..Self::SHARED };
    /// An ordinary job takes only the files that it has open, and waits for the others.
    pub(crate) const NONE: Self = Self { optional_len: 0, len: 0, entries: 0 };
}

/// What the processes of a job show of their software.
struct Evidence {
    used: Vec<PathBuf>,
    programs: BTreeSet<OsString>,
}

impl Evidence {
    fn of(job: &Candidate) -> Result<Self, Blocked> {
        let used = job.links()?.iter().flat_map(fs::read_link).collect();
        let names = job.pids()?.flat_map(|pid| fs::read(format!("/proc/{pid}/comm")));
        let programs = names.map(|it| OsString::from_vec(it.trim_ascii_end().into())).collect();
        Ok(Self { used, programs })
    }

    /// Whether the job has a file open in one of these places, and not in another inside that.
    fn has_open(&self, all: &[Place], index: usize) -> bool {
        let innermost = |path: &PathBuf| all.iter().rposition(|it| path.starts_with(it.path()));
        self.used.iter().any(|path| innermost(path) == Some(index))
    }
}

/// Notes in `job.software` the present versions of what goes with a job that leaves or is saved.
pub(crate) fn describe(it: &JobFiles, job: &mut Candidate, budget: Budget) -> Result<(), Blocked> {
    if job.software.places.is_empty() {
        return Ok(());
    }
    let (evidence, mut places) = (Evidence::of(job)?, job.software.places.clone());
    let open = Vec::from_iter((0..places.len()).map(|index| evidence.has_open(&places, index)));
    for (place, is_open) in places.iter_mut().zip(&open) {
        if *is_open || evidence.programs.contains(program_of(place.path())) {
            place.need = Need::Certain;
        }
    }
    let (mut order, mut room) = (Vec::from_iter(0..places.len()), budget.optional_len);
    order.sort_by_key(|index| std::cmp::Reverse(places[*index].need));
    let mut left_behind = Vec::new();
    for index in order.into_iter().filter(|it| job.software.places[*it].source == Source::Own) {
        let place = &mut places[index];
        let is_wanted = job.record.is_portable() || place.need > Need::Possible;
        let tree = is_wanted.then(|| list(it, &job.record.account, place, budget)).transpose();
        let tree = match tree {
            Err(error) if open[index] && job.record.is_portable() => {
                let why = format!("it uses {}, which cannot be copied", place.path().display());
                return Err(Blocked::new(Cause::Job, error.context(why)));
            }
            tree => tree.ok().flatten(),
        };
        let mut fits = |tree: &Arc<Tree>| {
            let len = tree.listing.len();
            let fits = len <= room && (place.need == Need::Likely || tree.listing.is_public());
            room -= if fits { len } else { 0 };
            fits
        };
        let tree = tree.filter(|tree| place.need == Need::Certain || fits(tree));
        place.tree = tree.map(|it| it.listing.id.clone());
        place.restrictions = Restrictions::of(place.path());
        if place.tree.is_none() && place.need == Need::Certain {
            left_behind.push(place.path().to_owned());
        }
    }
    match job.record.is_portable() {
        // The restore of the file reports what it lacks.
        true if job.is_exported => {}
        true => absent::report(&it.jobs, job.record.job, &left_behind),
        // An ordinary job waits for what it leaves.
        false => places.retain(|it| it.tree.is_some()),
    }
    job.software.places = places;
    Ok(())
}

fn list(it: &JobFiles, user: &Account, place: &Place, budget: Budget) -> Result<Arc<Tree>> {
    let tree = it.software.catalog.place(user, place.path())?;
    if tree.listing.len() > budget.len || tree.listing.entries.len() > budget.entries {
        let len = budget.len.min(tree.listing.len().next_multiple_of(1 << 30));
        bail!(TooLarge(super::walk::Limits { entries: budget.entries, len }));
    }
    Ok(tree)
}

/// Notes the installation that a job keeps, unless it passes between clusters. A lender compares
/// its packages instead.
pub(crate) fn describe_installation(it: &JobFiles, job: &mut Candidate) -> Result<(), Blocked> {
    let installation = &mut job.software.installation;
    let is_stored = installation.as_ref().is_some_and(|it| it.source != Source::Own);
    let account = &job.record.account;
    if is_stored || account.is_tenant || account.sandbox.is_some() && job.is_exported {
        return Ok(());
    }
    if !it.software.catalog.knows_installation() && !job.is_exported {
        // One of the others is about to need its own listing, and can make that meanwhile.
        drop(it.cluster.start_calls(&it.cluster.all_up(), &ListInstallation {}, ACTION_TIME));
    }
    let own = it.software.catalog.installation().map_err(|it| Blocked::new(Cause::Job, it))?;
    let (tree, release) = (own.listing.id.clone(), own.listing.release);
    *installation = Some(Installation { tree, release, source: Source::Own });
    Ok(())
}

/// The trees that another node needs for a job.
pub(crate) fn wanted(software: &Software) -> Vec<Wanted> {
    let of = |place: &Place| {
        Some(Wanted { id: place.tree.clone()?, is_optional: place.need != Need::Certain })
    };
    let installation = software.installation.as_ref();
    let installation = installation.map(|it| Wanted { id: it.tree.clone(), is_optional: false });
    installation.into_iter().chain(software.places.iter().filter_map(of)).collect()
}

/// Gives the node in slot `to` the software of a job that is to move there, or checks that it can.
pub(crate) fn provide(
    it: &JobFiles,
    job: &Candidate,
    (to, is_dry_run): (u32, bool),
    progress: Progress<'_>,
) -> Result<(), Blocked> {
    let name = it.node.config.name(to);
    let mut trees = wanted(&job.software);
    for place in job.software.places.iter().filter(|place| place.node == name) {
        let request = HasOriginal { user: job.record.account.clone(), place: place.clone() };
        if it.ask_target(to, &request, &[]).unwrap_or(false) {
            trees.retain(|it| Some(&it.id) != place.tree.as_ref());
        }
    }
    if job.plan.is_some() {
        // Its plan relies on them.
        trees.iter_mut().for_each(|it| it.is_optional = false);
    }
    match transfer::send(&it.cluster, (to, is_dry_run), &trees, progress) {
        Ok(result) => result,
        Err(Unsupported) if has_own_files(job) => {
            let why = format!("{name} runs release 0.3.0, which cannot give it its software");
            Err(Blocked::new(Cause::Target, why).fix(format!("upgrade Holon on {name}")))
        }
        Err(Unsupported) => packages::check(it, to),
    }
}

/// Whether the job depends on more than a node of release 0.3.0 would give it.
/// Only for cluster version 10.
pub(crate) fn has_own_files(job: &Candidate) -> bool {
    let Software { installation, places } = &job.software;
    installation.as_ref().is_some_and(|it| it.source != Source::Own)
        || places.iter().any(|it| it.need == Need::Certain || job.plan.is_some())
        || !job.record.given.ways.is_empty()
}

/// Prepares this node to supply the places of a checkpoint whose originals it has. The catalog
/// forgets their listings when they are idle, and when the daemon restarts.
pub(crate) fn list_again(it: &JobFiles, software: &Software, user: &Account) {
    let is_forgotten = |id| it.software.catalog.find(id).is_none();
    for place in &software.places {
        if place.node == it.node.name() && place.tree.as_ref().is_some_and(is_forgotten) {
            // The node that asks for it gets the error.
            drop(it.software.catalog.place(user, place.path()));
        }
    }
}

/// Gets what this node lacks of a checkpoint's software from any other. [`locate`] reports what is
/// still missing.
pub(crate) fn fetch(
    it: &Arc<JobFiles>,
    (software, user): (&Software, &Account),
    holders: &[u32],
    progress: Progress<'_>,
) {
    let mut suppliers = it.cluster.all_up();
    suppliers.retain(|slot| *slot != it.node.own());
    suppliers.sort_by_key(|slot| !holders.contains(slot));
    let is_original = |id| {
        let place = software.places.iter().find(|it| it.tree.as_ref() == Some(id));
        place.is_some_and(|place| is_unchanged(it, user, place))
    };
    for id in software.trees().filter(|id| !is_original(id)) {
        let progress = |line| {
            software.trees().for_each(|id| drop(store::find(it, id)));
            progress(line);
        };
        if let Err(error) = transfer::fetch(it, id, &suppliers, &progress) {
            log::info!("cannot fetch the software of a checkpoint: {error:#}");
        }
    }
}

/// Finds the software of an exported checkpoint, which is untrusted. Any user may read the
/// installation of any node. Of the places that the file lacks, the job gets the originals if they
/// are here. `is_here` tells that this node has saved the job.
pub(crate) fn import(
    it: &Arc<JobFiles>,
    named: Software,
    (user, is_here): (&Account, bool),
    progress: Progress<'_>,
) -> Located {
    // A job that has seen this node's own would have seen its upgrades too.
    let is_wanted = |it: &Installation| {
        it.tree.user().is_none() && user.sandbox.is_none() && !(is_here && it.source == Source::Own)
    };
    let is_valid = |place: &Place| {
        place.path.as_bytes().strip_prefix(b"/").is_some_and(is_plain)
            && !is_reserved(place.path())
            && !is_provided(place.path())
            && user.sandbox.is_none()
    };
    let original = |place: Place| Place::new(place.path(), &place.node, place.need);
    let places = named.places.into_iter().take(PLACES_MAX).filter(is_valid).map(original).collect();
    let mut software = Software { installation: named.installation.filter(is_wanted), places };
    fetch(it, (&software, user), &[], progress);
    locate(it, &software, user).unwrap_or_else(|_| {
        software.installation = None;
        Located { is_upgraded: true, ..locate(it, &software, user).unwrap_or_default() }
    })
}

/// Whether this node has the original of a place, in the version that the job has.
fn is_unchanged(it: &JobFiles, user: &Account, place: &Place) -> bool {
    let listed = || it.software.catalog.place(user, place.path());
    place.node == it.node.name()
        && listed().is_ok_and(|it| Some(&it.listing.id) == place.tree.as_ref())
}

/// Asks for the result of [`is_unchanged`].
#[derive(Clone, Debug, Serialize, Deserialize)]
struct HasOriginal {
    user: Account,
    place: Place,
}
request!(HasOriginal => bool);

/// Has the receiver list its installation.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ListInstallation {}
request!(ListInstallation => ());

/// Registers the request handlers of this module.
pub(crate) fn register(handle: &Arc<JobFiles>) {
    let handlers = &handle.cluster.handlers;
    handlers.add(handle, |it, ListInstallation {}, _| {
        it.software.catalog.installation().map(drop).map_err(refusal)
    });
    handlers.add(handle, |it, HasOriginal { user, place }, _| Ok(is_unchanged(it, &user, &place)));
}

/// Where this node has the software of a job.
#[derive(Clone, Default)]
pub(crate) struct Located {
    pub(crate) software: Software,
    /// Whether the job gets other versions than it had, because no node has those any more.
    pub(crate) is_upgraded: bool,
}

/// Finds each tree of a job on this node.
///
/// An upgrade can replace the last copy of a version. The job then gets the successor, as it would
/// have had it been running: this node's installation if that is the same release, and the present
/// content of an original that is here.
pub(crate) fn locate(it: &JobFiles, software: &Software, user: &Account) -> Result<Located> {
    let mut located = Located { software: software.clone(), is_upgraded: false };
    if let Some(Installation { tree, release, source }) = &mut located.software.installation {
        *source = store::find(it, tree).map_or(Source::Own, Source::Stored);
        if *source == Source::Own && !transfer::is_own(it, tree)? {
            let why = "it has run on another distribution, whose software no node here has";
            (*release == it.software.catalog.release()).then_some(()).context(why)?;
            located.is_upgraded = true;
        }
    }
    for place in &mut located.software.places {
        let original =
            place.node == it.node.name() && rights::open_path(user, place.path()).is_ok();
        let is_unchanged = original && (place.tree.is_none() || is_unchanged(it, user, place));
        // A job gets only the trees that were read with the rights of its own user.
        let id = place.tree.as_ref().filter(|id| id.user() == Some(user.uid));
        place.source = match id.and_then(|id| store::find(it, id)) {
            _ if is_unchanged => Source::Own,
            Some(top) => Source::Stored(top),
            None if original => {
                located.is_upgraded |= place.need == Need::Certain;
                Source::Own
            }
            None if place.tree.is_none() || place.need != Need::Certain => Source::Missing,
            None => bail!("it has no copy of {} from {}", place.path().display(), place.node),
        };
        if place.source == Source::Missing {
            place.tree = None;
        }
    }
    Ok(located)
}

/// The present version of a place, which no daemon has listed.
#[cfg(test)]
pub(crate) fn version(user: &Account, path: &std::path::Path) -> crate::init::software::TreeId {
    super::catalog::Catalog::default().place(user, path).expect("listed").listing.id.clone()
}
