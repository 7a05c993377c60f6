//! An interrupted load of the module leaves nothing behind.

use anyhow::{ensure, Result};

use crate::support::cluster::Cluster;
use crate::support::module::{AWAIT_INITS, UNLOAD};

/// The number of kills. Their delays are spread evenly over the duration of one load.
const KILLS: u32 = 24;

/// Kills `insmod`. No sysctl or thread may remain, and the next load must succeed.
pub(crate) fn killed(cluster: &mut Cluster) -> Result<()> {
    cluster.sh(3, &format!("{AWAIT_INITS}; systemctl stop holond && {UNLOAD}"))?;
    let script = format!(
        "file=$(modinfo -n holon) && dmesg -C
         began=$(date +%s%N); insmod $file || exit 1
         part=$((($(date +%s%N) - began) / {KILLS})); rmmod holon
         for at in $(seq {KILLS}); do
             wait=$(printf %d.%09d $((part * at / 1000000000)) $((part * at % 1000000000)))
             insmod $file & loader=$!
             sleep $wait; kill -KILL $loader; wait $loader
             if test -d /sys/module/holon; then rmmod holon || exit 1; fi
             if test -e /proc/sys/holon || pgrep ^holon-; then echo left after $wait s; exit 1; fi
         done 2>/dev/null
         dmesg | grep -c \"holon: cannot load\"
         modprobe holon && systemctl start holond"
    );
    let amid: u32 = cluster.sh(3, &format!("bash -c '{script}'"))?.trim().parse()?;
    ensure!(amid > 0, "no load was killed while it was under way");
    cluster.sees_up(1, cluster.len())?;
    cluster.sees_up(3, cluster.len())
}
