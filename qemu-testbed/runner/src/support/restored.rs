//! Runs the cases of `restored.c`, which check their own state after a move.

use anyhow::{Context, Result};

use super::cluster::{Cluster, PROGRAMS};
use super::resting::Resting;

pub(crate) fn start<'a>(cluster: &'a Cluster, case: &str) -> Result<Resting<'a>> {
    Resting::start(cluster, &format!("exec {PROGRAMS}/restored {case}"))
}

/// Moves a case to these nodes in turn, and then has it check itself.
pub(crate) fn play(cluster: &Cluster, case: &str, way: &str) -> Result<()> {
    let job = start(cluster, case)?;
    job.travel(way).and_then(|()| job.finish()).map(drop).with_context(|| format!("case {case}"))
}

/// The IDs of a job's processes, the youngest first.
pub(crate) fn youngest(
    cluster: &Cluster,
    job: &Resting<'_>,
) -> Result<impl Iterator<Item = String>> {
    let all = cluster.processes(1)?.into_iter().filter(|it| it.job == job.job);
    let mut ids: Vec<_> = all.map(|it| it.id).collect();
    ids.sort_by_key(|id| (id.len(), id.clone()));
    Ok(ids.into_iter().rev())
}

/// The ID of the youngest process of a job.
pub(crate) fn child_of(cluster: &Cluster, job: &Resting<'_>) -> Result<String> {
    youngest(cluster, job)?.next().context("the job has no process")
}
