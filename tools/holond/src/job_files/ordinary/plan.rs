//! Chooses the directories that an ordinary job carries, and the entries that it takes from them.
//!
//! The job has no mounts of its own, so its paths are those of the daemon. They are resolved with
//! the rights of its user, who chooses them.

use super::selection::{can_be_copied, stored_len, Selection};
use super::usage::Usage;
use super::writers::written_by_others;
use crate::host::encryption::{is_encrypted, Encrypted};
use crate::host::restrictions::protection;
use crate::host::{mounts, rights};
use crate::init::carried::is_reserved;
use crate::job::carried::ENTRIES_MAX;
use crate::job_files::blocked::{Blocked, Cause};
use crate::job_files::candidate::Candidate;
use anyhow::{bail, ensure, Context, Result};
use ckpt::object::fs::RETURNED_COPIES_DIR;
use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub(super) const TEMPORARY: [&str; 3] = ["/tmp", "/dev/shm", "/var/tmp"];
/// Where `screen` has the sockets of all users. It is the only part of `/run` that is carried.
pub(crate) const SCREEN_SOCKETS: &str = "/run/screen";
/// The most content of open and mapped files.
const OPEN_LEN_MAX: u64 = 4 << 30;
/// Each directory is a mount in the job, and an entry in its record.
const DIRECTORIES_MAX: usize = 16;

/// The files that an ordinary job takes along.
#[derive(Clone, Debug, Default)]
pub(crate) struct Plan {
    /// None is inside another.
    pub(crate) directories: Vec<PathBuf>,
    selection: Selection,
    /// The files that stay because other processes are writing them.
    contested: BTreeSet<PathBuf>,
}

impl Plan {
    /// Whether the entry at this absolute path is copied. Any other becomes a stub.
    pub(crate) fn takes(&self, path: &Path) -> bool {
        self.selection.contains(path)
    }

    /// Describes it for the report of a drain. Every job carries its temporary files.
    pub(crate) fn summary(&self) -> Vec<String> {
        let describe = |path: &PathBuf| match self.selection.is_partial(path) {
            true => format!("part of {}", path.display()),
            false => path.display().to_string(),
        };
        let usual = || TEMPORARY.iter().chain(&[SCREEN_SOCKETS]);
        let is_temporary = |path: &Path| usual().any(|it| path == Path::new(it));
        self.directories.iter().filter(|it| !is_temporary(it)).map(describe).collect()
    }

    fn directory_of(&self, path: &Path) -> Option<&PathBuf> {
        self.directories.iter().find(|top| path.starts_with(top))
    }

    /// Leaves out the files that other processes are writing, of which a copy would be out of date.
    pub(super) fn leave(&mut self, contested: BTreeSet<PathBuf>, usage: &Usage) -> Result<()> {
        for path in &contested {
            ensure!(
                !usage.open.contains_key(path),
                "it uses {}, which a process outside the job has open for writing",
                path.display()
            );
            self.selection.leave(path);
        }
        self.contested = contested;
        Ok(())
    }
}

/// Whether a boot empties this directory.
pub(crate) fn is_volatile(directory: &Path) -> bool {
    ["/tmp", "/dev/shm", SCREEN_SOCKETS].iter().any(|top| directory.starts_with(top))
}

/// Makes the plan for a job, which is exact if that is frozen. With an `earlier` plan, the result
/// has the same directories, and takes at least the same entries.
pub(crate) fn make(job: &Candidate, earlier: Option<&Plan>) -> Result<Plan, Blocked> {
    let plan = survey(job, earlier).map_err(|error| Blocked::new(Cause::Job, error))?;
    if earlier.is_some_and(|it| it.directories != plan.directories) {
        let why = "it keeps opening files in further directories";
        return Err(Blocked::new(Cause::Change, why).fix("try again"));
    }
    Ok(plan)
}

fn survey(job: &Candidate, earlier: Option<&Plan>) -> Result<Plan> {
    let (mut usage, account) = (Usage::of(job)?, &job.record.account);
    if earlier.is_none() {
        usage.written.clone_from(&job.written);
    }
    let mut points: BTreeSet<_> = mounts::points()?;
    points.extend(usage.places.iter().cloned());
    let empty = || Plan { selection: Selection::new(points), ..Plan::default() };
    let planner = Planner {
        usage: &usage,
        uid: account.uid,
        home: account.home.clone().into(),
        nfs: job.nfs.iter().map(|mount| mount.path()).collect(),
        is_repeated: earlier.is_some(),
        plan: earlier.cloned().unwrap_or_else(empty),
    };
    let mut plan = rights::as_user(account, || planner.run())?;
    // Reading the descriptors of all processes would take too long in the freeze.
    let contested = match earlier {
        Some(earlier) => earlier.contested.clone(),
        None => written_by_others(job, &plan.directories)?,
    };
    plan.leave(contested, &usage)?;
    Ok(plan)
}

