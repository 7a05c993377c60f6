//! Runs `holon-filetest`, which tests forwarded descriptors between two nodes.

use anyhow::{ensure, Result};

use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};

/// The address of `holon-filetest agent`, on the cluster's network.
const AGENT: &str = "10.77.0.1:7799";

pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let agent = format!("systemd-run -q --unit filetest {PROGRAMS}/holon-filetest agent 7799");
    cluster.sh(1, &agent)?;
    eventually("the agent to listen", SOON, || {
        let listens = cluster.capture(1, "ss -Hltn 'sport = :7799' | grep -q LISTEN")?;
        Ok(listens.status.success().then_some(()))
    })?;
    let tested = cluster.sh(2, &format!("{PROGRAMS}/holon-filetest test {AGENT}"));
    cluster.sh(1, "systemctl stop filetest")?;
    let said = tested?;
    ensure!(said.lines().any(|line| line.starts_with("ok ")), "no case ran: {said}");
    Ok(())
}
