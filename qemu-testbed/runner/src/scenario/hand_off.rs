//! Moves over faulty, slow or cut links, and to a target that fails.

use std::time::Duration;

use anyhow::{ensure, Result};

use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};
use crate::support::counters::{self, until_changed, STARTED};
use crate::support::counting::{self, finished};
use crate::support::network::{between, BAD};
use crate::support::pattern::Pattern;
use crate::switch::Faults;

/// The time limit for fetching all pages over a faulty link.
const RUN: Duration = Duration::from_secs(400);

const PATTERN_MIB: u64 = 8;

/// A link delay that prolongs a hand-off, which takes many round trips.
const SLOW_MS: u64 = 150;

/// A process moves away and back over a link with every kind of fault.
pub(crate) fn bad(cluster: &mut Cluster) -> Result<()> {
    let moved = Pattern::begin(cluster, PATTERN_MIB, "/home/user/bad.out")?;
    let id = &moved.id;
    between(cluster, 1, 2, BAD)?;
    for to in [2, 1] {
        cluster.migrate(id, to)?;
        eventually(&format!("all memory of {id}"), RUN, || {
            let process = cluster.alive(3, id)?;
            Ok((process.remote_bytes == 0).then_some(()))
        })?;
        moved.goes_on(cluster)?;
    }
    cluster.instance().link_clear()?;
    moved.is_right(cluster)
}

/// On a link without loss, pages that only wait in a queue are not requested again.
pub(crate) fn slow(cluster: &mut Cluster) -> Result<()> {
    let job = cluster.run(1, &format!("-- {PROGRAMS}/touch 24"))?;
    let id = cluster.find(1, job, "touch")?;
    eventually("the memory to be touched", SOON, || {
        Ok(cluster.sh(1, &format!("clusterctl job logs {job}"))?.contains("ready").then_some(()))
    })?;
    between(cluster, 1, 2, Faults { rate_mbit: 16, ..Faults::default() })?;
    let before = counters::read(cluster, 1, "postcopy/served_data")?;
    cluster.migrate(&id, 2)?;
    cluster.fetched(3, &id)?;
    let served_mib = (counters::read(cluster, 1, "postcopy/served_data")? - before) / 256;
    cluster.instance().link_clear()?;
    ensure!((24..32).contains(&served_mib), "{served_mib} MiB were served for 24 MiB of memory");
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON)
}

/// The link is cut during a hand-off, for less than the session timeout. Whether or not the move
/// succeeds, the process runs exactly once and loses no output.
pub(crate) fn cut(cluster: &mut Cluster) -> Result<()> {
    // A move by the balancer would be mistaken for the start of the hand-off.
    let counter = counting::command("/home/user/cut.out");
    let job = cluster.run(1, &format!("--no-balance -- {counter}"))?;
    let id = cluster.find(1, job, "counter")?;
    let mut cuts = 0;
    for (to, blind) in [(2, [true, true]), (1, [true, false]), (2, [false, true])] {
        let from = if cluster.alive(3, &id)?.node == "node1" { 1 } else { 2 };
        let before = counters::read(cluster, from, STARTED)?;
        // Over a slow link the hand-off is still under way when its start has been seen.
        between(cluster, 1, 2, Faults { delay_ms: SLOW_MS, ..Faults::default() })?;
        let mut moving = cluster.begin(3, &format!("clusterctl migrate {id} --to node{to}"))?;
        // If the previous move has failed, the process is on the target already.
        if from != to {
            cluster.sh(from, &until_changed(STARTED, before))?;
        }
        let down = Faults { down: true, ..Faults::default() };
        for ((a, b), is_down) in [(1, 2), (2, 1)].into_iter().zip(blind) {
            cluster.instance().link(a, b, if is_down { down } else { Faults::default() })?;
        }
        cuts += usize::from(from != to && !moving.has_ended()?);
        let lines = |cluster: &Cluster| cluster.sh(1, "wc -l </home/user/cut.out");
        // This is long enough to force several retransmissions.
        cluster.sh(3, "sleep 2")?;
        cluster.instance().link_clear()?;
        let _either_way = moving.finish()?;
        let before = lines(cluster)?;
        eventually("the counter to go on", SOON, || {
            Ok((lines(cluster)? != before || cluster.process(3, &id)?.is_none()).then_some(()))
        })?;
    }
    ensure!(cuts > 0, "each hand-off was over before its link was cut");
    finished(cluster, 1, job, "/home/user/cut.out")
}

/// The target dies while a process is handed to it: the process runs on where it was.
pub(crate) fn target_killed(cluster: &mut Cluster) -> Result<()> {
    let job = cluster
        .run(1, &format!("--no-balance -- {}", counting::command("/home/user/target.out")))?;
    let id = cluster.find(1, job, "counter")?;
    // After this round trip node3 has the job's namespaces, so the next move starts at once.
    for node in [3, 1] {
        cluster.migrate(&id, node)?;
        cluster.fetched(1, &id)?;
    }
    // Over a slow link the hand-off is still under way when its start has been seen.
    between(cluster, 1, 3, Faults { delay_ms: 700, ..Faults::default() })?;
    let started = until_changed(STARTED, counters::read(cluster, 1, STARTED)?);
    let moving = cluster.begin(1, &format!("clusterctl migrate {id} --to node3"))?;
    cluster.sh(1, &started)?;
    cluster.kill(3)?;
    cluster.instance().link_clear()?;
    let output = moving.finish()?;
    let said = String::from_utf8_lossy(&output.stderr);
    let is_reported = said.contains(&format!("cannot move {id}"));
    ensure!(!output.status.success() && is_reported, "a move to a dead node gave {output:?}");
    let process = cluster.alive(2, &id)?;
    ensure!(process.node == "node1", "{id} is on {}", process.node);
    finished(cluster, 1, job, "/home/user/target.out")?;
    cluster.start(3)
}
