//! Remote swap when a holder fails, is drained, or runs short of memory.

use anyhow::{bail, ensure, Result};

use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::module::reload;
use crate::support::network::between;
use crate::support::swap::{
    blast_names, lend_on, owner_stat, Swapped, ALL_MB, DECLARED_DEAD, SWAP_IN_MAX,
};
use crate::switch::Faults;

/// Pauses a holder, and kills it once a request to it has gone unanswered. The other holder must
/// supply the pages. Returns the node that was killed.
fn dies_midway(cluster: &mut Cluster, swapped: &Swapped) -> Result<usize> {
    for holder in [2, 3] {
        cluster.instance().pause(holder)?;
        let before = owner_stat(cluster, 1, "other_copy")?;
        swapped.look(cluster)?;
        let is_asked =
            eventually("the pages, or one to be asked for in vain", SWAP_IN_MAX, || {
                if owner_stat(cluster, 1, "other_copy")? > before {
                    return Ok(Some(true));
                }
                let said = cluster.sh(1, &format!("cat {}", swapped.output))?;
                Ok(said.contains("intact").then_some(false))
            })?;
        if is_asked {
            cluster.kill(holder)?;
            swapped.said(cluster, "intact", SWAP_IN_MAX)?;
            swapped.has_no_loss(cluster)?;
            return Ok(holder);
        }
        // All pages came from the other holder, so that one is tried next.
        cluster.instance().resume(holder)?;
        cluster.sees_up(1, cluster.len())?;
        swapped.evict(cluster)?;
    }
    bail!("neither holder was asked for a page")
}

/// A holder is isolated until it is declared dead. A process with a second copy loses nothing. The
/// holder then drops its stale pages, and rejoins after its module is reloaded.
pub(crate) fn given_up(cluster: &mut Cluster) -> Result<()> {
    lend_on(cluster, &[2, 3])?;
    cluster.sh(1, "sysctl -qw holon.swap.copies=2")?;
    let swapped = Swapped::begin(cluster, "/home/user/given-up.out")?;
    let over = swapped.evict(cluster).and_then(|()| cut_off(cluster, &swapped));
    let healed = cluster.instance().link_clear();
    let back = over.and(healed).and_then(|()| takes_part_again(cluster, &swapped));
    cluster.sh(1, "sysctl -qw holon.swap.copies=1")?;
    back?;
    swapped.is_intact(cluster)?;
    swapped.has_no_loss(cluster)?;
    swapped.end(cluster)
}

/// How many times a node was declared dead, according to the events of `node`.
fn verdicts(cluster: &Cluster, node: usize) -> Result<usize> {
    let events = cluster.events(node)?;
    Ok(events.iter().filter(|event| event.kind == "node-given-up").count())
}

fn cut_off(cluster: &mut Cluster, swapped: &Swapped) -> Result<()> {
    let before = verdicts(cluster, 1)?;
    ensure!(cluster.memory(3, 2)?.held_bytes > 0, "node2 holds nothing");
    for other in [1, 3] {
        between(cluster, 2, other, Faults { down: true, ..Faults::default() })?;
    }
    eventually("node2 to be given up", DECLARED_DEAD, || {
        Ok((verdicts(cluster, 1)? > before).then_some(()))
    })?;
    swapped.is_intact(cluster)?;
    swapped.has_no_loss(cluster)
}

fn takes_part_again(cluster: &mut Cluster, swapped: &Swapped) -> Result<()> {
    let incarnation = |cluster: &Cluster| cluster.sh(2, "cat /proc/sys/holon/incarnation");
    let before = incarnation(cluster)?;
    // node2 learns that it was declared dead, and frees the pages that it holds.
    eventually("nothing to keep node2's module but its processes", SOON, || {
        let held = cluster.sh(2, "cat /proc/sys/holon/held")?;
        Ok((!held.contains("held pages")).then_some(()))
    })?;
    reload(cluster, 2, "modprobe holon")?;
    ensure!(incarnation(cluster)? != before, "node2 is the same as before");
    lend_on(cluster, &[2, 3])?;
    swapped.evict(cluster)?;
    eventually("node2 to hold pages again", SOON, || {
        Ok((cluster.memory(1, 2)?.held_bytes > 0).then_some(()))
    })
}

