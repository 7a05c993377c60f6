//! Decides what a new portable job gets beside its working directory and those of `--carry`: its
//! software, and the data to which its arguments and the links in its directories lead.

#[cfg(test)]
mod tests;

use super::carried::{is_temporary, measure, DIRECTORIES_MAX, IMPLICIT_LEN_MAX};
use super::environments::{is_small, may, Finder};
use super::{absent, Jobs};
use crate::cluster::record::given::Given;
use crate::cluster::record::JobRecord;
use crate::host::encryption::is_encrypted;
use crate::host::users::Account;
use crate::host::{mounts, rights};
use crate::init::portable::is_provided;
use crate::init::software::{Need, Place, Software, Source};
use anyhow::Result;
use holon_api::arg::Arg;
use holon_api::request::RunSpec;
use nix::unistd::AccessFlags;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The most arguments and links that are followed.
const PATHS_MAX: usize = 20_000;
/// With more files than this from one directory, the job gets all of that.
const SIBLINGS_MAX: usize = 3;
/// The most links on the ways to the files of one job.
const WAYS_MAX: usize = 64;

fn path_of(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

/// The search for the files of one job.
pub(super) struct Search<'a> {
    account: &'a Account,
    finder: Finder,
    /// The paths that the job was given, and that have not been followed yet.
    pending: Vec<PathBuf>,
    /// How many of the finder's working directories the job has from the start.
    named: usize,
    /// How much more is carried without a request.
    room: u64,
}

impl<'a> Search<'a> {
    /// Finds the software of a job that carries the directories `carried`.
    pub(super) fn begin(spec: &RunSpec, account: &'a Account, carried: &[PathBuf]) -> Result<Self> {
        let nfs = mounts::nfs_of("self")?.iter().map(|it| it.path()).collect();
        let points = mounts::points()?;
        let cwd = path_of(spec.cwd.as_bytes());
        let (finder, pending) = rights::as_user(account, || {
            let mut finder = Finder::new(Path::new(&account.home), nfs, points);
            finder.working = carried.to_vec();
            finder.follow(cwd);
            spec.carry.iter().for_each(|it| drop(finder.follow(&cwd.join(path_of(it.as_bytes())))));
            spec.env.iter().for_each(|it| finder.add_variable(it.as_bytes()));
            let mut words = spec.argv.iter().map(Arg::as_bytes);
            let command = words.next().and_then(|name| match name.contains(&b'/') {
                true => Some(cwd.join(path_of(name))),
                false => finder.program(OsStr::from_bytes(name)),
            });
            let command = command.filter(|it| !finder.add_program(it));
            finder.add_home();
            // An option may have its value after `=`.
            let values =
                words.flat_map(|it| [it, it.splitn(2, |it| *it == b'=').last().unwrap_or(it)]);
            let named = values.filter(|it| !it.is_empty()).map(|it| cwd.join(path_of(it)));
            Ok((finder, command.into_iter().chain(named).collect()))
        })?;
        Ok(Self { account, finder, pending, named: carried.len(), room: IMPLICIT_LEN_MAX })
    }

    /// The environments inside a working directory that are too large to copy for each job.
    pub(super) fn large_environments(&self, working: &Path) -> Vec<PathBuf> {
        let inner = self.finder.places.iter().filter(|(path, need)| {
            path.starts_with(working)
                && **need == Need::Certain
                && self.finder.is_environment(path, working)
        });
        let large = || Ok(inner.map(|it| it.0).filter(|it| !is_small(it)).cloned().collect());
        rights::as_user(self.account, large).unwrap_or_default()
    }

    /// Follows the arguments and the `links` in the carried directories. `shared` are the places
    /// that stay such although they are in one of these. Returns the directories to carry.
    pub(super) fn finish(mut self, links: Vec<PathBuf>, shared: &[PathBuf]) -> Result<Found> {
        self.pending.extend(links);
        let (mut files, mut seen) = (BTreeMap::<PathBuf, BTreeSet<PathBuf>>::new(), 0);
        while !self.pending.is_empty() && seen < PATHS_MAX {
            let batch = Vec::from_iter(self.pending.drain(..).take(PATHS_MAX - seen));
            seen += batch.len();
            let directories = rights::as_user(self.account, || {
                Ok(batch.iter().filter_map(|it| self.follow(it, &mut files)).collect())
            });
            let directories: BTreeSet<PathBuf> = directories?;
            directories.into_iter().try_for_each(|it| self.add_directory(it))?;
        }
        let mut finder = self.finder;
        rights::as_user(self.account, || {
            for (parent, files) in files {
                if files.len() > SIBLINGS_MAX {
                    finder.add(&parent, Need::Certain);
                    finder.refused.remove(&parent);
                }
                if !finder.places.contains_key(&parent) {
                    files.iter().for_each(|it| finder.add(it, Need::Certain));
                }
            }
            Ok(())
        })?;
        let data = &finder.working[self.named..];
        let mut given = Given::default();
        given.data.extend(data.iter().map(|it| it.as_os_str().into()));
        let mut carried = finder.working;
        carried.sort();
        carried.dedup_by(|inner, outer| inner.starts_with(outer));
        let is_carried = |path: &Path| carried.iter().any(|top| path.starts_with(top));
        let is_shared = |path: &Path| shared.iter().any(|top| path == top);
        finder.places.retain(|path, _| !is_carried(path) || is_shared(path));
        // A place that was found earlier would cover a directory that has become carried since.
        let covers = |path: &Path| carried.iter().any(|it| it.starts_with(path));
        let (covering, places): (Vec<_>, Vec<_>) =
            finder.places.into_iter().partition(|(path, _)| covers(path));
        let is_given =
            |path: &Path| is_carried(path) || places.iter().any(|(top, _)| path.starts_with(top));
        let covering = covering.iter().filter(|it| it.1 > Need::Possible).map(|it| &it.0);
        // The links in a temporary directory cannot be recreated, because the job has its own.
        let lost_links = finder.links.iter().filter(|it| it.ancestors().any(is_temporary));
        let missing = finder.refused.iter().chain(covering).chain(lost_links);
        missing.filter(|it| !is_given(it)).for_each(|it| drop(given.note_unavailable(it)));
        let ways = finder.links.iter().filter(|it| !is_given(it));
        let ways = ways.filter(|it| !is_provided(it));
        given.ways = ways.take(WAYS_MAX).map(|it| it.as_os_str().into()).collect();
        given.places = places.iter().map(|(path, need)| (path.as_os_str().into(), *need)).collect();
        Ok(Found { carried, given })
    }

