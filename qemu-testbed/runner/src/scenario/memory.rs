//! A node without a swap device runs out of memory. It must evict pages to other nodes while they
//! have room, and only then use the OOM killer.

pub(super) mod lost;
pub(super) mod refused;

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{as_user, eventually, Cluster, PROGRAMS, SOON};
use crate::support::swap::{lend_much, lend_on, recall, Swapped, ALL_MB};
use crate::support::{counters, soak};

const SWAP: &str = "/proc/sys/holon/swap";
/// Pages that are changed at random once the memory is full.
const CHANGES: u64 = 500;
/// At least this much must be evicted, because the system needs memory besides the program.
const GONE_MIN_MB: u64 = 64;

/// A shell's status for a program that SIGKILL has ended.
const KILLED: i32 = 128 + 9;
const KILLS: &str = "awk '$1 == \"oom_kill\" { print $2 }' /proc/vmstat";
/// The size of an idle job, and how many of its pages must be evicted.
const IDLE_MIB: u64 = 48;
const IDLE_PAGES: u64 = 4096;
/// Memory counts as full if no more than this is available.
const FULL_KB: u64 = 8192;
/// The page cache must also have shrunk to this, unless an allocation has stalled.
const FILES_KB: u64 = 4096;

/// Eviction works even when unevictable memory has taken every free page.
pub(crate) fn exhausted(cluster: &mut Cluster) -> Result<()> {
    lend_on(cluster, &[2, 3])?;
    let swapped = Swapped::begin_of(cluster, "/home/user/exhausted.out", IDLE_MIB)?;
    eventually("Holon's tables", SOON, || {
        Ok((!cluster.sh(1, &format!("cat {SWAP}/owner"))?.is_empty()).then_some(()))
    })?;
    // Eviction stays off until memory is full.
    cluster.sh(1, &format!("echo 0 >{SWAP}/scope"))?;
    let kills = cluster.sh(1, KILLS)?;
    let ran = cluster.capture(1, &format!("{PROGRAMS}/hog {IDLE_PAGES}"));
    cluster.sh(1, &format!("echo 1 >{SWAP}/scope"))?;
    let ran = ran?;
    let said = String::from_utf8_lossy(&ran.stdout);
    ensure!(ran.status.success(), "{}: {said}{}", ran.status, swap_counters(cluster)?);
    let number = |name: &str| -> Result<u64> {
        let word = said.split_whitespace().skip_while(|word| *word != name).nth(1);
        Ok(word.with_context(|| format!("no {name} in: {said}"))?.parse()?)
    };
    ensure!(
        number("available_kb")? <= FULL_KB
            && (number("stalls")? > 0 || number("files_kb")? <= FILES_KB),
        "memory was not full: {said}"
    );
    let killed = cluster.sh(1, KILLS)?;
    ensure!(killed == kills, "{kills} kills for want of memory before, {killed} after: {said}");
    swapped.is_intact(cluster)?;
    swapped.end(cluster)
}

/// node1 is full, and no other node has room. The OOM killer ends the largest program as it would
/// without Holon, pages that were evicted earlier stay intact, and no node hangs.
pub(crate) fn nowhere(cluster: &mut Cluster) -> Result<()> {
    lend_on(cluster, &[2])?;
    let swapped = Swapped::begin(cluster, "/home/user/nowhere.out")?;
    swapped.evict(cluster)?;
    let keep = |cluster: &Cluster, node: usize, mb: &str| {
        cluster.sh(node, &format!("cat {SWAP}/lend_keep_mb; echo {mb} >{SWAP}/lend_keep_mb"))
    };
    let usual = [2, 3].map(|node| keep(cluster, node, &ALL_MB.to_string()));
    cluster.sh(1, &format!("echo 2 >{SWAP}/scope"))?;
    let total = total_mb(cluster)?;
    let ran = cluster.capture(1, &format!("choom -n 1000 -- {PROGRAMS}/workset random {total} 1"));
    for (node, usual) in [2, 3].into_iter().zip(usual) {
        keep(cluster, node, &usual?)?;
    }
    recall(cluster)?;
    let (ran, killed) = (ran?, cluster.sh(1, "dmesg | grep 'Killed process' | tail -n 1")?);
    ensure!(
        ran.status.code() == Some(KILLED) && killed.contains("(workset)"),
        "with memory nowhere it ended with {}, and killed was: {killed}",
        ran.status
    );
    swapped.is_intact(cluster)?;
    swapped.has_no_loss(cluster)?;
    swapped.end(cluster)?;
    (1..=cluster.len()).try_for_each(|node| cluster.sees_up(node, cluster.len()))
}

