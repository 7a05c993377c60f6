//! A node is rebooted or halted without having been drained first.

use std::fs;
use std::time::Duration;

use anyhow::{ensure, Result};

use crate::instance::control::Boot;
use crate::instance::ready;
use crate::place;
use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::counting;
use crate::support::homes::{field, Worker};

/// The time limit for a shutdown under emulation.
const DOWN: Duration = Duration::from_secs(300);
/// The timeout of the drain at shutdown. It always expires, because one process cannot move.
const DRAIN_S: u64 = 100;
/// The kernel's last message before a reboot.
const RESTARTS: &str = "reboot: Restarting system";
const OUT: &str = "/home/user/reboot.out";
const AGAIN: &str = "/home/user/again.out";
const LOCAL: &str = "/home/user/local.out";
const FIXED: &str = "/home/user/fixed.out";

/// node2 reboots in time although one of its processes ignores SIGTERM. A movable guest and a
/// restartable job continue elsewhere, and an unmovable guest is restarted at home. An ordinary job
/// of node2 is displaced, and returns when the node has rejoined.
pub(crate) fn reboot(cluster: &mut Cluster) -> Result<()> {
    let fixed = fixed_guest(cluster)?;
    let job = cluster.run(1, &format!("-- {}", counting::command(OUT)))?;
    let id = cluster.find(1, job, "counter")?;
    cluster.migrate(&id, 2)?;
    let stubborn = cluster.run(2, "-t -- sh -c 'trap \"\" TERM HUP; exec sleep 100000'")?;
    cluster.find(2, stubborn, "sleep")?;
    let local = cluster.run(2, &format!("-- {}", counting::idle_command(LOCAL)))?;
    cluster.find(2, local, "counter")?;
    let again = format!("--restart exec -- {}", counting::command(AGAIN));
    let again = cluster.run(2, &again)?;
    cluster.find(2, again, "counter")?;

    let said = go_down(cluster)?;
    ensure!(
        said.contains("1 of 1 processes moved"),
        "the console does not tell of the move: {said}"
    );
    ensure!(cluster.alive(1, &id)?.node != "node2", "{id} is still shown on node2");
    let moved = eventually("the restartable job to run elsewhere", SOON, || {
        let mut all = cluster.processes(1)?.into_iter();
        Ok(all.find(|process| process.job == again && process.node != "node2"))
    })?;

    eventually("what could not move to run again at home", DOWN, || {
        let mut all = cluster.processes(1)?.into_iter();
        Ok(all.find(|process| process.job == fixed && process.node == "node1"))
    })?;

    ready::one(cluster.instance(), 2, Boot::Cold)?;
    (1..=cluster.len()).try_for_each(|node| cluster.sees_up(node, cluster.len()))?;
    let cordoned = "clusterctl node list -o json | jq '[.items[] | select(.cordoned)] | length'";
    eventually("node2 to be open again", SOON, || {
        Ok((cluster.sh(1, cordoned)? == "0" && cluster.sh(2, cordoned)? == "0").then_some(()))
    })?;
    cluster.migrate(&id, 2)?;
    eventually("the job that uses the disk of node2 to return", SOON, || {
        let row = cluster.json(1, &format!("job show {local}"))?;
        Ok((row["home"] == "node2" && row["moves"] == 2).then_some(()))
    })?;
    counting::finished(cluster, 2, local, LOCAL)?;
    counting::finished(cluster, 1, job, OUT)?;
    counting::finished(cluster, 1, fixed, FIXED)?;
    let home = if moved.node == "node1" { 1 } else { 3 };
    counting::finished(cluster, home, again, AGAIN)
}

