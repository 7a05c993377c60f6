//! A member that forges messages affects only the processes that have state on it.

use std::time::Duration;

use anyhow::{ensure, Result};

use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};
use crate::support::network::{bad_datagrams, PORT};
use crate::support::swap::{lend_on, Swapped, MIB, SWAP_IN_MAX, VERIFY};
use crate::support::{counters, counting};

/// The number of forged datagrams, and the time limit for sending them.
const ATTACKS: u64 = 3_000;
const RUN: Duration = Duration::from_secs(300);

/// node3 sends node1 datagrams of their session with one field changed and a valid checksum, while
/// each holds pages of the other. Only processes with state on node3 may be harmed.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    lend_on(cluster, &[])?;
    let other = Swapped::begin_on(cluster, 2, "/home/user/attacked-other.out", MIB)?;
    let own = Swapped::begin_on(cluster, 3, "/home/user/attacked-own.out", MIB)?;
    [&other, &own].into_iter().try_for_each(|swapped| swapped.evict(cluster))?;
    let counting = cluster.run(
        2,
        &format!("--no-balance -- {}", counting::idle_command("/home/user/attacked.out")),
    )?;
    lend_on(cluster, &[3])?;
    let hurt = Swapped::begin(cluster, "/home/user/attacked-hurt.out")?;
    hurt.evict(cluster)?;
    attack(cluster, [&hurt, &own])?;
    other.look(cluster)?;
    other.said(cluster, "intact", SWAP_IN_MAX)?;
    // The sessions with node3 are unusable now, so the node is replaced.
    cluster.kill(3)?;
    cluster.sees_up(1, 2)?;
    counting::finished(cluster, 2, counting, "/home/user/attacked.out")?;
    other.has_no_loss(cluster)?;
    other.end(cluster)?;
    // A forged message about its pages may have killed it already.
    cluster.capture(1, &format!("clusterctl job kill {} -s KILL", hurt.job))?;
    cluster.ended(1, hurt.job, SOON)?;
    cluster.start(3)
}

/// Sends the forged datagrams while the pages of both jobs are evicted and fetched.
fn attack(cluster: &Cluster, moving: [&Swapped; 2]) -> Result<()> {
    let refused = || counters::read(cluster, 1, "swap/refused_messages");
    let (before, messages) = (bad_datagrams(cluster)?, refused()?);
    let line = format!("{PROGRAMS}/holon-attack 10.77.0.3 10.77.0.1 {PORT} {ATTACKS}");
    let mut attack = cluster.begin(3, &format!("timeout {} {line}", 10 * RUN.as_secs()))?;
    eventually("the attack to end", RUN, || {
        for swapped in moving {
            swapped.force(cluster)?;
            // A forged message about its pages may have killed it already.
            let _ = cluster.capture(swapped.owner, VERIFY)?;
        }
        Ok(attack.has_ended()?.then_some(()))
    })?;
    moving.into_iter().try_for_each(|swapped| swapped.rest(cluster))?;
    let ended = attack.finish()?;
    let said = String::from_utf8_lossy(&ended.stdout);
    ensure!(ended.status.success(), "{}: {said}", ended.status);
    print!("{said}");
    // The forgeries must include session frames, and page requests or page fragments.
    let is_both =
        said.contains("kind 2 ") && (said.contains("kind 6 ") || said.contains("kind 7 "));
    ensure!(is_both, "not enough was said: {said}");
    let bad = bad_datagrams(cluster)? - before;
    ensure!(bad >= ATTACKS / 8, "of {ATTACKS} datagrams only {bad} were refused: {said}");
    ensure!(refused()? > messages, "no message was refused: {said}");
    Ok(())
}