    /// Returns a directory that the job does not have yet, and adds a file to `files`.
    fn follow(
        &mut self,
        name: &Path,
        files: &mut BTreeMap<PathBuf, BTreeSet<PathBuf>>,
    ) -> Option<PathBuf> {
        let finder = &mut self.finder;
        let path = finder.follow(name)?;
        let is_carried = finder.working.iter().any(|top| path.starts_with(top));
        if is_carried || finder.is_of_the_node(&path) || finder.is_common(&path) {
            return None;
        }
        if let Some((_, need)) = finder.places.iter_mut().rfind(|it| path.starts_with(it.0)) {
            *need = Need::Certain;
            return None;
        }
        // An argument such as `..` must not pull in all that is beside the job.
        if finder.working.iter().any(|it| it.starts_with(&path)) {
            return None;
        }
        if path.is_dir() {
            return Some(path);
        }
        if !may(&path, AccessFlags::X_OK) || !finder.add_program(name) {
            files.entry(path.parent()?.into()).or_default().insert(path);
        }
        None
    }

    /// The job may write its results there, so it carries the directory if it can.
    fn add_directory(&mut self, path: PathBuf) -> Result<()> {
        let working = &self.finder.working;
        if working.iter().any(|top| path.starts_with(top)) {
            return Ok(());
        }
        let is_writable = || Ok(may(&path, AccessFlags::W_OK) && !is_encrypted(&path));
        let may_carry =
            working.len() < DIRECTORIES_MAX / 2 && rights::as_user(self.account, is_writable)?;
        let measured = may_carry.then(|| measure(self.account, &path, &[]).ok()).flatten();
        let Some(measured) = measured.filter(|it| it.len <= self.room) else {
            return rights::as_user(self.account, || {
                self.finder.add(&path, Need::Certain);
                Ok(())
            });
        };
        self.room -= measured.len;
        self.pending.extend(measured.links);
        self.finder.working.push(path);
        Ok(())
    }
}

/// The result of a [`Search`].
pub(super) struct Found {
    /// They are sorted, and none is inside another.
    pub(super) carried: Vec<PathBuf>,
    pub(super) given: Given,
}

impl Found {
    /// A lender may read all files of a job, so that gets only the directories that were named.
    pub(super) fn within(self, named: &[PathBuf]) -> Self {
        let (carried, further): (Vec<_>, Vec<_>) =
            self.carried.into_iter().partition(|it| named.contains(it));
        let Given { places, ways, unavailable, .. } = self.given;
        let mut given = Given { unavailable, ..Given::default() };
        let needed = places.iter().filter(|it| it.1 == Need::Certain).map(|it| &it.0).chain(&ways);
        let lacking =
            further.iter().map(PathBuf::as_path).chain(needed.map(|it| path_of(it.as_bytes())));
        lacking.for_each(|it| drop(given.note_unavailable(it)));
        Self { carried, given }
    }
}

/// The software of a portable job whose command starts on this node. After a restart, that may not
/// be its first home.
pub(super) fn software_for_start(jobs: &Jobs, record: &JobRecord) -> Software {
    let place = |(path, need): &(Arg, Need)| {
        let place = Place::new(path_of(path.as_bytes()), jobs.node.name(), *need);
        let source =
            if place.open(&record.account).is_ok() { Source::Own } else { Source::Missing };
        Place { source, ..place }
    };
    let places: Vec<_> = record.given.places.iter().map(place).collect();
    let missing =
        places.iter().filter(|it| it.source == Source::Missing && it.need > Need::Possible);
    absent::report(jobs, record.job, &Vec::from_iter(missing.map(|it| it.path().to_owned())));
    let is_replaced = |it: &Place| it.source == Source::Own && it.need == Need::Certain;
    if record.given.node != Some(jobs.node.own()) && places.iter().any(is_replaced) {
        let name = jobs.node.name().into();
        jobs.cluster.change_job(record.job, |it| it.given.upgraded_on = Some(name));
    }
    Software { installation: None, places }
}
