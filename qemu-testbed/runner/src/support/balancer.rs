//! Prepares a cluster for scenarios that wait for the balancer.

use anyhow::Result;

use super::cluster::Cluster;
use crate::instance::control::Balance;
use crate::instance::ready;

/// Changes which jobs the cluster balances, if necessary. Jobs that are running keep their setting.
pub(crate) fn configure(cluster: &mut Cluster, balance: Balance) -> Result<()> {
    ready::reconfigure(cluster.instance(), balance)
}

pub(crate) fn timescale(cluster: &Cluster) -> Result<f64> {
    Ok(cluster.sh(1, "sed -n 's/^timescale = //p' /etc/holon/nodes.toml")?.parse()?)
}

/// Makes node1 forget the nodes that earlier scenarios have switched off. Its balancer would send
/// them no guests for ten minutes.
pub(crate) fn forget_failures(cluster: &Cluster) -> Result<()> {
    cluster.sh(1, "systemctl restart holond")?;
    cluster.sees_up(1, cluster.len())
}
