//! Runs tests that log in through sshd.

use anyhow::Result;

use super::cluster::Cluster;
use crate::place;

/// Runs one or more cases of `login.py` on node1. The script restores what it changes.
pub(crate) fn play(cluster: &mut Cluster, case: &str) -> Result<()> {
    let script = place::repo().join("qemu-testbed/scenario/support/login.py");
    cluster.push(1, &script, "/var/tmp/login.py")?;
    cluster.sh(1, &format!("python3 -S /var/tmp/login.py {case}"))?;
    (1..=cluster.len()).try_for_each(|node| cluster.sees_up(node, cluster.len()))
}
