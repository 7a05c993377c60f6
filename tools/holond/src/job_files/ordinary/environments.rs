//! Finds the software of an ordinary job that is about to leave or to be saved.

use super::usage::{directory_of, text, Usage};
use crate::host::{mounts, rights};
use crate::init::software::{Need, Place};
use crate::job::environments::{is_small, may_lead_out, Finder};
use crate::job_files::blocked::{Blocked, Cause};
use crate::job_files::candidate::Candidate;
use crate::job_files::software::needs::{self, Budget};
use crate::job_files::JobFiles;
use anyhow::Result;
use std::collections::{BTreeSet, VecDeque};
use std::fs;
use std::path::{Path, PathBuf};

/// What the plan of a job has to know beside its places.
#[derive(Clone, Debug, Default)]
pub(crate) struct Environments {
    /// The software and the linked data that it takes like any other files, as far as they fit.
    pub(crate) copied: Vec<PathBuf>,
    /// The links on the ways to these and to its places.
    pub(crate) links: Vec<PathBuf>,
}

/// Gives a job its places. A small environment is copied instead, and so stays writable.
pub(crate) fn add(it: &JobFiles, job: &mut Candidate, budget: Budget) -> Result<(), Blocked> {
    let pids = Vec::from_iter(job.pids()?);
    let (mut copied, large, links) =
        find(job, &pids).map_err(|error| Blocked::new(Cause::Job, error))?;
    let place = |(path, need): &(PathBuf, Need)| Place::new(path, it.node.name(), *need);
    job.software.places = large.iter().map(place).collect();
    needs::describe(it, job, budget)?;
    let certain = large.into_iter().filter(|it| it.1 == Need::Certain);
    copied.extend(certain.map(|it| it.0));
    copied.retain(|path| !job.software.takes(path));
    job.environments = Environments { copied, links };
    Ok(())
}

/// The environments to copy, those that can be places, and the links.
type Found = (Vec<PathBuf>, Vec<(PathBuf, Need)>, Vec<PathBuf>);

fn find(job: &Candidate, pids: &[i32]) -> Result<Found> {
    let usage = Usage::of_processes(pids.to_vec());
    let environments =
        Vec::from_iter(pids.iter().map(|pid| text(&directory_of(*pid).join("environ"))));
    let variables = BTreeSet::from_iter(environments.iter().flat_map(|it| it.split(|it| *it == 0)));
    let (nfs, points) = (job.nfs.iter().map(|it| it.path()).collect(), mounts::points::<Vec<_>>()?);
    let account = &job.record.account;
    rights::as_user(account, || {
        let mut finder = Finder::new(Path::new(&account.home), nfs, points.clone());
        finder.working.clone_from(&usage.working);
        variables.iter().for_each(|it| finder.add_variable(it));
        for path in usage.open.keys().chain(&usage.named) {
            if !finder.is_of_the_node(path) && path.is_file() {
                finder.add_program(path);
            }
        }
        finder.add_home();
        let open = usage.open.iter().filter(|it| *it.1).map(|it| it.0);
        let is_cache = |path: &&PathBuf| path.iter().any(|name| name == "__pycache__");
        let written = Vec::from_iter(open.chain(job.written.iter().filter(|it| !is_cache(it))));
        let may_be_place = |place: &Path| {
            let mut around = usage.working.iter().filter(|it| place.starts_with(it));
            around.all(|it| finder.is_common(it) || finder.is_environment(place, it))
                && !written.iter().any(|it| it.starts_with(place))
        };
        let (mut copied, mut large) = (Vec::new(), Vec::new());
        for (path, need) in &finder.places {
            let is_small = is_small(path);
            if !is_small && may_be_place(path) {
                large.push((path.clone(), *need));
            } else if *need == Need::Certain || is_small && *need == Need::Likely {
                copied.push(path.clone());
            }
        }
        let projects = Vec::from_iter(
            usage.working.iter().filter(|it| !finder.is_common(it) && !finder.is_of_the_node(it)),
        );
        for link in projects.iter().flat_map(|it| outward_links(it, &points, &large)) {
            let is_new = |path: &PathBuf| !projects.iter().any(|top| path.starts_with(top));
            let target = finder.follow(&link).filter(is_new);
            copied.extend(target.filter(|it| !finder.is_common(it) && !finder.is_of_the_node(it)));
        }
        Ok((copied, large, finder.links.iter().cloned().collect()))
    })
}

/// The links in a directory that may lead out of it, the nearest first. The search is limited.
fn outward_links(top: &Path, mount_points: &[PathBuf], places: &[(PathBuf, Need)]) -> Vec<PathBuf> {
    const ENTRIES_MAX: usize = 20_000;
    const LINKS_MAX: usize = 256;
    let (mut pending, mut unseen) = (VecDeque::from([top.to_owned()]), ENTRIES_MAX);
    let mut links = Vec::new();
    while let Some(directory) = pending.pop_front().filter(|_| unseen > 0) {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten().take(unseen) {
            unseen -= 1;
            let (Ok(kind), path) = (entry.file_type(), entry.path()) else { continue };
            let is_apart = || mount_points.contains(&path) || places.iter().any(|it| it.0 == path);
            if kind.is_dir() && !is_apart() {
                pending.push_back(path);
            } else if kind.is_symlink() && links.len() < LINKS_MAX && may_lead_out(&path) {
                links.push(path);
            }
        }
    }
    links
}
