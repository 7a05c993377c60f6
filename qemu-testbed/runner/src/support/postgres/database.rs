//! Takes the packaged PostgreSQL service through a series of faults, under `pgbench`.
//!
//! After each fault it has to answer, to have every transaction that it has ever acknowledged, and
//! to be back on a whole mirror. No instance may ever answer after its successor.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{ensure, Context, Result};
use serde_json::Value;

use super::clients::Clients;
use crate::image::extras;
use crate::process::quote;
use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::volumes;
use crate::ui::Step;

/// The clients reach it over a VLAN, which can fail apart from the cluster's network.
pub(crate) const VLAN: &str = "clients";
pub(crate) const ADDRESS: &str = "10.78.0.120";
const VLAN_UNIT: &str = "/etc/systemd/system/testbed-vlan.service";
const VLAN_LINK: &str = "/etc/systemd/system/sysinit.target.wants/testbed-vlan.service";
const ARCHIVE: &str = "/usr/local/share/database.tar.gz";
const IMAGE: &str = "/var/lib/holon-volumes/postgresql.img";
/// Fewer could be the last ones that were on their way before a fault.
const WRITES: usize = 5;
/// The longest outage, which includes the minute that a daemon gets to recover.
const OUTAGE_MAX: Duration = Duration::from_secs(300);
const BALANCED: &str = "select sum(delta) = (select sum(balance) from accounts) \
    and sum(delta) = (select balance from branch) from history";

/// A name for the log, and a function that causes a fault and removes its cause again.
pub(crate) type Fault = (&'static str, fn(&mut Database<'_>) -> Result<()>);

/// The service, while its clients run.
pub(crate) struct Database<'a> {
    pub(crate) cluster: &'a mut Cluster,
    clients: Clients,
}

/// For `Scenario::prepared_by`.
pub(crate) fn prepare() -> Result<()> {
    archive().map(drop)
}

fn archive() -> Result<PathBuf> {
    extras::result_of("postgresql-17", include_str!("../../../../scenario/database/create.sh"))
}

/// Creates the service with these words of `clusterctl`, and removes it after the faults.
pub(crate) fn survives(cluster: &mut Cluster, create: &str, faults: &[Fault]) -> Result<()> {
    let step = Step::start("install PostgreSQL and fill its volume");
    set_up(cluster)?;
    step.done();
    let mut database = Database { cluster, clients: Clients::default() };
    database
        .step("start the database", |it| it.create(create).and_then(|()| it.start_clients()))?;
    faults.iter().try_for_each(|(what, fault)| database.step(what, fault))?;
    database.clients.stop();
    let step = Step::start("remove the database and compare its copies");
    tear_down(database.cluster).with_context(|| database.describe())?;
    step.done();
    Ok(())
}

/// The command that creates a node's interface in the VLAN.
pub(crate) fn add_vlan(node: usize) -> String {
    format!(
        "ip link add link eth1 name {VLAN} up mtu 1400 type vlan id 78 && \
         ip address add 10.78.0.{node}/24 dev {VLAN}"
    )
}

fn set_up(cluster: &Cluster) -> Result<()> {
    super::install(cluster)?;
    for node in 1..=3 {
        let add = add_vlan(node);
        let unit = quote(&format!(
            "[Unit]\nDefaultDependencies=no\nAfter=testbed-identity.service\n\
             Before=sysinit.target\n[Service]\nType=oneshot\nExecStart=sh -c \"{add}\""
        ));
        let at_boot = format!("echo {unit} >{VLAN_UNIT} && ln -sf {VLAN_UNIT} {VLAN_LINK}");
        // Only the testbed's own files may be synced for a power cut, so this comes first.
        cluster.sh(node, &format!("{add} && {at_boot} && sync"))?;
    }
    cluster.push(1, &archive()?, ARCHIVE)?;
    cluster.sh(1, &format!("{} 64M", super::CREATE))?;
    let fill = format!(
        "timeout 300 clusterctl run --name fill --restart on-failure --on node1 --uid postgres \
         --volume postgresql -- sh -c 'cd /vol/postgresql && tar -xf {ARCHIVE} && sync -f .'"
    );
    cluster.sh(1, &format!("job=$({fill}) && clusterctl job wait $job --timeout 5m"))?;
    cluster.sh(1, &format!("rm {ARCHIVE}")).map(drop)
}

