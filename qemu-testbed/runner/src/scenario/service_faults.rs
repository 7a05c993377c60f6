//! PostgreSQL on a mirror returns by itself from faults of its nodes, disks and network.
//!
//! The faults are independent of each other, and work with the database on either node.

use std::fs;

use anyhow::{ensure, Context, Result};

use crate::instance::control::Boot;
use crate::instance::ready;
use crate::process::quote;
use crate::support::checks;
use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::postgres::database::{self, add_vlan, Database, Fault, ADDRESS, VLAN};
use crate::support::sample::OTHER_HALF;
use crate::support::scenario::{long, Scenario};

pub(crate) const ALL: &[Scenario] = &[
    prepared(long("service-fault-full", |it| survives(it, &[FULL_DISK, LOST_INTERFACE]))),
    prepared(long("service-fault-daemon", |it| survives(it, &[DEAD_DAEMON, LOST_HOME]))),
    prepared(long("service-fault-hung", |it| survives(it, &[HUNG_DISK]))),
    prepared(long("service-fault-absent", |it| survives(it, &[LONG_ABSENCE]))),
    prepared(long("service-fault-standby", |it| survives(it, &[HUNG_STANDBY]))),
    prepared(long("service-fault-power", power)),
];

const FULL_DISK: Fault = ("fault: a full disk", full_disk);
const LOST_INTERFACE: Fault = ("fault: a lost interface", lost_interface);
const DEAD_DAEMON: Fault = ("fault: a dead daemon", dead_daemon);
const LOST_HOME: Fault = ("fault: a power cut of the home", lost_home);
const HUNG_DISK: Fault = ("fault: a hung disk", hung_disk);
const HUNG_STANDBY: Fault = ("fault: a hung disk under the other copy", hung_standby);
const LONG_ABSENCE: Fault = ("fault: a node that returns after a long time", long_absence);
const RESTORED_DISK: Fault = ("fault: a restored disk", restored_disk);
const POWER_CUT: Fault = ("fault: a power cut of all nodes", power_cut);

const FILLER: &str = "/var/tmp/filler";
const HOOK: &str = "/etc/holon/notify";
const NOTIFIED: &str = "/run/notified";

const fn prepared(scenario: Scenario) -> Scenario {
    scenario.prepared_by(database::prepare)
}

/// It starts on node1, which also coordinates the takeovers while it works.
fn survives(cluster: &mut Cluster, faults: &[Fault]) -> Result<()> {
    database::survives(cluster, "service apply --on node1", faults)
}

/// With every other seed, it is `service-examples` that cuts the power of all nodes.
fn power(cluster: &mut Cluster) -> Result<()> {
    let mut faults = vec![RESTORED_DISK];
    faults.extend(OTHER_HALF.of(cluster.seed(), [POWER_CUT]));
    survives(cluster, &faults)
}

/// The database avoids a node whose disk is full, but runs there when no other copy is left. Each
/// of the later failures needs that node's vote.
fn full_disk(db: &mut Database<'_>) -> Result<()> {
    let (full, other) = db.nodes()?;
    fill(db, full)?;
    db.blames(full)?;
    let crash = |db: &mut Database<'_>| db.clusterctl("job kill postgresql -s QUIT").map(drop);
    db.fails_over(crash).context("the server has crashed on the full node")?;

    db.has_two_copies()?;
    fill(db, full)?;
    db.fails_over(|db| db.isolate(other, true)).context("only the full node is left")?;
    db.isolate(other, false)?;

    db.has_two_copies()?;
    fill(db, full)?;
    db.isolate(other, true)?;
    db.writes().context("the full node has lost the other copy")?;
    db.isolate(other, false)?;
    db.cluster.sh(full, &format!("rm {FILLER}")).map(drop)
}

/// Takes all the space that a node has left.
fn fill(db: &Database<'_>, node: usize) -> Result<()> {
    let take = format!("fallocate -l 1T {FILLER}; sync -f {FILLER}; cat /dev/zero >>{FILLER}");
    db.cluster.sh(node, &format!("{take}; [ $(stat -f -c %a /var) -lt 16 ]")).map(drop)
}