/// Reboots node2, and returns what its console has shown. The boot is still under way afterwards.
fn go_down(cluster: &mut Cluster) -> Result<String> {
    let before = console(cluster)?.len();
    let said = |cluster: &mut Cluster| -> Result<String> {
        Ok(String::from_utf8_lossy(&console(cluster)?[before..]).into_owned())
    };
    // The connection may close before the status arrives.
    cluster.capture(2, "systemctl reboot")?;
    eventually("node2 to go down", DOWN, || Ok(said(cluster)?.contains(RESTARTS).then_some(())))?;
    let said = said(cluster)?;
    // After a reset QEMU keeps the code that it has translated, and each store to such a page is
    // slow. Unpacking the kernel over them can take a quarter of an hour, so use a new QEMU.
    cluster.kill(2)?;
    cluster.instance().start(2, Boot::Cold)?;
    Ok(said)
}

/// With the packaged configuration, a job keeps writing while its node reboots, and returns with
/// its files. One of them is in `/tmp`, which the boot empties.
pub(crate) fn carried(cluster: &mut Cluster) -> Result<()> {
    const FILES: &str = "/home/user/carried.out /tmp/carried.out";
    let program = place::repo().join("qemu-testbed/scenario/drain/append.pl");
    cluster.push(2, &program, "/home/user/append.pl")?;
    let worker = Worker(cluster.run(2, "--cwd /home/user -- perl append.pl carried")?);
    let job = worker.0;
    worker.works(cluster)?;
    go_down(cluster)?;
    worker.works(cluster)?;
    ready::one(cluster.instance(), 2, Boot::Cold)?;
    (1..=cluster.len()).try_for_each(|node| cluster.sees_up(node, cluster.len()))?;
    eventually("the job to return", SOON, || {
        Ok((field(cluster, job, "home")? == "node2").then_some(()))
    })?;
    worker.works(cluster)?;
    let compare = format!(
        "clusterctl job kill {job} -s USR1 && clusterctl job wait {job} && \
         diff --from-file /var/log/holon/job-{job}.out {FILES} && rm {FILES} /home/user/append.pl"
    );
    cluster.sh(2, &compare).map(drop)
}

/// systemd kills the shutdown command of node2 at its timeout. The guest that is left there counts
/// as lost, and is restarted.
pub(crate) fn out_of_time(cluster: &mut Cluster) -> Result<()> {
    const DROP_IN: &str = "/run/systemd/system/holond-shutdown.service.d";
    const HANGS: &str = r"[Service]\nExecStop=\nExecStop=/bin/sleep 1000\nTimeoutStopSec=15\n";
    let job = cluster.run(1, "--restart exec -- sleep 1000")?;
    cluster.migrate(&cluster.find(1, job, "sleep")?, 2)?;
    cluster.sh(2, &format!("mkdir -p {DROP_IN} && printf '{HANGS}' >{DROP_IN}/hangs.conf"))?;
    // The connection may close before the status arrives.
    cluster.capture(2, "systemctl daemon-reload && systemctl halt")?;
    eventually("the guest to run again at home", DOWN, || {
        let row = cluster.json(1, &format!("job show {job}"))?;
        ensure!(row["status"].is_null(), "the job has ended: {row}");
        Ok(cluster.processes(1)?.into_iter().find(|it| it.job == job && it.node == "node1"))
    })?;
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON)?;
    cluster.kill(2)?;
    cluster.start(2)
}

/// A restartable job of node1 whose process is on node2 and has to stay there.
fn fixed_guest(cluster: &Cluster) -> Result<u32> {
    let job = cluster.run(1, &format!("--restart exec -- {}", counting::command(FIXED)))?;
    let id = cluster.find(1, job, "counter")?;
    cluster.migrate(&id, 2)?;
    cluster.sh(2, "chrt -f -p 1 $(pgrep -x counter)")?;
    let why = cluster.sh(1, &format!("clusterctl explain {id}; true"))?;
    ensure!(why.contains("realtime"), "{id} can move: {why}");
    let limit = format!("s/^shutdown_drain_s = .*/shutdown_drain_s = {DRAIN_S}/");
    cluster.sh(2, &format!("sed -i '{limit}' /etc/holon/nodes.toml"))?;
    Ok(job)
}

/// The console log of node2.
fn console(cluster: &mut Cluster) -> Result<Vec<u8>> {
    Ok(fs::read(cluster.instance().config.file(2, "serial.log"))?)
}
