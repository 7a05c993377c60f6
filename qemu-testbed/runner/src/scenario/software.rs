//! A job keeps its software and its data, on nodes that are not alike.

mod distributions;
mod paths;
mod sssd;
mod store;

use anyhow::Result;

use crate::support::cluster::{as_user, Cluster};
use crate::support::environments::Environment::{Conda, Inside, UserSite, Virtual};
use crate::support::environments::{
    self, build_conda, is_restored, protect, set_up, start_over, Job, Project, OBSERVER,
};
use crate::support::nfs::{with_nfs, SHARED};
use crate::support::sample::{Share, HALF, OTHER_HALF};
use crate::support::scenario::{long, Scenario};
use crate::ui::Step;

pub(super) const ALL: &[Scenario] = &[
    long("software-power-cut", power_cut).prepared_by(build_conda),
    long("software-drain", drain).prepared_by(build_conda),
    long("software-paths", paths::run),
    long("software-store", store::run),
    long("software-sssd", sssd::run).prepared_by(sssd::prepare),
    long("software-distributions", distributions::run).prepared_by(distributions::prepare),
];

const CHECKPOINTS: &str = "--checkpoint-every 5m";

/// Starts a job with checkpoints from each kind of environment in a share.
fn start_all(cluster: &Cluster, share: Share) -> Result<Vec<Job>> {
    let step = Step::start("install the environments, and run the plain commands");
    let all =
        [("virtual", Virtual), ("inside", Inside), ("of-conda", Conda), ("user-site", UserSite)];
    let kinds = Vec::from_iter(share.of(cluster.seed(), all));
    set_up(cluster, &Vec::from_iter(kinds.iter().map(|it| it.1)))?;
    let projects = kinds.iter().map(|(name, kind)| Project::new(cluster, name, *kind, "six"));
    let projects = projects.collect::<Result<Vec<_>>>()?;
    step.done();
    let step = Step::start("start the jobs");
    let jobs = projects.iter().map(|it| it.start(cluster, CHECKPOINTS)).collect();
    step.done();
    jobs
}

fn finish_all(cluster: &mut Cluster, jobs: &[Job]) -> Result<()> {
    jobs.iter().try_for_each(|job| job.finish(cluster))?;
    start_over(cluster, &Vec::from_iter(jobs.iter().map(|job| job.number)))
}

/// Only the home has a group of the user, and an NFS mount that no job uses. After the takeover,
/// half of the jobs move on to the last node.
fn power_cut(cluster: &mut Cluster) -> Result<()> {
    with_nfs(cluster, OBSERVER, |cluster| {
        (2..=3).try_for_each(|node| cluster.sh(node, &format!("umount {SHARED}")).map(drop))?;
        let jobs = start_all(cluster, HALF)?;
        let step = Step::start("wait for their protection");
        jobs.iter().try_for_each(|job| protect(cluster, job.number).map(drop))?;
        step.done();

        let step = Step::start("cut the power of node1");
        cluster.kill(1)?;
        let homes = jobs.iter().map(|job| is_restored(cluster, job.number));
        let homes = homes.collect::<Result<Vec<_>>>()?;
        step.done();
        for (job, home) in jobs.iter().zip(homes).take(jobs.len() / 2) {
            let other = if home == "node2" { "node3" } else { "node2" };
            cluster.sh(2, &as_user(&format!("clusterctl job move {} --to {other}", job.number)))?;
        }
        finish_all(cluster, &jobs)
    })
}

/// Ordinary jobs from large environments leave too. They cannot return for a missing file.
fn drain(cluster: &mut Cluster) -> Result<()> {
    let mut jobs = start_all(cluster, OTHER_HALF)?;
    // Conda is at an even position in both lists, so it has been installed if it is chosen here.
    let ordinary = [("ordinary", Conda), ("ordinary-inside", Inside)];
    for (name, kind) in OTHER_HALF.of(cluster.seed(), ordinary) {
        jobs.push(Project::new(cluster, name, kind, "six")?.start(cluster, "-d")?);
    }
    let step = Step::start("drain node1");
    environments::drain(cluster)?;
    step.done();
    cluster.kill(1)?;
    cluster.sees_up(OBSERVER, 2)?;
    finish_all(cluster, &jobs)
}