/// The clients' network fails on the home. On the next home, its interface is deleted and created,
/// as `ifdown` and `ifup` do.
fn lost_interface(db: &mut Database<'_>) -> Result<()> {
    let (first, second) = db.nodes()?;
    db.fails_over(|db| db.cluster.sh(first, &format!("ip link set {VLAN} down")).map(drop))?;
    db.blames(first)?;
    db.cluster.sh(first, &format!("ip link set {VLAN} up"))?;
    db.settles()?;
    db.cluster.sh(second, &format!("ip link del {VLAN} && {}", add_vlan(second)))?;
    db.writes().context("the interface has been created again")
}

/// The server goes on answering, so it has to be ended without its daemon.
fn dead_daemon(db: &mut Database<'_>) -> Result<()> {
    let (home, _) = db.nodes()?;
    install_hook(db.cluster)?;
    db.fails_over(|db| {
        db.cluster.sh(home, "systemctl stop holond")?;
        is_doubted(db, home)
    })?;
    db.cluster.sh(home, "systemctl start holond")?;
    db.settles()?;
    has_notified(db.cluster, &format!("postgresql node{home} node{}", 3 - home))
}

fn install_hook(cluster: &Cluster) -> Result<()> {
    let script = quote(&format!(
        "#!/bin/sh\n[ $HOLON_EVENT != service-failover ] || \
         echo $HOLON_SERVICE $HOLON_FROM $HOLON_TO >>{NOTIFIED}"
    ));
    let install = format!(":>{NOTIFIED} && echo {script} | install -m 755 /dev/stdin {HOOK}");
    (1..=3).try_for_each(|node| cluster.sh(node, &install).map(drop))
}

/// Checks that the hook has run for exactly this failover, on one node, and removes it.
fn has_notified(cluster: &Cluster, failover: &str) -> Result<()> {
    let read = |node| cluster.sh(node, &format!("cat {NOTIFIED}"));
    let lines = eventually("the hook to hear of the failover", 2 * SOON, || {
        let mut lines = (1..=3).map(read).collect::<Result<Vec<_>>>()?;
        lines.retain(|it| !it.is_empty());
        Ok(Some(lines).filter(|it| !it.is_empty()))
    })?;
    ensure!(lines == [failover], "the hook has heard {lines:?} instead of {failover:?}");
    (1..=3).try_for_each(|node| cluster.sh(node, &format!("rm {HOOK} {NOTIFIED}")).map(drop))
}

fn lost_home(db: &mut Database<'_>) -> Result<()> {
    let (home, _) = db.nodes()?;
    db.fails_over(|db| db.cluster.kill(home))?;
    db.cluster.boot(home)
}

/// The packaged health check writes nothing, and keeps passing.
fn hung_disk(db: &mut Database<'_>) -> Result<()> {
    let (home, _) = db.nodes()?;
    with_hung_disk(db, home, |db| db.fails_over(|db| is_doubted(db, home)))
}

/// Every commit waits for that disk until its copy is given up.
fn hung_standby(db: &mut Database<'_>) -> Result<()> {
    let (_, standby) = db.nodes()?;
    with_hung_disk(db, standby, |db| db.writes().and_then(|()| db.blames(standby)))
}

