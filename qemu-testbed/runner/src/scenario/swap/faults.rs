//! Remote swap while the process moves, and over faulty or cut links and unusual MTUs.

use std::time::Duration;

use anyhow::{bail, ensure, Context, Result};

use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::counters;
use crate::support::counting::{self, finished};
use crate::support::network::{between, BAD};
use crate::support::swap::{
    blast_names, holds_nothing, lend_on, owner_stat, Swapped, MIB, SWAP_IN_MAX,
};
use crate::switch::Faults;

/// The smallest supported MTU, and that of jumbo frames.
const MTUS: [u64; 2] = [1280, 9000];
const ETHERNET_MTU: u64 = 1500;

/// How long a fault waits for an unreachable holder, before the time scale is applied.
const GIVE_UP_MS: u64 = 2_000;
/// The program on the faulty link is small, because each lost page costs a timeout.
const BAD_MIB: u64 = 1;
/// The time limit for a job to end after its holder has become unreachable.
const GIVEN_UP: Duration = Duration::from_secs(60);

/// A process with pages on node2 moves to node3 and back, and then to node2 and back. node2 is not
/// sent the pages that it holds. `blast` reports the pages that each return leaves behind.
pub(crate) fn moved(cluster: &mut Cluster) -> Result<()> {
    lend_on(cluster, &[2])?;
    let swapped = Swapped::begin(cluster, "/home/user/afar-moved.out")?;
    let held = |cluster: &Cluster| counters::read(cluster, 2, "postcopy/pages_held");
    for to in [3, 2] {
        swapped.evict(cluster)?;
        eventually("no more to be on its way", SOON, || {
            Ok((owner_stat(cluster, 1, "batches")? == 0).then_some(()))
        })?;
        let (before, away) = (held(cluster)?, owner_stat(cluster, 1, "far")?);
        cluster.migrate(&swapped.id, to)?;
        swapped.is_intact(cluster)?;
        let spared = held(cluster)? - before;
        // Some recently used pages may have been fetched before the move.
        let is_right = if to == 2 { spared > away - away / 8 } else { spared == 0 };
        ensure!(is_right, "node2 had {away} pages, and was not sent {spared} at a move to {to}");
        // Without streaming, pages stay on the source until the process touches them.
        cluster.sh(1, "sysctl -qw holon.postcopy.stream=0")?;
        let named = cluster
            .migrate(&swapped.id, 1)
            .and_then(|()| blast_names(cluster, 4 - to + 1, to, &swapped.id));
        cluster.sh(1, "sysctl -qw holon.postcopy.stream=1")?;
        ensure!(named?, "blast node{to} does not name memory that {} left there", swapped.id);
        swapped.is_intact(cluster)?;
    }
    swapped.has_no_loss(cluster)?;
    swapped.end(cluster)?;
    holds_nothing(cluster, 2)
}

/// Pages survive a link that drops, duplicates, reorders and corrupts packets.
pub(crate) fn bad_link(cluster: &mut Cluster) -> Result<()> {
    lend_on(cluster, &[2])?;
    let swapped = Swapped::begin_of(cluster, "/home/user/afar-bad.out", BAD_MIB)?;
    between(cluster, 1, 2, BAD)?;
    swapped.evict(cluster)?;
    swapped.is_intact(cluster)?;
    cluster.instance().link_clear()?;
    swapped.has_no_loss(cluster)?;
    swapped.end(cluster)?;
    holds_nothing(cluster, 2)
}

/// Datagrams adapt to the smallest and the largest MTU, without IP fragmentation.
pub(crate) fn mtus(cluster: &mut Cluster) -> Result<()> {
    lend_on(cluster, &[2])?;
    let swapped = Swapped::begin(cluster, "/home/user/afar-widths.out")?;
    let went = MTUS.into_iter().try_for_each(|mtu| {
        set_mtu(cluster, mtu)?;
        // The module rereads the MTU only periodically.
        eventually(&format!("pages to go by an MTU of {mtu}"), SWAP_IN_MAX, || {
            let before = Sent::by_node1(cluster)?;
            swapped.evict(cluster)?;
            let sent = Sent::by_node1(cluster)?;
            swapped.is_intact(cluster)?;
            Ok(sent.was_whole_since(&before, mtu).then_some(()))
        })
    });
    let usual = set_mtu(cluster, ETHERNET_MTU);
    went.and(usual)?;
    swapped.has_no_loss(cluster)?;
    swapped.end(cluster)?;
    holds_nothing(cluster, 2)
}

fn set_mtu(cluster: &Cluster, mtu: u64) -> Result<()> {
    let line = format!("ip link set dev eth1 mtu {mtu}");
    (1..=cluster.len()).try_for_each(|node| cluster.sh(node, &line).map(drop))
}

/// A snapshot of node1's transmit counters.
struct Sent {
    packets: u64,
    bytes: u64,
    /// Fragments that IP has created.
    cut: u64,
    /// How often a link has reduced its MTU because large datagrams were lost.
    fallbacks: u64,
}

