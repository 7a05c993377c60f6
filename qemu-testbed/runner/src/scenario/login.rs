//! Scenarios for the login shell, job control and `clusterctl top`.

use anyhow::Result;

use super::cluster::Cluster;
use super::{long, Scenario};
use crate::place;

pub(super) const ALL: &[Scenario] = &[
    long("balance-login-batch", |cluster| {
        super::balance::forget_failures(cluster).and_then(|()| play(cluster, "batch"))
    }),
    long("balance-login-streams", |cluster| play(cluster, "streams")),
    long("balance-login-terminal", |cluster| play(cluster, "terminal")),
    long("balance-login-no-daemon", |cluster| play(cluster, "no_daemon")),
    long("job-logout", |cluster| play(cluster, "logout")),
];

/// Runs a case of `login.py` on node1. The script restores what it changes.
fn play(cluster: &mut Cluster, case: &str) -> Result<()> {
    let script = place::repo().join("qemu-testbed/scenario/login/login.py");
    cluster.push(1, &script, "/var/tmp/login.py")?;
    cluster.sh(1, &format!("python3 -S /var/tmp/login.py {case}"))?;
    (1..=cluster.len()).try_for_each(|node| cluster.sees_up(node, cluster.len()))
}
