//! Remote swap returns the right pages, reports where they are, and respects a job's limit.

pub(super) mod faults;
pub(super) mod holders;
pub(super) mod memory;

use anyhow::{ensure, Result};

use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};
use crate::support::counters;
use crate::support::swap::{blast_names, holds_nothing, lend_on, Swapped, MIB, PAGES};

/// A job's pages are evicted to node2 and fetched again, and all nodes report them correctly. A
/// process outside any job keeps its pages.
pub(crate) fn round_trip(cluster: &mut Cluster) -> Result<()> {
    lend_on(cluster, &[2])?;
    // This process starts before the job, so its pages are colder.
    let alone =
        "systemd-run -q --collect --unit alone -p StandardOutput=truncate:/home/user/alone.out";
    cluster.sh(1, &format!("{alone} {PROGRAMS}/touch {MIB}"))?;
    eventually("who is of no job to be ready", SOON, || {
        let said = cluster.sh(1, "cat /home/user/alone.out 2>/dev/null; true")?;
        Ok(said.contains("ready").then_some(()))
    })?;
    let swapped = Swapped::begin(cluster, "/home/user/swap.out")?;
    let at_rest = [references_at_rest(cluster, 1)?, references_at_rest(cluster, 2)?];
    swapped.evict(cluster)?;
    let of_no_job = "[.processes[] | select(.process == null)] | length";
    let line = format!("clusterctl blast node2 -o json | jq '{of_no_job}'");
    ensure!(cluster.sh(1, &line)? == "0", "pages of who is of no job went");
    cluster.sh(1, "systemctl stop alone")?;
    for (node, at_rest) in [1, 2].into_iter().zip(at_rest) {
        let now = references(cluster, node)?;
        ensure!(now > at_rest, "node{node}'s module has {now} references, at rest {at_rest}");
    }
    let (away, held) = (cluster.memory(3, 1)?.swapped_bytes, cluster.memory(3, 2)?.held_bytes);
    ensure!(held >= away, "node1 has {away} bytes away, node2 holds {held}");
    ensure!(cluster.memory(3, 3)?.held_bytes == 0, "node3 holds pages though it lends nothing");
    ensure!(blast_names(cluster, 3, 2, &swapped.id)?, "blast node2 does not name {}", swapped.id);
    ensure!(!blast_names(cluster, 2, 3, &swapped.id)?, "blast node3 names {}", swapped.id);
    let shown = cluster.alive(2, &swapped.id)?;
    ensure!(shown.remote_bytes >= swapped.gone_min, "ps shows {} remote bytes", shown.remote_bytes);
    swapped.is_intact(cluster)?;
    swapped.has_no_loss(cluster)?;
    swapped.end(cluster)?;
    has_former_names(cluster)?;
    holds_nothing(cluster, 2)
}

/// The former names of the sysctl directories still work as aliases.
fn has_former_names(cluster: &Cluster) -> Result<()> {
    for (former, name) in [("lodge/pack", "swap/pack"), ("memory/stream", "postcopy/stream")] {
        let line =
            format!("cd /proc/sys/holon && echo 0 >{former} && cat {name} && echo 1 >{name}");
        ensure!(cluster.sh(1, &line)? == "0", "{former} does not set {name}");
        ensure!(
            cluster.sh(1, &format!("cat /proc/sys/holon/{former}"))? == "1",
            "{former} does not show {name}"
        );
    }
    Ok(())
}

/// How many references to a node's module there are.
fn references(cluster: &Cluster, node: usize) -> Result<u64> {
    Ok(cluster.sh(node, "cat /sys/module/holon/refcnt")?.parse()?)
}

/// The reference count once only holonfs uses the module, and its workers have exited.
fn references_at_rest(cluster: &Cluster, node: usize) -> Result<u64> {
    eventually(&format!("nothing to be held on node{node}"), SOON, || {
        let line = "grep -Eqx 'nothing|trees [0-9]+' /proc/sys/holon/held && ! pgrep -x holon-tree";
        Ok(cluster.capture(node, line)?.status.success().then_some(()))
    })?;
    references(cluster, node)
}

/// Eviction stops at `job_max_mb`, and resumes when the limit is lifted.
pub(crate) fn job_limit(cluster: &mut Cluster) -> Result<()> {
    const LIMIT_MIB: u64 = 2;
    lend_on(cluster, &[2])?;
    let knob = |name: &str, value: u64| {
        cluster.sh(1, &format!("sysctl -qw holon.swap.{name}={value}")).map(drop)
    };
    let met = || counters::read(cluster, 1, "swap/job_limit_met");
    knob("job_max_mb", LIMIT_MIB)?;
    let before = met()?;
    let swapped = Swapped::begin(cluster, "/home/user/swap-limit.out")?;
    eventually("the limit to hold pages back", SOON, || {
        knob("force_pages", PAGES)?;
        Ok((met()? > before).then_some(()))
    })?;
    let far = cluster.sh(1, "awk '{ print $2 }' /proc/sys/holon/swap/owner")?.parse::<u64>()?;
    let most = LIMIT_MIB << 8;
    ensure!(far > 0 && far <= most, "{far} pages of a job are away that may have {most}");
    knob("job_max_mb", 0)?;
    swapped.evict(cluster)?;
    swapped.is_intact(cluster)?;
    swapped.end(cluster)?;
    holds_nothing(cluster, 2)
}
