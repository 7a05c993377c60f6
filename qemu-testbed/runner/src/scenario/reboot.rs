//! A node is rebooted or halted without having been drained first.

use anyhow::{ensure, Context, Result};

use crate::instance::control::Boot;
use crate::instance::ready;
use crate::place;
use crate::process::quote;
use crate::support::cluster::{eventually, exit, Cluster, SOON};
use crate::support::counters::{self, until_changed, STARTED};
use crate::support::counting;
use crate::support::homes::{field, Worker};
use crate::support::reboots::{console, go_down, DOWN};
use crate::switch::Faults;

/// The timeout of the drain at shutdown. It always expires, because one process cannot move.
const DRAIN_S: u64 = 100;
const HALTED: &str = "reboot: System halted";
/// What a shutdown says every 10 s while it waits beyond its deadline.
const OVERTIME: &str = "memory is still being transferred";
/// A program that leaves its memory alone until it gets SIGUSR1, and then checks it.
const HOLDER: &str = "import signal
memory = b'x' * (96 << 20)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
print('ready', flush=True)
signal.sigwait([signal.SIGUSR1])
assert memory.count(b'x') == len(memory)";
const OUT: &str = "/home/user/reboot.out";
const AGAIN: &str = "/home/user/again.out";
const LOCAL: &str = "/home/user/local.out";
const FIXED: &str = "/home/user/fixed.out";