/// A job that needs more memory than the cluster can give it is the OOM killer's only victim.
///
/// The bystanders allocate all the time, so that one of them is in the OOM notifier while the job
/// exits. Their score makes them the next victims, instead of a service of the node.
pub(crate) fn only_victim(cluster: &mut Cluster) -> Result<()> {
    let rounds: u64 = if soak::is_on() { 3 } else { 1 };
    lend_on(cluster, &[2])?;
    let mb = total_mb(cluster)? / 2;
    let script = as_user(&format!(
        "running=$(mktemp); for i in 1 2 3; do \
           choom -n 300 -- sh -c \"while [ -e $running ]; do /bin/true; done\" & \
         done; \
         clusterctl run --no-balance -- choom -n 1000 -- python3 -S -c \
           'kept = [b\"x\" * ({mb} << 20) for _ in range(4)]'; \
         echo $?; rm $running; wait"
    ));
    let kills: u64 = cluster.sh(1, KILLS)?.parse()?;
    for round in 1..=rounds {
        let waits = counters::read(cluster, 1, "swap/last_calls")?;
        let status = cluster.sh(1, &script)?;
        let victims = cluster.sh(1, "dmesg | grep 'Killed process' | tail -n 4")?;
        ensure!(status == KILLED.to_string(), "the job ended with {status}: {victims}");
        let killed = cluster.sh(1, KILLS)?.parse::<u64>()? - kills;
        ensure!(killed == round, "{killed} processes were killed for {round} jobs: {victims}");
        ensure!(counters::read(cluster, 1, "swap/last_calls")? > waits, "no kill was delayed");
    }
    lend_on(cluster, &[2, 3])
}

/// A process moves off a node without free memory while most of its pages are on a third node.
/// Those pages travel through the source, which must evict them again instead of killing processes.
pub(crate) fn moved_off(cluster: &mut Cluster) -> Result<()> {
    const PROGRAM_MIB: u64 = 128;
    const EVICTED_MIB: u64 = 88;
    lend_on(cluster, &[3])?;
    cluster.sh(3, &format!("echo {} >{SWAP}/lend_max_mb", 2 * PROGRAM_MIB))?;
    let swapped = Swapped::begin_of(cluster, "/home/user/moved-off.out", PROGRAM_MIB)?;
    let kills = cluster.sh(1, KILLS)?;
    // Files in RAM cannot be evicted, so they displace the program.
    cluster.sh(1, "mount --mkdir -t tmpfs -o size=100% ballast /run/ballast")?;
    let available = "$(awk '$1 == \"MemAvailable:\" { print $2 }' /proc/meminfo)";
    cluster.sh(1, &format!("fallocate -l {available}K /run/ballast/first"))?;
    let moved = eventually("the program's pages to be evicted", SOON * 3, || {
        cluster.sh(1, "fallocate -l 16M $(mktemp /run/ballast/XXXXXX)")?;
        Ok((cluster.memory(3, 1)?.swapped_bytes >= EVICTED_MIB << 20).then_some(()))
    })
    .and_then(|()| cluster.migrate(&swapped.id, 2))
    .and_then(|()| cluster.fetched(2, &swapped.id));
    cluster.sh(1, "umount /run/ballast")?;
    let killed = cluster.sh(1, "dmesg | grep 'Killed process' | tail -n 3")?;
    ensure!(cluster.sh(1, KILLS)? == kills, "the OOM killer has run: {killed}");
    moved?;
    swapped.is_intact(cluster)?;
    swapped.end(cluster)?;
    lend_on(cluster, &[2, 3])
}

/// All of node1's memory.
fn total_mb(cluster: &Cluster) -> Result<u64> {
    let line = "awk '$1 == \"MemTotal:\" { print int($2 / 1024) }' /proc/meminfo";
    Ok(cluster.sh(1, line)?.parse()?)
}

/// The swap and page pool counters of node1, for an error message.
fn swap_counters(cluster: &Cluster) -> Result<String> {
    cluster
        .sh(1, &format!("cd {SWAP}; grep . [a-k]* [m-z]*; cat ../postcopy/pool* 2>/dev/null; true"))
}

/// A program allocates as much memory as its node has in total, changes it and verifies it.
pub(crate) fn full(cluster: &mut Cluster) -> Result<()> {
    ensure!(cluster.sh(1, "tail -n +2 /proc/swaps")?.is_empty(), "node1 has swap");
    lend_much(cluster)?;
    let number =
        |cluster: &Cluster, line: &str| -> Result<u64> { Ok(cluster.sh(1, line)?.parse()?) };
    let locked = "awk '$1 == \"VmLck:\" { print $2 }' /proc/$(pgrep -o holond)/status";
    ensure!(number(cluster, locked)? > 0, "the daemon's memory may be taken from it");
    let evicted = format!("cat {SWAP}/pages_evicted");
    let total_mb = total_mb(cluster)?;
    let before = number(cluster, &evicted)?;
    let asked = format!("cat {SWAP}/reclaim_asked");
    let asked_before = number(cluster, &asked)?;
    cluster.sh(1, &format!("echo 2 >{SWAP}/scope"))?;
    let ran = cluster.capture(1, &format!("{PROGRAMS}/workset random {total_mb} {CHANGES}"));
    // Pages of system processes have been evicted too.
    recall(cluster)?;
    let ran = ran?;
    let said = String::from_utf8_lossy(&ran.stdout);
    let killed = cluster.sh(1, "dmesg | grep -iE 'oom-kill|out of memory' | tail -n 3; true")?;
    ensure!(
        killed.is_empty(),
        "there was a kill for want of memory: {killed}{}",
        swap_counters(cluster)?
    );
    ensure!(
        ran.status.success() && said.starts_with("done"),
        "{total_mb} MB on a node that has as much in all: {}: {said}",
        ran.status
    );
    let went_mb = (number(cluster, &evicted)? - before) * 4096 / 1_048_576;
    ensure!(went_mb >= GONE_MIN_MB, "only {went_mb} MB went elsewhere");
    let asked = number(cluster, &asked)? - asked_before;
    ensure!(asked > 0, "{went_mb} MB went, none because the kernel's reclaim asked");
    Ok(())
}