/// Freezes the file system that has a node's state and its copy of the mirror.
fn with_hung_disk(
    db: &mut Database<'_>,
    node: usize,
    act: impl FnOnce(&mut Database<'_>) -> Result<()>,
) -> Result<()> {
    // Both kernels would report the tasks that wait for it, which fails the check of the consoles.
    (1..=2).try_for_each(|it| checks::allow_hung_tasks(db.cluster, it, true))?;
    db.cluster.sh(node, "fsfreeze -f /")?;
    // A failure leaves it frozen, so that the report shows the state under the fault.
    act(db)?;
    db.cluster.sh(node, "fsfreeze -u /")?;
    (1..=2).try_for_each(|it| checks::allow_hung_tasks(db.cluster, it, false))
}

/// Waits until the service is no longer shown as healthy, which must not take a failover, and until
/// `status` names its home.
fn is_doubted(db: &Database<'_>, home: usize) -> Result<()> {
    let row = eventually("the database to lose its health", 3 * SOON, || {
        Ok(Some(db.row()?).filter(|it| it["service"]["health"] != "healthy"))
    })?;
    ensure!(row["home"] == format!("node{home}"), "it was healthy until it had left: {row}");
    db.blames(home)
}

/// While its former home is cut off, the service is replaced, and the cluster forgets it.
fn long_absence(db: &mut Database<'_>) -> Result<()> {
    let ((absent, other), old) = (db.nodes()?, db.row()?["job"].clone());
    db.fails_over(|db| db.isolate(absent, true))?;
    db.restarts(|db| {
        db.clusterctl("service remove postgresql")?;
        db.create("service apply")
    })?;
    // A node remembers 256 ended jobs. One whose address is taken ends before it has a process.
    let start = format!("clusterctl run -d --addr {ADDRESS}/24 -- true");
    let said = db.cluster.sh(3, &format!("seq 260 | xargs -P 2 -I % {start} 2>&1 | tail -n 5"))?;
    // The history of its last home would keep it for 10,000 more jobs of the same user.
    db.cluster.sh(other, "truncate -s 0 /var/lib/holon/history/$(id -u postgres)")?;
    for node in [other, 3] {
        let jobs = db.cluster.json(node, "job list -a")?;
        let jobs = jobs["items"].as_array().context("no list of jobs")?;
        ensure!(jobs.iter().all(|it| it["job"] != old), "node{node} still has job {old}: {said}");
    }

    let (new, instances) = (db.row()?["job"].clone(), db.instances());
    db.isolate(absent, false)?;
    db.has_two_copies()?;
    for node in 1..=3 {
        eventually(&format!("node{node} to list only the new service"), SOON, || {
            let list = db.cluster.json(node, "service list")?;
            let services = list["items"].as_array().context("no list of services")?;
            Ok(services.iter().map(|it| &it["job"]).eq([&new]).then_some(()))
        })?;
    }
    db.writes()?;
    ensure!(db.instances() == instances, "the return of node{absent} has restarted the database");
    Ok(())
}

/// The standby returns from a snapshot of its virtual machine's disk, and then runs the database.
fn restored_disk(db: &mut Database<'_>) -> Result<()> {
    let (home, standby) = db.nodes()?;
    let [disk, snapshot] =
        ["qcow2", "snapshot"].map(|it| db.cluster.instance().config.file(standby, it));
    db.cluster.sh(standby, "sync")?;
    db.cluster.instance().pause(standby)?;
    let copied = fs::copy(&disk, &snapshot);
    db.cluster.instance().resume(standby)?;
    copied.context("cannot copy the disk")?;

    // Unlike pgbench's, these blocks are not written again during the outage, nor by a recovery.
    db.query("create table once as select generate_series(1, 10000) as n")?;
    db.query("checkpoint")?;
    // These take several seconds. A snapshot from the last one would pass for a crashed disk.
    (0..4).try_for_each(|_| db.writes())?;
    db.cluster.kill(standby)?;
    fs::rename(&snapshot, &disk)?;
    db.cluster.instance().start(standby, Boot::Cold)?;
    ready::one(db.cluster.instance(), standby, Boot::Cold)?;
    db.writes()?;
    db.settles()?;

    // A move would take the server's cache along.
    db.clusterctl(&format!("cordon node{home}"))?;
    db.fails_over(|db| db.clusterctl("service restart postgresql").map(drop))?;
    db.clusterctl(&format!("uncordon node{home}"))?;
    let sum = db.query("select sum(n) from once")?;
    ensure!(sum == "50005000", "the rows from after the snapshot add up to {sum:?}");
    db.query("drop table once").map(drop)
}

fn power_cut(db: &mut Database<'_>) -> Result<()> {
    db.restarts(|db| {
        (1..=3).try_for_each(|node| db.cluster.kill(node))?;
        (1..=3).try_for_each(|node| db.cluster.instance().start(node, Boot::Cold))?;
        (1..=3).try_for_each(|node| ready::booted(db.cluster.instance(), node, Boot::Cold))?;
        db.start_clients()
    })
}
