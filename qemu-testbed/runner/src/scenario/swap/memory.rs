//! Runs `swaptest` of `kernel-mod/tests/memory`, and corrupts pages on their holder.

use anyhow::{ensure, Result};

use crate::build;
use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};
use crate::support::module::{failing_allocations, note_slow_cases, reload, SELFTEST, TEST_MAX_S};
use crate::support::network::between;
use crate::support::soak;
use crate::support::swap::{
    holds_nothing, lend_much, lend_on, owner_stat, recall, Swapped, MIB, SWAP_IN_MAX,
};
use crate::switch::Faults;

/// Verifies evicted pages under each memory operation, then with failing allocations, and finally
/// with corruption on the holder.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    lend_on(cluster, &[2, 3])?;
    lend_much(cluster)?;
    let tested = swaptest(cluster, if soak::is_on() { "all" } else { "brief" });
    recall(cluster)?;
    tested?;
    cluster.push(1, &build::selftest_module()?, SELFTEST)?;
    reload(cluster, 1, &format!("insmod {SELFTEST}"))?;
    lend_much(cluster)?;
    let tested = swaptest(cluster, "fails");
    recall(cluster)?;
    holds_nothing(cluster, 2)?;
    holds_nothing(cluster, 3)?;
    let tested = tested.and_then(|()| corruption(cluster)).and_then(|()| holds_nothing(cluster, 1));
    let reloaded = reload(cluster, 1, "modprobe holon");
    tested.and(reloaded)
}

fn swaptest(cluster: &Cluster, what: &str) -> Result<()> {
    let line =
        format!("{} timeout {TEST_MAX_S} {PROGRAMS}/swaptest {what}", failing_allocations(cluster));
    let said = cluster.capture(1, &line)?;
    let (text, more) =
        (String::from_utf8_lossy(&said.stdout), String::from_utf8_lossy(&said.stderr));
    ensure!(
        said.status.success() && !text.contains("FAIL"),
        "swaptest {what}: {}: {text}{more}",
        said.status
    );
    note_slow_cases(&text);
    Ok(())
}

/// The self-test module on node1 corrupts the pages that it holds for node2. Their process survives
/// if node3 has a second copy, and is killed otherwise.
fn corruption(cluster: &mut Cluster) -> Result<()> {
    cluster.sh(2, "sysctl -qw holon.swap.copies=2")?;
    let doubled = corrupt_pages(cluster, &[3], "/home/user/rot-two.out");
    cluster.sh(2, "sysctl -qw holon.swap.copies=1")?;
    let (swapped, misread) = doubled?;
    // Otherwise all pages might be read from node3.
    between(cluster, 2, 3, Faults { down: true, ..Faults::default() })?;
    swapped.look(cluster)?;
    let seen = eventually("damaged content to be seen", SOON, || {
        Ok((owner_stat(cluster, 2, "misread")? > misread).then_some(()))
    });
    cluster.instance().link_clear()?;
    seen?;
    swapped.said(cluster, "intact", SWAP_IN_MAX)?;
    swapped.has_no_loss(cluster)?;
    swapped.end(cluster)?;
    let (swapped, _) = corrupt_pages(cluster, &[], "/home/user/rot-one.out")?;
    swapped.dies_of_loss(cluster)
}

/// Evicts a new job of node2 to node1 and `others`, and corrupts the copies on node1. Also returns
/// the owner's earlier count of corrupt reads.
fn corrupt_pages(
    cluster: &Cluster,
    others: &[usize],
    output: &'static str,
) -> Result<(Swapped, u64)> {
    lend_on(cluster, others)?;
    let swapped = Swapped::begin_on(cluster, 2, output, MIB)?;
    swapped.evict(cluster)?;
    let held = cluster.memory(3, 1)?.held_bytes;
    ensure!(held > 0, "node1 holds nothing");
    let misread = owner_stat(cluster, 2, "misread")?;
    cluster.sh(1, "echo 1 >/proc/sys/holon/swap/rot")?;
    Ok((swapped, misread))
}
