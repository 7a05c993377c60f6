//! Turns node 1 into a small machine. Memory blocks are taken offline, and a file in a tmpfs that
//! cannot be swapped takes the rest. `peers::down` undoes both.

use std::time::Duration;

use anyhow::{ensure, Result};

use super::peers::{Scope, Side};
use crate::support::cluster::{eventually, Cluster};

const WAIT_MAX: Duration = Duration::from_secs(600);

/// Has Holon make its tables: those of what is watched are as large as node 1 is, not as what will
/// be left of it.
pub(in crate::bench) fn tables(cluster: &Cluster) -> Result<()> {
    Side::Holon.on(cluster, Scope::All)?;
    eventually("Holon's tables", WAIT_MAX, || {
        let owner = cluster.sh(1, "cat /proc/sys/holon/swap/owner")?;
        Ok((!owner.trim().is_empty()).then_some(()))
    })?;
    Side::Holon.off(cluster)
}

/// Takes away all memory but `ram_mb`; what is left then.
pub(in crate::bench) fn to(cluster: &Cluster, ram_mb: i64) -> Result<i64> {
    // A block that can't be emptied stays.
    let line = format!(
        "cd /sys/devices/system/memory && for block in $(ls -d memory* | sort -rV); do \
         test $({LEFT}) -gt $(({ram_mb} + ($((0x$(cat block_size_bytes))) >> 20))) || break; \
         echo 3 >/proc/sys/vm/drop_caches; \
         timeout 10 sh -c \"echo offline >$block/state\" 2>/dev/null || true; done"
    );
    cluster.sh(1, &line)?;
    cluster.sh(
        1,
        "mkdir -p /run/ballast && mount -t tmpfs -o noswap,size=100% ballast /run/ballast",
    )?;
    let mut held = 0;
    // In steps, up and down: what is available is an estimate.
    for _ in 0..4 {
        held = (held + left_mb(cluster)? - ram_mb).max(0);
        cluster.sh(
            1,
            &format!(
                "cd /run/ballast && touch all && has=$(($(stat -c %s all) >> 20)) && \
                 if [ $has -gt {held} ]; then truncate -s {held}M all; \
                 else head -c $(({held} - has))M /dev/zero >>all; fi && \
                 echo 3 >/proc/sys/vm/drop_caches"
            ),
        )?;
        // What it had set aside to lend goes when it is that small itself.
        eventually("no frames of node1 to lend", WAIT_MAX, || {
            let frames = cluster.sh(1, "cat /proc/sys/holon/swap/lend_frames")?;
            Ok(frames.starts_with("frames 0 ").then_some(()))
        })?;
    }
    let left = left_mb(cluster)?;
    println!("\n{}", cluster.sh(1, "head -n 3 /proc/meminfo; du -m /run/ballast/all")?);
    ensure!((left - ram_mb).abs() <= ram_mb / 4, "{left} MB are left instead of {ram_mb}");
    Ok(left)
}

/// Prints what there is for a program, in MB.
const LEFT: &str =
    "awk '/^(MemAvailable|AnonPages):/ { sum += $2 } END { print int(sum / 1024) }' \
                    /proc/meminfo";

fn left_mb(cluster: &Cluster) -> Result<i64> {
    Ok(cluster.sh(1, LEFT)?.parse()?)
}