impl Sent {
    fn by_node1(cluster: &Cluster) -> Result<Self> {
        let cut = "/^Ip:/ { if (at) print $at; else for (at = NF; $at != \"FragCreates\"; at--); }";
        let line = format!(
            "cd /sys/class/net/eth1/statistics && cat tx_packets tx_bytes && \
             awk '{cut}' /proc/net/snmp"
        );
        let said = cluster.sh(1, &line)?;
        let numbers: Vec<u64> = said.lines().map(str::parse).collect::<Result<_, _>>()?;
        let [packets, bytes, cut] = numbers[..] else { bail!("node1 has sent: {said}") };
        let fallbacks = counters::read(cluster, 1, "stats/mtu_fallbacks")?;
        Ok(Self { packets, bytes, cut, fallbacks })
    }

    /// Whether there was no fragmentation or fallback, and jumbo frames were used if allowed.
    fn was_whole_since(&self, before: &Self, mtu: u64) -> bool {
        let is_whole = self.cut == before.cut && self.fallbacks == before.fallbacks;
        let mean = (self.bytes - before.bytes) / (self.packets - before.packets).max(1);
        is_whole && (mtu <= ETHERNET_MTU || mean > ETHERNET_MTU)
    }
}

/// The link from the holder is cut for longer than the session timeout. The process waits, and
/// continues when the link is back.
pub(crate) fn cut_heals(cluster: &mut Cluster) -> Result<()> {
    lend_on(cluster, &[2])?;
    let swapped = Swapped::begin(cluster, "/home/user/afar-heals.out")?;
    swapped.evict(cluster)?;
    cluster.instance().link(2, 1, Faults { down: true, ..Faults::default() })?;
    lists_processes(cluster)?;
    swapped.look(cluster)?;
    cluster.sees_up(1, 2)?;
    let said = cluster.sh(1, &format!("cat {}", swapped.output))?;
    ensure!(!said.contains("intact"), "it has its pages, though nobody could bring them");
    cluster.instance().link_clear()?;
    swapped.said(cluster, "intact", SWAP_IN_MAX)?;
    cluster.sees_up(1, 3)?;
    swapped.has_no_loss(cluster)?;
    swapped.end(cluster)?;
    holds_nothing(cluster, 2)
}

/// The holder stays unreachable. Accesses to its pages fail after the timeout, and other jobs are
/// unaffected. It frees the pages when the link is back.
pub(crate) fn cut_stays(cluster: &mut Cluster) -> Result<()> {
    lend_on(cluster, &[2])?;
    let swapped = Swapped::begin(cluster, "/home/user/afar-stays.out")?;
    swapped.evict(cluster)?;
    let bystander = cluster
        .run(1, &format!("--no-balance -- {}", counting::idle_command("/home/user/afar-by.out")))?;
    let knob = "/proc/sys/holon/swap/give_up_ms";
    let usual = cluster.sh(1, &format!("cat {knob}; echo {GIVE_UP_MS} >{knob}"))?;
    cut(cluster)?;
    let read = read_by_another(cluster);
    // The event appears only after the daemon has identified the process.
    let lost = eventually("an event of what another one could not read", SOON, || {
        cluster.event(1, "memory-lost", &swapped.id)
    });
    let is_here = cluster.process(1, &swapped.id)?.is_some();
    swapped.look(cluster)?;
    let ended = cluster.ended(1, swapped.job, GIVEN_UP);
    cluster.sh(1, &format!("echo {usual} >{knob}"))?;
    read?;
    lost?;
    ensure!(is_here, "it ended, though only another one has read its memory");
    ended?;
    cluster.instance().link_clear()?;
    cluster.event(1, "memory-lost", &swapped.id)?.context("no event says that it lost memory")?;
    cluster.sees_up(1, 3)?;
    holds_nothing(cluster, 2)?;
    finished(cluster, 1, bystander, "/home/user/afar-by.out")
}

/// `ps` does not block, because argument and environment pages are never evicted.
fn lists_processes(cluster: &Cluster) -> Result<()> {
    let line = format!("timeout 20 sh -c 'ps axeww | grep -c \"[t]ouch {MIB}\"'");
    let found = cluster.sh(1, &line)?;
    ensure!(found != "0", "ps does not show the program");
    Ok(())
}

/// Reading an unreachable page through `/proc/PID/mem` fails with `EIO`.
fn read_by_another(cluster: &Cluster) -> Result<()> {
    let line = format!(
        "pid=$(pgrep -x touch) && while read -r range rights _ _ _ name; do \
             from=$((16#${{range%-*}})) to=$((16#${{range#*-}})); \
             if [ \"$rights\" = rw-p ] && [ -z \"$name\" ] && [ $((to - from)) -ge {bytes} ]; \
             then exec dd status=none if=/proc/$pid/mem of=/dev/null bs=4096 \
                 skip=$((from / 4096)) count=$(((to - from) / 4096)); fi; \
         done </proc/$pid/maps; exit 99",
        bytes = MIB << 20
    );
    let read = cluster.capture(1, &format!("bash -c '{line}'"))?;
    let said = String::from_utf8_lossy(&read.stderr);
    ensure!(
        read.status.code() == Some(1) && said.contains("Input/output error"),
        "reading it from outside ended with {}: {said}",
        read.status
    );
    Ok(())
}

/// Cuts the link between node1 and node2 in both directions.
fn cut(cluster: &mut Cluster) -> Result<()> {
    between(cluster, 1, 2, Faults { down: true, ..Faults::default() })
}
