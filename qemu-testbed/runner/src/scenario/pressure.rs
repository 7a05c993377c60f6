//! A parallel build on eight processors with two memory nodes, while memory is short and goes to
//! other nodes and, where the kernel can do that, an allocation fails now and then.

use std::time::Duration;

use anyhow::{ensure, Result};

use crate::given::Stopwatch;
use crate::image::{self, Kernel};
use crate::process::quote;
use crate::support::builds::{local_digest, DIGEST, FRESH};
use crate::support::checks;
use crate::support::cluster::{as_user, Cluster, SOON};
use crate::support::swap::{lend_much, lend_on, recall, Swapped};
use crate::ui;

/// What eight compilers find free: too little.
const FREE_MIB: u64 = 90;
/// How long builds follow each other: the debug kernel is there to be looked at for longer.
const LASTS: Duration = Duration::from_secs(120);
const LASTS_DEBUG: Duration = Duration::from_secs(600);
/// One allocation of so many fails.
const FAILS_ONE_OF: u32 = 5000;

/// A build that says 0 has the right bytes, idle memory stays whole, and no kernel complains.
pub(crate) fn build(cluster: &mut Cluster) -> Result<()> {
    let wanted = local_digest(cluster)?;
    let others: Vec<usize> = (2..=cluster.len()).collect();
    lend_on(cluster, &others)?;
    lend_much(cluster)?;
    let available =
        cluster.sh(1, "awk '/^MemAvailable/ { print int($2 / 1024) }' /proc/meminfo")?;
    let idle_mib = available.parse::<u64>()?.saturating_sub(FREE_MIB);
    // The balancer would relieve the node, so neither this job nor the builds are balanced.
    let idle = Swapped::begin_of(cluster, "/home/user/pressure.out", idle_mib)?;
    let is_debug = image::kernel() == Kernel::Debug;
    let lasts = if is_debug { LASTS_DEBUG } else { LASTS };
    let before = evicted(cluster)?;

    let mut watch = Stopwatch::start();
    let (mut right, mut failed) = (0, 0);
    while right == 0 || watch.elapsed() < lasts {
        // If all builds have met a failure, a last one without any shows that no harm stayed.
        let may_fail = is_debug && watch.elapsed() < lasts;
        if round(cluster, may_fail)? {
            let digest = cluster.sh(1, &as_user(DIGEST))?;
            ensure!(digest == wanted, "a build said 0, and its bytes are wrong");
            right += 1;
        } else {
            ensure!(may_fail, "a build failed: {}", cluster.sh(1, "tail /home/user/build.log")?);
            failed += 1;
        }
        checks::consoles(cluster)?;
    }
    let pages = evicted(cluster)? - before;
    ensure!(pages > 0, "memory was never short: no page went to another node during the builds");
    ui::note(format!("{right} builds were right, {failed} told of a failure; {pages} pages went"));
    idle.is_intact(cluster)?;
    idle.end(cluster)?;
    recall(cluster)
}

/// One build; whether it says 0. Allocations fail for `make` and what it starts alone: who
/// prepares and judges its work must not meet them.
fn round(cluster: &Cluster, may_fail: bool) -> Result<bool> {
    cluster.sh(1, &as_user(&format!("{FRESH} && rm -f go build.status && mkfifo go")))?;
    let make = quote("t=$(cat targets); read -r x <../go; exec make -k -j8 $t");
    let script = format!("cd build && dash -c {make} >../build.log 2>&1; echo $? >../build.status");
    let job = cluster.run(1, &format!("--no-balance -- sh -c {}", quote(&script)))?;
    // The pipe opens when the builder waits at it.
    let inject = if may_fail { fail_allocations() } else { "true".into() };
    cluster.sh(1, &format!("exec 3>/home/user/go && {inject} && echo go >&3"))?;
    cluster.ended(1, job, 10 * SOON)?;
    Ok(cluster.sh(1, "cat /home/user/build.status")? == "0")
}

fn evicted(cluster: &Cluster) -> Result<u64> {
    Ok(cluster.sh(1, "cat /proc/sys/holon/swap/pages_evicted")?.parse()?)
}

/// A line by which allocations of the builder and all that it starts fail now and then.
fn fail_allocations() -> String {
    format!(
        "cd /sys/kernel/debug && for kind in failslab fail_page_alloc; do \
         echo 1 >$kind/task-filter; echo 0 >$kind/verbose; echo N >$kind/ignore-gfp-wait; \
         echo -1 >$kind/times; echo {FAILS_ONE_OF} >$kind/interval; echo 100 >$kind/probability; \
         done && echo 1 >/proc/$(pgrep -u user -x dash)/make-it-fail"
    )
}
