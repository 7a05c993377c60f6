//! Finds the tasks of a batch: `dash` processes whose last argument is their number.

use anyhow::Result;

use super::cluster::{eventually, Cluster, Process, SOON};
use super::resting::Resting;

pub(crate) fn tasks(cluster: &Cluster, job: &Resting<'_>) -> Result<Vec<Process>> {
    let mut all = cluster.processes(1)?;
    all.retain(|it| it.job == job.job && it.command.starts_with("dash"));
    Ok(all)
}

pub(crate) fn four_tasks(cluster: &Cluster, job: &Resting<'_>) -> Result<Vec<Process>> {
    eventually("four tasks", SOON, || Ok(Some(tasks(cluster, job)?).filter(|it| it.len() == 4)))
}

pub(crate) fn number_of(task: &Process) -> &str {
    task.command.rsplit(' ').next().unwrap_or_default()
}
