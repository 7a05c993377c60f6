//! A service never runs twice when its node is cut off or paused, even if its daemon is stopped.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::network::between;
use crate::support::scenario::{long, Scenario};
use crate::switch::Faults;

pub(crate) const ALL: &[Scenario] = &[
    long("job-fence-cut-link", cut_link).packaged(),
    long("job-fence-stopped-daemon", stopped_daemon).packaged(),
    long("job-fence-paused", paused).packaged(),
];

const SERVICE: &str = "sleep 570001";
const OTHER: &str = "sleep 570002";

fn down() -> Faults {
    Faults { down: true, ..Faults::default() }
}

/// The host PID of a command. This does not need the node's daemon.
fn pid_of(cluster: &Cluster, node: usize, command: &str) -> Result<Option<String>> {
    let pid = cluster.sh(node, &format!("pgrep -xf '{command}' || [ $? = 1 ]"))?;
    Ok(Some(pid).filter(|pid| !pid.is_empty()))
}

fn signal_daemon(cluster: &Cluster, node: usize, signal: &str) -> Result<()> {
    cluster.sh(node, &format!("systemctl kill --kill-whom=main -s {signal} holond")).map(drop)
}

/// The service, with the node and the PID of its current run.
struct Service {
    job: u32,
    node: usize,
    pid: String,
}

impl Service {
    fn start(cluster: &Cluster, node: usize) -> Result<Self> {
        let options = "--name fenced --restart always --addr 10.77.0.117/24";
        let job = cluster.run_as_root(node, &format!("--on node{node} {options} -- {SERVICE}"))?;
        let pid = eventually("the service to start", SOON, || pid_of(cluster, node, SERVICE))?;
        Ok(Self { job, node, pid })
    }

    fn is_running(&self, cluster: &Cluster) -> Result<bool> {
        Ok(pid_of(cluster, self.node, SERVICE)?.as_ref() == Some(&self.pid))
    }

    /// Waits for a run on another node.
    fn successor(&self, cluster: &Cluster) -> Result<Self> {
        eventually("the service to restart on another node", SOON * 2, || {
            for node in (1..=3).filter(|node| *node != self.node) {
                if let Some(pid) = pid_of(cluster, node, SERVICE)? {
                    return Ok(Some(Self { job: self.job, node, pid }));
                }
            }
            Ok(None)
        })
    }

    /// Checks that the old home's return leaves this run alone, and stops the service.
    fn outlast(self, cluster: &Cluster, old: &Self) -> Result<()> {
        (1..=3).try_for_each(|node| cluster.sees_up(node, 3))?;
        let home = format!("node{}", self.node);
        eventually("the old home to learn of the new run", SOON, || {
            let row = cluster.json(old.node, &format!("job show {}", self.job))?;
            Ok((row["home"] == *home && row["state"] == "running").then_some(()))
        })?;
        ensure!(self.is_running(cluster)?, "the old home's return has ended the new run");
        ensure!(pid_of(cluster, old.node, SERVICE)?.is_none(), "the old home runs it again");
        kill(cluster, self.job)
    }
}

fn kill(cluster: &Cluster, job: u32) -> Result<()> {
    cluster.sh(2, &format!("clusterctl job kill {job}"))?;
    eventually(&format!("the end of job {job}"), SOON, || {
        Ok((cluster.json(2, &format!("job show {job}"))?["state"] == "ended").then_some(()))
    })
}

/// One voter upholds the lease. When that one stops hearing the home too, only the service dies.
fn cut_link(cluster: &mut Cluster) -> Result<()> {
    let old = Service::start(cluster, 3)?;
    let ordinary = cluster.run(3, &format!("--on node3 -- {OTHER}"))?;
    between(cluster, 1, 3, down())?;
    cluster.sees_up(3, 2)?;
    ensure!(old.is_running(cluster)?, "the loss of one link has fenced the service");
    cluster.instance().link(3, 2, down())?;
    let new = old.successor(cluster)?;
    ensure!(!old.is_running(cluster)?, "the service runs on node3 and node{}", new.node);
    pid_of(cluster, 3, OTHER)?.context("a job that is not restartable was killed")?;
    cluster.instance().link_clear()?;
    new.outlast(cluster, &old)?;
    kill(cluster, ordinary)
}

/// The module alone ends the service, its address, and its part of another home's job.
fn stopped_daemon(cluster: &mut Cluster) -> Result<()> {
    const SEND: &str = "nsenter -n -t $(systemctl show -P MainPID fence-probe) \
                        bash -c 'echo >/dev/udp/10.77.0.2/9'";
    let old = Service::start(cluster, 1)?;
    let guest = cluster.run(2, &format!("--on node2 --no-balance --restart exec -- {OTHER}"))?;
    cluster.migrate(&cluster.find(2, guest, OTHER)?, 1)?;
    let init = cluster.sh(1, &format!("cat /run/holon/jobs/{guest}.0.pid"))?;
    cluster.sh(1, &format!("test -e /proc/{init}/root"))?;
    let namespace = format!("NetworkNamespacePath=/proc/{}/ns/net", old.pid);
    cluster.sh(1, &format!("systemd-run -u fence-probe -p Type=exec -p {namespace} sleep 1d"))?;
    cluster.sh(1, SEND)?;

    signal_daemon(cluster, 1, "STOP")?;
    [2, 3].into_iter().try_for_each(|peer| between(cluster, 1, peer, down()))?;
    let new = old.successor(cluster)?;
    ensure!(!old.is_running(cluster)?, "the service runs on node1 and node{}", new.node);
    eventually("node1 to end its part of node2's job", SOON, || {
        Ok(cluster
            .capture(1, &format!("! test -e /proc/{init}/root"))?
            .status
            .success()
            .then_some(()))
    })?;
    cluster.instance().link_clear()?;
    ensure!(!cluster.capture(1, SEND)?.status.success(), "node1 still uses the address");
    cluster.sh(1, "systemctl stop fence-probe")?;
    signal_daemon(cluster, 1, "CONT")?;
    new.outlast(cluster, &old)?;
    kill(cluster, guest)
}

/// The node's clock stands still, so its lease seems valid when it resumes and reconnects.
fn paused(cluster: &mut Cluster) -> Result<()> {
    let old = Service::start(cluster, 3)?;
    // Otherwise the daemon would end the old run when it learns of the new one.
    signal_daemon(cluster, 3, "STOP")?;
    cluster.instance().pause(3)?;
    let new = old.successor(cluster);
    cluster.instance().resume(3)?;
    let new = new?;
    eventually("node3's module to kill the old run", SOON, || {
        Ok((!old.is_running(cluster)?).then_some(()))
    })?;
    cluster.sh(3, &format!("date -s @{}", cluster.sh(1, "date +%s.%N")?))?;
    signal_daemon(cluster, 3, "CONT")?;
    new.outlast(cluster, &old)
}