pub(super) struct Planner<'a> {
    pub(super) usage: &'a Usage,
    pub(super) uid: u32,
    pub(super) home: PathBuf,
    /// The directories that the new home mounts too.
    pub(super) nfs: Vec<PathBuf>,
    /// Whether the copy has begun, so that a further directory would cost another attempt.
    pub(super) is_repeated: bool,
    pub(super) plan: Plan,
}

impl Planner<'_> {
    /// The steps are in the order of their claim to the limited room.
    pub(super) fn run(mut self) -> Result<Plan> {
        let usage = self.usage;
        self.home = fs::canonicalize(&self.home).unwrap_or(self.home);
        self.require_used()?;
        usage.working.iter().chain(&usage.temporary).for_each(|path| self.want(path));
        usage.named.iter().chain(usage.open.keys()).for_each(|path| self.want(path));
        // A program loads its modules when it first needs them.
        usage.environments.copied.iter().for_each(|path| self.want(path));
        usage.written.iter().for_each(|path| self.want_written(path));
        for path in usage.searched.iter().chain(&usage.environments.links) {
            if let Some(data) = self.is_inside(path).then(|| readable(path)).flatten() {
                self.plan.selection.add(path, &data);
            }
        }
        usage.places.iter().try_for_each(|place| self.require_way(place))?;
        Ok(self.plan)
    }

    /// A place in a carried directory is mounted on its stub, so the job needs the way to that.
    fn require_way(&mut self, place: &Path) -> Result<()> {
        let parent = place.parent().filter(|it| !self.is_in_place(it));
        let Some(parent) = parent.filter(|it| self.plan.directory_of(it).is_some()) else {
            return Ok(());
        };
        ensure!(self.is_inside(parent), "{} is on another file system", place.display());
        self.plan.selection.require(parent);
        Ok(())
    }

    fn is_in_place(&self, path: &Path) -> bool {
        self.usage.places.iter().any(|top| path.starts_with(top))
    }

    /// Takes what the job cannot be restored without.
    fn require_used(&mut self) -> Result<()> {
        let (usage, mut len) = (self.usage, 0_u64);
        let working = usage.working.iter().map(|path| (path, &false));
        for (path, is_written) in working.chain(&usage.open) {
            let taken = self.require(path, *is_written);
            len = len.saturating_add(taken.with_context(|| format!("it uses {}", path.display()))?);
        }
        ensure!(len <= OPEN_LEN_MAX, "its open and mapped files exceed {} GiB", OPEN_LEN_MAX >> 30);
        // Libraries can be spread over many directories of one installation.
        while self.plan.directories.len() > DIRECTORIES_MAX - TEMPORARY.len() && !self.is_repeated {
            let parents = self.plan.directories.iter().filter_map(|it| it.parent());
            let parents = parents.filter(|it| self.can_carry(it) && readable(it).is_some());
            let deepest = parents.max_by_key(|it| it.components().count()).map(PathBuf::from);
            self.add_directory(&deepest.context("it uses files in too many directories")?)?;
        }
        Ok(())
    }

    /// Returns the size of what was taken.
    fn require(&mut self, path: &Path, is_written: bool) -> Result<u64> {
        if path == Path::new("/") || self.nfs.iter().any(|top| path.starts_with(top)) {
            return Ok(0);
        }
        if self.is_in_place(path) {
            ensure!(!is_written, "that would be read-only on another node");
            return Ok(0);
        }
        let is_kernel = ["/proc", "/sys", "/dev"].iter().any(|top| path.starts_with(top));
        if is_of_the_node(path) {
            let is_own_directory = |it: Metadata| it.is_dir() && it.uid() == self.uid;
            let may_write = || is_written || fs::metadata(path).is_ok_and(is_own_directory);
            ensure!(is_kernel || !may_write(), "that would be read-only on another node");
            return Ok(0);
        }
        let data = match fs::symlink_metadata(path) {
            // The job is running, and has renamed or deleted it.
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
            data => data?,
        };
        if let Some(flag) = protection(path) {
            bail!("it is {flag}, which a copy would not be");
        }
        ensure!(!is_encrypted(path), Encrypted::new("it"));
        ensure!(can_be_copied(path, &data), "it is a device, or the job's user cannot read it");
        let directory = directory_for(path, &data);
        let width = self.plan.selection.width(directory);
        ensure!(width < ENTRIES_MAX, "{} has {ENTRIES_MAX} entries or more", directory.display());
        self.add_directory(directory)?;
        self.plan.selection.require(path);
        Ok(stored_len(&data))
    }

    /// Takes a file or a directory that the job is likely to use, as far as that is possible.
    fn want(&mut self, name: &Path) {
        let Some(path) = self.can_carry(name).then(|| fs::canonicalize(name).ok()).flatten() else {
            return;
        };
        let Some(data) = readable(&path).filter(|_| !self.is_in_place(&path)) else { return };
        let (directory, known) = (directory_for(&path, &data), &self.plan.directories);
        let is_temporary = self.usage.temporary.contains(name);
        // An argument such as `..` must not pull in the directories of all users.
        let may_add = !self.is_repeated
            && known.len() < DIRECTORIES_MAX
            && (is_temporary || directory == self.home || !self.home.starts_with(directory))
            && (is_temporary || self.plan.selection.has_room_in(directory));
        if !(self.is_inside(&path) || may_add && self.add_directory(directory).is_ok()) {
            return;
        }
        for link in name.ancestors().filter(|it| it.is_symlink()) {
            let parent = link.parent().and_then(|it| fs::canonicalize(it).ok());
            let link = parent.zip(link.file_name()).map(|(parent, name)| parent.join(name));
            if let Some(link) = link.filter(|it| self.is_inside(it)) {
                readable(&link).inspect(|data| self.plan.selection.add(&link, data));
            }
        }
        let is_shared = self.home.starts_with(&path) || self.usage.temporary.contains(&path);
        let selection = &mut self.plan.selection;
        if !data.is_dir() {
            selection.add(&path, &data);
        } else if is_shared || !selection.add_tree(&path) {
            selection.add(&path, &data);
            selection.add_recent(&path, self.usage.started, self.uid);
        }
    }

    /// Takes a file that the job has written, even where no search would have found it.
    fn want_written(&mut self, path: &Path) {
        if self.plan.takes(path) || !self.can_carry(path) {
            return;
        }
        let is_file = || path.symlink_metadata().is_ok_and(|it| it.is_file());
        if is_file() {
            self.want(path);
        }
    }

    /// Makes sure that a directory is, or is inside, a carried one.
    fn add_directory(&mut self, directory: &Path) -> Result<()> {
        let top = self.plan.directory_of(directory).map_or(directory, |it| it).to_owned();
        ensure!(self.can_carry(&top), "{} cannot be carried", top.display());
        ensure!(readable(&top).is_some(), "its user cannot read {}", top.display());
        let Plan { directories, selection, .. } = &mut self.plan;
        let inner = directories.iter().map(PathBuf::as_path).filter(|it| it.starts_with(&top));
        if let Some(at) = inner.chain([directory]).find_map(|it| selection.mount_between(&top, it))
        {
            bail!("{} is another file system inside {}", at.display(), top.display());
        }
        selection.require(&top);
        let index = directories.iter().position(|it| it.starts_with(&top));
        directories.retain(|it| !it.starts_with(&top));
        directories.insert(index.unwrap_or(directories.len()), top);
        Ok(())
    }

    fn is_inside(&self, path: &Path) -> bool {
        let top = self.plan.directory_of(path);
        top.is_some_and(|top| self.plan.selection.mount_between(top, path).is_none())
    }

    /// A copy must not hide what the new home provides.
    fn can_carry(&self, path: &Path) -> bool {
        !is_of_the_node(path)
            && !self.is_in_place(path)
            && !self.nfs.iter().any(|it| path.starts_with(it) || it.starts_with(path))
    }
}

pub(super) fn is_of_the_node(path: &Path) -> bool {
    is_reserved(path) && !path.starts_with(SCREEN_SOCKETS) || path.starts_with(RETURNED_COPIES_DIR)
}

fn directory_for<'a>(path: &'a Path, data: &Metadata) -> &'a Path {
    // The top has to exist when the job returns, and a boot removes the users' directories.
    if path.starts_with(SCREEN_SOCKETS) {
        return Path::new(SCREEN_SOCKETS);
    }
    path.parent().filter(|_| !data.is_dir()).unwrap_or(path)
}

fn readable(path: &Path) -> Option<Metadata> {
    fs::symlink_metadata(path).ok().filter(|data| can_be_copied(path, data))
}
