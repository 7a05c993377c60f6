//! Jobs and settings for tests of holonfs.

use anyhow::Result;

use super::cluster::{Cluster, SOON};
use crate::process::quote;

/// Turns node2's `fs.protected_*` settings off meanwhile, so that only the home's can deny access.
pub(crate) fn unprotected(cluster: &Cluster, act: impl FnOnce() -> Result<()>) -> Result<()> {
    let usual = cluster.sh(2, "cd /proc/sys && grep . fs/protected_* | tr : = | xargs")?;
    cluster.sh(2, "echo 0 | tee /proc/sys/fs/protected_*")?;
    let result = act();
    result.and(cluster.sh(2, &format!("sysctl -qw {usual}")).map(drop))
}

/// The command line of `twins.py`, for some of eight seeds that are derived from the run's seed.
pub(crate) fn twins(cluster: &Cluster, turns: u32, games: impl Iterator<Item = u64>) -> String {
    let seeds = games.map(|game| cluster.seed().wrapping_mul(8).wrapping_add(game).to_string());
    format!("files/twins.py {turns} {}", seeds.collect::<Vec<_>>().join(" "))
}

/// Moves a new job to node2. Returns it and a path on node2 to its working directory, through which
/// processes outside the job can use its holonfs mount.
pub(crate) fn visitor(cluster: &Cluster, home: usize) -> Result<(u32, String)> {
    let job = cluster.run(home, "-- sleep 77777")?;
    cluster.migrate(&cluster.find(home, job, "sleep")?, 2)?;
    Ok((job, format!("/proc/{}/cwd", cluster.sh(2, "pgrep -fx 'sleep 77777'")?)))
}

pub(crate) fn end_visitor(cluster: &Cluster, job: u32) -> Result<()> {
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON)
}

/// A command line with the credentials of a [`visitor`] from node1, where its user has a further
/// group. The home serves no others.
pub(crate) fn as_visitor(cluster: &Cluster, line: &str) -> Result<String> {
    let groups = cluster.sh(1, "id -G user")?.replace(' ', ",");
    Ok(format!("setpriv --reuid user --regid user --groups {groups} sh -c {}", quote(line)))
}