/// node2 runs short of memory and reports that. The pages that it holds move to node3.
pub(crate) fn short(cluster: &mut Cluster) -> Result<()> {
    lend_on(cluster, &[2])?;
    let swapped = Swapped::begin(cluster, "/home/user/holder-short.out")?;
    swapped.evict(cluster)?;
    lend_on(cluster, &[2, 3])?;
    let knob = "/proc/sys/holon/swap/lend_keep_mb";
    let usual = cluster.sh(2, &format!("cat {knob}; echo {ALL_MB} >{knob}"))?;
    let left = eventually("what node2 holds to leave it", SOON, || {
        let holder = cluster.memory(1, 2)?;
        Ok((holder.held_bytes == 0 && holder.short).then_some(()))
    });
    let on = cluster.memory(1, 3);
    let is_named = blast_names(cluster, 3, 2, &swapped.id);
    cluster.sh(2, &format!("echo {usual} >{knob}"))?;
    left?;
    let on = on?.held_bytes;
    ensure!(on > 0, "node3 took nothing over");
    ensure!(!is_named?, "blast node2 still names {}", swapped.id);
    swapped.is_intact(cluster)?;
    swapped.has_no_loss(cluster)?;
    swapped.end(cluster)
}

/// A drain moves a holder's pages to node3 or to their owner, so that it can be powered off.
pub(crate) fn drained(cluster: &mut Cluster) -> Result<()> {
    lend_on(cluster, &[2])?;
    let swapped = Swapped::begin(cluster, "/home/user/swap-drain.out")?;
    swapped.evict(cluster)?;
    lend_on(cluster, &[2, 3])?;
    // It exits with status 0 only if the node can be powered off.
    cluster.sh(3, "clusterctl drain node2 --timeout 4m")?;
    let held = cluster.memory(1, 2)?.held_bytes;
    ensure!(held == 0, "node2 still holds {held} bytes");
    ensure!(!blast_names(cluster, 3, 2, &swapped.id)?, "blast node2 still names {}", swapped.id);
    cluster.kill(2)?;
    cluster.sees_up(1, 2)?;
    swapped.is_intact(cluster)?;
    swapped.end(cluster)?;
    cluster.start(2)?;
    cluster.sh(1, "clusterctl undrain node2")?;
    Ok(())
}

/// With two copies of each page, the failure of a holder loses nothing. There are two copies again
/// after it has rejoined.
pub(crate) fn two_copies(cluster: &mut Cluster) -> Result<()> {
    lend_on(cluster, &[2, 3])?;
    cluster.sh(1, "sysctl -qw holon.swap.copies=2")?;
    let swapped = Swapped::begin(cluster, "/home/user/swap-copies.out")?;
    // Evictions may still be in flight after `evict`, so the sysctl is reset only afterwards.
    let repaired = swapped.evict(cluster).and_then(|()| replace_holder(cluster, &swapped));
    cluster.sh(1, "sysctl -qw holon.swap.copies=1")?;
    repaired?;
    swapped.is_intact(cluster)?;
    swapped.has_no_loss(cluster)?;
    swapped.end(cluster)
}

fn replace_holder(cluster: &mut Cluster, swapped: &Swapped) -> Result<()> {
    ensure!(!blast_names(cluster, 1, 2, &swapped.id)?, "blast node2 names {}", swapped.id);
    let died = dies_midway(cluster, swapped)?;
    cluster.start(died)?;
    swapped.evict(cluster)?;
    eventually("the copies to be made again", DECLARED_DEAD, || {
        let (owner, holder) = (cluster.memory(1, 1)?, cluster.memory(1, died)?);
        let is_repaired = owner.swapped_bytes == 0 || owner.to_repair_bytes == 0;
        Ok((is_repaired && holder.held_bytes >= owner.swapped_bytes).then_some(()))
    })
}