/// node2 reboots in time although one of its processes ignores SIGTERM. A movable guest and a
/// restartable job continue elsewhere, and an unmovable guest is restarted at home. An ordinary job
/// of node2 is displaced, and returns when the node has rejoined.
pub(crate) fn reboot(cluster: &mut Cluster) -> Result<()> {
    let fixed = fixed_guest(cluster)?;
    let job = cluster.run(1, &format!("-- {}", counting::idle_command(OUT)))?;
    let id = cluster.find(1, job, "counter")?;
    cluster.migrate(&id, 2)?;
    let stubborn = cluster.run(2, "-t -- sh -c 'trap \"\" TERM HUP; exec sleep 100000'")?;
    cluster.find(2, stubborn, "sleep")?;
    let local = cluster.run(2, &format!("-- {}", counting::idle_command(LOCAL)))?;
    cluster.find(2, local, "counter")?;
    let again = format!("--restart exec -- {}", counting::idle_command(AGAIN));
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

/// A shutdown meets its own time limit, and then systemd's.
pub(crate) fn out_of_time(cluster: &mut Cluster) -> Result<()> {
    past_deadline(cluster)?;
    killed_by_systemd(cluster)
}

/// Starts [`HOLDER`] on node1, and moves it with all its memory. Returns the job and the process.
fn holder_on(cluster: &Cluster, node: usize) -> Result<(u32, String)> {
    let job = cluster.run(1, &format!("--no-balance -- python3 -S -c {}", quote(HOLDER)))?;
    let is_ready = format!("grep -q ready /var/log/holon/job-{job}.out");
    eventually("the memory to be filled", SOON, || Ok(cluster.sh(1, &is_ready).ok()))?;
    let id = cluster.find(1, job, "python3")?;
    cluster.migrate(&id, node)?;
    cluster.fetched(1, &id)?;
    Ok((job, id))
}

/// At the deadline of node2's shutdown, one process has left but still fetches its memory, and the
/// move of another has not committed. The node waits for that memory, and cancels that move.
fn past_deadline(cluster: &mut Cluster) -> Result<()> {
    /// These reminders outlast the time that the shutdown command allows a silent daemon.
    const REMINDERS: usize = 6;
    let ((left_job, left), (late_job, late)) = (holder_on(cluster, 2)?, holder_on(cluster, 3)?);
    // At this rate, a holder's memory takes more than three minutes.
    let slow = Faults { rate_mbit: 4, ..Faults::default() };
    cluster.instance().link(3, 2, slow)?;
    cluster.migrate(&late, 2)?;
    // This move waits for the memory of the previous one.
    let started = until_changed(STARTED, counters::read(cluster, 2, STARTED)?);
    let moving = cluster.begin(1, &format!("clusterctl migrate {late} --to node1"))?;
    cluster.sh(2, &started)?;
    cluster.instance().link(2, 1, slow)?;
    cluster.migrate(&left, 1)?;

    let before = console(cluster)?.len();
    let count = |cluster: &mut Cluster, text: &str| {
        anyhow::Ok(String::from_utf8_lossy(&console(cluster)?[before..]).matches(text).count())
    };
    cluster
        .sh(2, "sed -i 's/^shutdown_drain_s = .*/shutdown_drain_s = 1/' /etc/holon/nodes.toml")?;
    // The connection may close before the status arrives.
    cluster.capture(2, "systemctl halt")?;
    eventually("node2 to wait, or to halt", DOWN, || {
        Ok((count(cluster, OVERTIME)? >= REMINDERS || count(cluster, HALTED)? != 0).then_some(()))
    })?;
    cluster.instance().link_clear()?;
    eventually("node2 to halt", DOWN, || Ok((count(cluster, HALTED)? != 0).then_some(())))?;
    let reminders = count(cluster, OVERTIME)?;
    cluster.kill(2)?;
    cluster.start(2)?;

    let moved = moving.finish()?;
    let check = format!("clusterctl job kill {left_job} -s USR1; clusterctl job wait {left_job}");
    cluster.sh(1, &check).context("the process that had left has lost memory")?;
    ensure!(reminders >= REMINDERS, "the memory came too early, after {reminders} reminders");
    let is_cancelled = String::from_utf8_lossy(&moved.stderr).contains("(aborted)");
    ensure!(is_cancelled, "the move that had not committed gave {moved:?}");
    cluster.ended(1, late_job, SOON)
}

/// systemd kills the shutdown command of node2 at its timeout. The guest that is left there counts
/// as lost, and is restarted. An orphan whose surrogate is there counts as lost too.
fn killed_by_systemd(cluster: &mut Cluster) -> Result<()> {
    const DROP_IN: &str = "/run/systemd/system/holond-shutdown.service.d";
    const HANGS: &str = r"[Service]\nExecStop=\nExecStop=/bin/sleep 1000\nTimeoutStopSec=15\n";
    let job = cluster.run(1, "--restart exec -- sleep 1000")?;
    cluster.migrate(&cluster.find(1, job, "sleep")?, 2)?;
    let orphaned = orphan_from_node2(cluster)?;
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
    cluster.start(2)?;
    cluster.ended(1, orphaned, SOON)?;
    let waited = cluster.capture(1, &format!("clusterctl job wait {orphaned}"))?;
    ensure!(waited.status.code() == Some(exit::NODE_LOST), "the orphan's job gave {waited:?}");
    Ok(())
}

/// A job of node1 whose command has succeeded on node2, and has left a child that is now on node3.
fn orphan_from_node2(cluster: &Cluster) -> Result<u32> {
    let job = cluster.run(1, "--no-balance -- sh -c 'trap : USR1; sleep 2000; sleep 3000 &'")?;
    cluster.find(1, job, "sleep 2000")?;
    let shell = cluster.find(1, job, "sh")?;
    cluster.migrate(&shell, 2)?;
    cluster.sh(1, &format!("clusterctl job kill {job} -s USR1"))?;
    eventually("the shell to exit", SOON, || {
        Ok(cluster.process(1, &shell)?.is_none().then_some(()))
    })?;
    cluster.migrate(&cluster.find(1, job, "sleep 3000")?, 3)?;
    Ok(job)
}

/// A restartable job of node1 whose process is on node2 and has to stay there.
fn fixed_guest(cluster: &Cluster) -> Result<u32> {
    let job = cluster.run(1, &format!("--restart exec -- {}", counting::idle_command(FIXED)))?;
    let id = cluster.find(1, job, "counter")?;
    cluster.migrate(&id, 2)?;
    cluster.sh(2, "chrt -f -p 1 $(pgrep -x counter)")?;
    let why = cluster.sh(1, &format!("clusterctl explain {id}; true"))?;
    ensure!(why.contains("realtime"), "{id} can move: {why}");
    let limit = format!("s/^shutdown_drain_s = .*/shutdown_drain_s = {DRAIN_S}/");
    cluster.sh(2, &format!("sed -i '{limit}' /etc/holon/nodes.toml"))?;
    Ok(job)
}
