//! A member that forges messages affects only the processes that have state on it.

use std::time::Duration;

use anyhow::{ensure, Result};

use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};
use crate::support::network::{bad_datagrams, PORT};
use crate::support::swap::{lend_on, Swapped, MIB, SWAP_IN_MAX, VERIFY};
use crate::support::{counters, counting};

/// Datagrams that the hostile node says, and until it has.
const ATTACKS: u64 = 3_000;
const RUN: Duration = Duration::from_secs(300);

/// Node3 turns hostile: it has a session with node1 and says all that it has to say with one thing
/// changed and the checksum right, while each holds pages of the other and is asked for them. Who
/// has to do with it may be hurt, and nobody else.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    lend_on(cluster, &[])?;
    let other = Swapped::begin_on(cluster, 2, "/home/user/attacked-other.out", MIB)?;
    let own = Swapped::begin_on(cluster, 3, "/home/user/attacked-own.out", MIB)?;
    [&other, &own].into_iter().try_for_each(|swapped| swapped.evict(cluster))?;
    let counting =
        cluster.run(2, &format!("-- {}", counting::idle_command("/home/user/attacked.out")))?;
    lend_on(cluster, &[3])?;
    let hurt = Swapped::begin(cluster, "/home/user/attacked-hurt.out")?;
    hurt.evict(cluster)?;
    attack(cluster, [&hurt, &own])?;
    other.look(cluster)?;
    other.said(cluster, "intact", SWAP_IN_MAX)?;
    // What is left of the sessions with such a node is of no use to anybody: its power is cut.
    cluster.kill(3)?;
    cluster.sees_up(1, 2)?;
    counting::finished(cluster, 2, counting, "/home/user/attacked.out")?;
    other.has_no_loss(cluster)?;
    other.end(cluster)?;
    // It may have died of what node3 said of its pages.
    cluster.capture(1, &format!("clusterctl job kill {} -s KILL", hurt.job))?;
    cluster.ended(1, hurt.job, SOON)?;
    cluster.start(3)
}

/// The attack itself, while the pages of these two go and come.
fn attack(cluster: &Cluster, moving: [&Swapped; 2]) -> Result<()> {
    let refused = || counters::read(cluster, 1, "swap/refused_messages");
    let (before, messages) = (bad_datagrams(cluster)?, refused()?);
    let line = format!("{PROGRAMS}/holon-attack 10.77.0.3 10.77.0.1 {PORT} {ATTACKS}");
    let mut attack = cluster.begin(3, &format!("timeout {} {line}", 10 * RUN.as_secs()))?;
    eventually("the attack to end", RUN, || {
        for swapped in moving {
            swapped.force(cluster)?;
            // It may have died of what node3 said of its pages.
            let _ = cluster.capture(swapped.owner, VERIFY)?;
        }
        Ok(attack.has_ended()?.then_some(()))
    })?;
    moving.into_iter().try_for_each(|swapped| swapped.rest(cluster))?;
    let ended = attack.finish()?;
    let said = String::from_utf8_lossy(&ended.stdout);
    ensure!(ended.status.success(), "{}: {said}", ended.status);
    // Frames of the session; requests for pages or parts of them, whichever came first.
    let is_both =
        said.contains("kind 2 ") && (said.contains("kind 6 ") || said.contains("kind 7 "));
    ensure!(is_both, "not enough was said: {said}");
    let bad = bad_datagrams(cluster)? - before;
    ensure!(bad >= ATTACKS / 8, "of {ATTACKS} datagrams only {bad} were refused: {said}");
    ensure!(refused()? > messages, "no message was refused: {said}");
    Ok(())
}
