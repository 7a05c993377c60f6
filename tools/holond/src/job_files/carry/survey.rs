//! Finds the carried directories of a job that runs here, and the files that it uses in them.

use crate::cluster::record::carried::Carried;
use crate::host::restrictions::Restrictions;
use crate::host::rights;
use crate::init::portable::below;
use crate::job::carried::Place;
use crate::job_files::blocked::{Blocked, Cause};
use crate::job_files::candidate::Candidate;
use crate::job_files::copy::scan::{Inode, Scan};
use crate::job_files::copy::walk::Tree;
use crate::job_files::links::Link;
use crate::job_files::ordinary::plan::{self, Plan};
use crate::job_files::JobFiles;
use anyhow::{Context, Result};
use nix::fcntl::OFlag;
use std::cell::OnceCell;
use std::collections::HashSet;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The directories of a portable job, or those that an ordinary one is about to take along.
pub(crate) fn directories(job: &Candidate) -> Vec<Carried> {
    let partial = |path: &PathBuf| Carried::new(path, job.record.home, true);
    let mut all = match &job.plan {
        Some(plan) => plan.directories.iter().map(partial).collect(),
        None => job.record.carried.clone(),
    };
    // The mount of a copy has the restrictions of its original.
    for carried in all.iter_mut().filter(|it| it.copy_on.is_none()) {
        carried.restrictions = Restrictions::of(&below(&job.root(), carried.path()));
    }
    all
}

/// Opens one of these directories. An original is read with the rights of the job's user.
pub(super) fn tree(it: &JobFiles, job: &Candidate, carried: &Carried) -> Result<Tree> {
    let (path, user) = (carried.path(), &job.record.account);
    let open = || {
        if carried.copy_on.is_some() {
            let top = File::open(Place::at(&it.node, &job.record, path).copy())?;
            return Ok(Tree::new(top, path, None));
        }
        // The job's mount still leads to an original that has been renamed.
        let root = Tree::new(File::open(job.root())?, Path::new("/"), None);
        let open = || Ok(root.open_path(path.strip_prefix("/")?, OFlag::O_DIRECTORY)?);
        anyhow::Ok(Tree::new(rights::as_user(user, open)?, path, Some(user)))
    };
    open().with_context(|| format!("cannot open {}", path.display()))
}

/// Finds the encrypted entries that have appeared in a portable job's originals since its start.
pub(crate) fn check_encryption(it: &JobFiles, job: &Candidate) -> Result<(), Blocked> {
    let mut whole = job.record.carried.iter().filter(|it| it.copy_on.is_none() && !it.is_partial);
    let check = |carried| {
        let tree = tree(it, job, carried)?;
        rights::as_user(&job.record.account, || tree.check_encryption())
    };
    whole.try_for_each(check).map_err(|error| Blocked::new(Cause::Job, error))
}

/// One pass over the directories of a job.
pub(super) struct Pass<'a> {
    job: &'a Candidate,
    is_frozen: bool,
    /// For an ordinary job that is frozen, the exact plan.
    plan: Option<Plan>,
    frozen_writers: OnceCell<HashSet<Inode>>,
    mapped: OnceCell<Option<HashSet<Inode>>>,
}

impl<'a> Pass<'a> {
    pub(super) fn new(job: &'a Candidate, is_frozen: bool) -> Result<Self, Blocked> {
        let earlier = job.plan.as_ref().filter(|_| is_frozen);
        let plan = earlier.map(|earlier| plan::make(job, Some(earlier))).transpose()?;
        Ok(Self { job, is_frozen, plan, frozen_writers: OnceCell::new(), mapped: OnceCell::new() })
    }

    /// Calls `work` with the options for a scan of one directory.
    pub(super) fn with_scan<T>(&self, carried: &Carried, work: impl FnOnce(Scan<'_>) -> T) -> T {
        let plan = self.plan.as_ref().or(self.job.plan.as_ref());
        let places = self.job.software.places.iter().filter(|_| carried.is_partial);
        let places = Vec::from_iter(places.flat_map(|it| it.path().strip_prefix(carried.path())));
        work(Scan {
            is_frozen: self.is_frozen,
            takes: &|path| match plan {
                Some(plan) => plan.takes(&carried.path().join(path)),
                None => !places.contains(&path),
            },
            writers: &|| self.writers(),
            is_paused: &|inode| self.is_paused(inode),
            ..if carried.copy_on.is_some() { Scan::COPY } else { Scan::ORIGINAL }
        })
    }

    fn is_paused(&self, inode: Inode) -> bool {
        // Only a checkpoint has these links, and only its scanners outlast the freeze.
        let Some(links) = self.job.frozen_links.get().filter(|_| self.is_frozen) else {
            return false;
        };
        self.mapped.get_or_init(|| mapped(links)).as_ref().is_some_and(|it| !it.contains(&inode))
    }

    fn writers(&self) -> Result<HashSet<Inode>> {
        if let Some(known) = self.frozen_writers.get() {
            return Ok(known.clone());
        }
        let mut links = self.job.links().map_err(|it| it.error)?;
        // The mode of a link shows how its file was opened, except for these two.
        links.retain(|link| !link.ends_with("exe") && !link.ends_with("cwd"));
        links.retain(|link| link.symlink_metadata().is_ok_and(|it| it.mode() & libc::S_IWUSR != 0));
        let all: HashSet<_> =
            links.iter().flat_map(fs::metadata).map(|it| (it.dev(), it.ino())).collect();
        Ok(if self.is_frozen { self.frozen_writers.get_or_init(|| all).clone() } else { all })
    }
}

/// The files that a frozen job has mapped, or `None` if it may have asynchronous writes in flight.
fn mapped(links: &[Link]) -> Option<HashSet<Inode>> {
    let mut all = HashSet::new();
    for Link { path: link, target } in links {
        let Some(target) = target else { continue };
        if matches!(target.to_str(), Some("anon_inode:[io_uring]" | "/[aio] (deleted)")) {
            return None;
        }
        if link.parent()?.ends_with("map_files") {
            all.insert(fs::metadata(link).map(|it| (it.dev(), it.ino())).ok()?);
        }
    }
    Some(all)
}
