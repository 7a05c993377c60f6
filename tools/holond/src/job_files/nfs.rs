//! Finds the NFS mounts that only a job's home has. While the job does not use one, a stub takes
//! its place on another node, so that it does not tie the job to its home.

use super::blocked::Blocked;
use super::candidate::Candidate;
use super::{stubs, JobFiles};
use crate::host::mounts::{self, NfsMount};
use crate::rpc::{request, CallError, QUERY_TIME};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

/// Asks which of these directories the receiver has mounted.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct HasNfsMounts(Vec<NfsMount>);
request!(HasNfsMounts => Vec<bool>);

/// The paths of the job's mounts that no other node has. Each may be in use.
pub(crate) fn of_home_only(it: &JobFiles, job: &Candidate) -> Vec<PathBuf> {
    // A stub cannot be created inside another mount.
    let is_nested = |inner: &NfsMount| {
        job.nfs.iter().any(|it| it.path() != inner.path() && inner.path().starts_with(it.path()))
    };
    let mut all = Vec::from_iter(job.nfs.iter().filter(|it| !is_nested(it)).cloned());
    if all.is_empty() || !stubs::covers_all(job) {
        return Vec::new();
    }
    let mut others = it.cluster.all_up();
    others.retain(|slot| *slot != it.node.own());
    let mut is_elsewhere = vec![false; all.len()];
    for (_, reply) in it.cluster.call_each(&others, &HasNfsMounts(all.clone()), 3 * QUERY_TIME) {
        match reply {
            Ok(has) => is_elsewhere.iter_mut().zip(has).for_each(|(any, has)| *any |= has),
            Err(CallError::Down) => {}
            Err(_) => is_elsewhere.fill(true),
        }
    }
    let mut is_elsewhere = is_elsewhere.into_iter();
    all.retain(|_| is_elsewhere.next() == Some(false));
    all.iter().map(NfsMount::path).collect()
}

/// Splits a job's mounts into those that its next home needs, and those of `optional` that it does
/// not use. The result is exact if the job is frozen.
pub(crate) fn split(
    job: &Candidate,
    optional: &[PathBuf],
) -> Result<(Vec<NfsMount>, Vec<NfsMount>), Blocked> {
    let links = if optional.is_empty() { Vec::new() } else { job.links()? };
    let used = Vec::from_iter(links.iter().flat_map(fs::read_link));
    let is_needed = |mount: &NfsMount| {
        let path = mount.path();
        !optional.contains(&path)
            || used.iter().any(|it| it.starts_with(&path))
            || job.nfs.iter().any(|it| it.path() != path && it.path().starts_with(&path))
    };
    Ok(job.nfs.iter().cloned().partition(is_needed))
}

/// Registers the request handler of this module.
pub(super) fn register(handle: &Arc<JobFiles>) {
    handle.cluster.handlers.add(handle, |_, HasNfsMounts(wanted), _| {
        // Looking at a directory lets an automounter mount it.
        wanted.iter().for_each(|it| drop(fs::metadata(it.path().join("."))));
        let ours = mounts::nfs_of("self").unwrap_or_default();
        let has = |it: &NfsMount| {
            ours.iter().any(|own| (own.path(), &own.source) == (it.path(), &it.source))
        };
        Ok(wanted.iter().map(has).collect())
    });
}