fn tear_down(cluster: &Cluster) -> Result<()> {
    cluster.sh(3, "timeout 300 clusterctl service remove postgresql")?;
    eventually("the mirror to be idle", SOON, || {
        let idle = "grep 'Connected ro:Secondary/Secondary ds:UpToDate/UpToDate' /proc/drbd";
        Ok(cluster.capture(1, idle)?.status.success().then_some(()))
    })?;
    // The metadata of each copy is at its end.
    let sum =
        |node| cluster.sh(node, &format!("dd if={IMAGE} bs=1M count=60 iflag=direct | cksum"));
    let sums = [sum(1)?, sum(2)?];
    ensure!(sums[0].ends_with(&format!(" {}", 60 << 20)), "the image is too short: {sums:?}");
    ensure!(sums[0] == sums[1], "the mirror is in sync, but its copies differ");
    cluster.sh(3, "clusterctl volume remove postgresql")?;
    let remove = format!("rm -f {IMAGE} {VLAN_UNIT} {VLAN_LINK} && ip link del {VLAN}");
    (1..=3).try_for_each(|node| cluster.sh(node, &remove).map(drop))
}

impl Database<'_> {
    fn step(&mut self, what: &str, act: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let step = Step::start(what);
        let result = act(self).and_then(|()| self.settles()).and_then(|()| self.verify());
        result.with_context(|| format!("{what}\n{}", self.describe()))?;
        step.done();
        Ok(())
    }

    /// Runs `clusterctl` on node3, which has no copy and suffers no fault of its own.
    pub(crate) fn clusterctl(&self, words: &str) -> Result<String> {
        self.cluster.sh(3, &format!("timeout -v {} clusterctl {words}", OUTAGE_MAX.as_secs()))
    }

    /// Creates the service from its packaged file.
    pub(crate) fn create(&self, words: &str) -> Result<()> {
        let file = "/usr/share/holon/services/postgresql.toml";
        self.clusterctl(&format!("{words} -f {file} --addr {ADDRESS}/24")).map(drop)
    }

    pub(crate) fn start_clients(&mut self) -> Result<()> {
        self.clients.start(self.cluster, VLAN, ADDRESS)
    }

    pub(crate) fn query(&self, text: &str) -> Result<String> {
        let psql = "PGCONNECT_TIMEOUT=20 timeout -v 120 /usr/lib/postgresql/17/bin/psql";
        self.cluster.sh(3, &format!("{psql} -h {ADDRESS} -U postgres -XAtc {}", quote(text)))
    }

    /// Its row in `job show`.
    pub(crate) fn row(&self) -> Result<Value> {
        self.cluster.json(3, "job show postgresql")
    }

    /// Its home, and the node with the other copy.
    pub(crate) fn nodes(&self) -> Result<(usize, usize)> {
        super::home(self.cluster).map(|home| (home, 3 - home))
    }

    /// How many instances of the server have answered so far.
    pub(crate) fn instances(&self) -> usize {
        self.clients.answers().instances.len()
    }

    /// Waits until it has acknowledged some more transactions.
    pub(crate) fn writes(&self) -> Result<()> {
        let wanted = self.clients.answers().transactions.len() + WRITES;
        eventually("the database to acknowledge transactions", OUTAGE_MAX, || {
            let answers = self.clients.answers();
            answers.check_succession()?;
            Ok((answers.transactions.len() >= wanted).then_some(()))
        })
    }

    /// Calls `act`, and waits until a new instance answers and has all transactions.
    pub(crate) fn restarts(&mut self, act: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let before = self.instances();
        act(self)?;
        eventually("a new instance of the database to answer", OUTAGE_MAX, || {
            Ok((self.instances() > before).then_some(()))
        })?;
        self.verify()
    }

    /// Like [`Self::restarts`], and it has to be on the other node then.
    pub(crate) fn fails_over(&mut self, act: impl FnOnce(&mut Self) -> Result<()>) -> Result<()> {
        let (home, _) = self.nodes()?;
        self.restarts(act)?;
        ensure!(self.nodes()?.0 != home, "the database has been restarted on node{home} again");
        Ok(())
    }

    pub(crate) fn isolate(&mut self, node: usize, down: bool) -> Result<()> {
        volumes::isolate(self.cluster, node, down)
    }

    /// The alarms of `status` on a node, whose exit status has to agree with them.
    fn alarms(&self, node: usize) -> Result<Vec<String>> {
        let output = self.cluster.capture(node, "clusterctl status -o json")?;
        let status: Value = serde_json::from_slice(&output.stdout)
            .with_context(|| format!("`status` on node{node}: {output:?}"))?;
        let alarms: Vec<String> = serde_json::from_value(status["alarms"].clone())?;
        ensure!(output.status.success() == alarms.is_empty(), "{}: {alarms:?}", output.status);
        Ok(alarms)
    }

    /// Waits until `status` on node3 has an alarm that names a node.
    pub(crate) fn blames(&self, node: usize) -> Result<()> {
        let name = format!("node{node}");
        eventually(&format!("an alarm about {name}"), 2 * SOON, || {
            Ok(self.alarms(3)?.iter().any(|it| it.contains(&name)).then_some(()))
        })
    }

    pub(crate) fn has_two_copies(&self) -> Result<()> {
        eventually("both copies to be current", 3 * SOON, || {
            let volumes = self.cluster.json(3, "volume list")?;
            Ok((volumes["items"][0]["state"] == "ok").then_some(()))
        })
    }

    /// Waits until the service and the cluster are ready for the next fault.
    pub(crate) fn settles(&self) -> Result<()> {
        self.has_two_copies()?;
        eventually("the database to be healthy, without an alarm", 2 * SOON, || {
            let is_healthy = self.row()?["service"]["health"] == "healthy";
            Ok((is_healthy && self.alarms(3)?.is_empty()).then_some(()))
        })
    }

    fn verify(&self) -> Result<()> {
        self.writes()?;
        let answers = self.clients.answers();
        let stored = self.query(&format!("{BALANCED}; select id from history"))?;
        let (is_balanced, ids) = stored.split_once('\n').context("the history is empty")?;
        answers.check_stored(ids)?;
        ensure!(is_balanced == "t", "the balances do not match the history");
        self.clients.answers().check_succession()
    }

    /// What explains a failure. A node may be off or hang.
    fn describe(&self) -> String {
        const NODE: &str = "cat /proc/drbd; df -h /; ip -br address; \
            tail -n 8 $(ls -t /var/log/holon/job-*.out | head -n 1) </dev/null; \
            journalctl -q -u holond -o short-monotonic --no-hostname -n 25 | cut -c-220";
        const CLUSTER: &str = "clusterctl job show postgresql; clusterctl volume list; \
            clusterctl events | tail -n 15; clusterctl status";
        let mut text = format!("clients: {}\n", self.clients.answers().describe());
        for (node, line) in [(1, NODE), (2, NODE), (3, CLUSTER)] {
            let output = self.cluster.capture_within(node, &format!("exec 2>&1; {line}"), 2 * SOON);
            let output = output.map(|it| it.stdout).unwrap_or_default();
            let said = String::from_utf8_lossy(&output);
            text.extend(said.lines().map(|line| format!("node{node}| {line}\n")));
        }
        text
    }
}
