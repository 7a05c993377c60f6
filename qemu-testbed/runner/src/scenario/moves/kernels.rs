//! Processes move between nodes that run different series of Linux, or lack optional exports.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};
use crate::support::homes::move_and_return;
use crate::support::module::reload;
use crate::support::resting::Resting;
use crate::support::sample::THIRD;
use crate::support::scenario::{long, Scenario, Test};
use crate::support::scripts::play;
use crate::support::swap::{lend_on, Swapped};
use crate::support::upgrades::{boot_other_release, build_other_release};

pub(crate) const ALL: &[Scenario] = &[
    long("move-between-kernels", mixed).prepared_by(build_other_release),
    long("move-task-work-fallback", task_work_fallback),
    long("swap-small-pages-fallback", small_pages_fallback),
];

/// Runs the users of task work as on a mainline kernel, which does not export `task_work_add`.
fn task_work_fallback(cluster: &mut Cluster) -> Result<()> {
    for node in [1, 2] {
        reload(cluster, node, "modprobe holon task_work_fallback=1")?;
        // The kernel ignores a parameter that the module does not have.
        cluster.sh(node, "grep -x Y /sys/module/holon/parameters/task_work_fallback")?;
        cluster.sh(node, "grep -w task_work /proc/sys/holon/fallbacks")?;
    }
    // Running threads are interrupted, and again from a timer if they are in the vDSO.
    let job = Resting::start(cluster, &format!("exec {PROGRAMS}/restored vdso"))?;
    job.travel("2 1")?;
    job.finish()?;
    // Sleeping and stopped threads are woken.
    play(cluster, "terminal/stopped.py a_parent_that_waits_late_learns_of_the_stop")?;
    // Tasks add work for themselves: at exit, for a new watch, and to wait for a recall.
    play(cluster, "files/coherence.py killed_mapper_loses_no_store unwanted_events_cost_nothing")?;
    // Work that was queued and never ran would keep the module in use.
    [1, 2].into_iter().try_for_each(|node| reload(cluster, node, "modprobe holon"))
}

const HUGE_PAGES: &str = "/sys/kernel/mm/transparent_hugepage";

/// Evicts as on a kernel before 7.2, where the migration of a huge page is unsafe.
fn small_pages_fallback(cluster: &mut Cluster) -> Result<()> {
    let before = cluster.sh(1, &format!(r"grep -Po '\[\K\w+' {HUGE_PAGES}/enabled"))?;
    let result = reload(cluster, 1, "modprobe holon small_pages_fallback=1")
        .and_then(|()| evicts_only_small_pages(cluster));
    cluster.sh(1, &format!("echo {before} >{HUGE_PAGES}/enabled"))?;
    result?;
    reload(cluster, 1, "modprobe holon")
}

fn evicts_only_small_pages(cluster: &Cluster) -> Result<()> {
    let set = |mode: &str, number: &str| {
        cluster.sh(1, &format!("echo {mode} >{HUGE_PAGES}/enabled"))?;
        eventually(&format!("the module to learn of the mode {mode}"), SOON, || {
            let known = cluster.sh(1, "cat /sys/module/holon/parameters/thp_mode")?;
            Ok((known == number).then_some(()))
        })
    };
    let warns = || {
        let said = cluster.capture(1, "holond check")?.stdout;
        anyhow::Ok(String::from_utf8_lossy(&said).contains("transparent_hugepage=madvise"))
    };
    lend_on(cluster, &[2])?;
    set("madvise", "1")?;
    ensure!(!warns()?, "holond check warns although remote swap works");
    let small = Swapped::begin(cluster, "/home/user/small.out")?;
    set("always", "2")?;
    ensure!(warns()?, "holond check does not say that remote swap is off");
    let huge = Swapped::begin(cluster, "/home/user/huge.out")?;
    let huge_kb = || {
        let line = "awk '/^AnonHugePages/ { print $2 }' /proc/$(pgrep -nx touch)/smaps_rollup";
        anyhow::Ok(cluster.sh(1, line)?.parse::<u64>()?)
    };
    let had_kb = huge_kb()?;
    ensure!(had_kb != 0, "the program has no huge page");

    // Only this program's memory can never be huge. Its eviction shows that the others were seen.
    const ADVISED: &str = "import mmap, signal; m = mmap.mmap(-1, 8 << 20, mmap.MAP_PRIVATE); \
        m.madvise(mmap.MADV_NOHUGEPAGE); m.write(b\"x\" * len(m)); signal.pause()";
    let advised = cluster.run(1, &format!("-- python3 -c '{ADVISED}'"))?;
    let remote = |id: &str| anyhow::Ok(cluster.alive(1, id)?.remote_bytes);
    let evict = |id: &str| {
        eventually(&format!("the memory of {id} to be swapped out"), SOON, || {
            small.force(cluster)?;
            Ok((remote(id)? >= 6 << 20).then_some(()))
        })
    };
    evict(&cluster.find(1, advised, "python3")?)?;
    let gone = remote(&small.id)?;
    ensure!(gone < 1 << 20, "{gone} bytes have left a mapping that may get huge pages");

    // Huge pages stay even where no further one can appear.
    set("madvise", "1")?;
    evict(&small.id)?;
    small.rest(cluster)?;
    ensure!(huge_kb()? >= had_kb, "huge pages were split");
    cluster.sh(1, &format!("clusterctl job kill {advised} -s KILL"))?;
    for job in [small, huge] {
        job.is_intact(cluster).and_then(|()| job.end(cluster))?;
    }
    cluster.ended(1, advised, SOON)
}

fn mixed(cluster: &mut Cluster) -> Result<()> {
    boot_other_release(cluster, 2)?;
    // In a balanced job, a call could take a case home before it has checked itself on node2.
    let case = |name| {
        Resting::start_with(cluster, "--no-balance", &format!("exec {PROGRAMS}/restored {name}"))
    };
    for name in ["vdso-calls", "linker", "flags", "zombie"] {
        let job = case(name)?;
        job.travel("2 1 2 3 1 2").and_then(|()| job.finish()).context(name)?;
    }

    let job = case("vdso-handler")?;
    let said = cluster.sh(1, &format!("! clusterctl migrate {} --to node2 2>&1", job.job))?;
    ensure!(said.contains("(kernel-differs)"), "the refusal does not name the kernel: {said}");
    job.finish()?;

    // These repeat other scenarios.
    let repeats: [Test; 3] = [
        |cluster| play(cluster, "support/servers.py tour redis"),
        |cluster| play(cluster, "address/cases.py streams_continue_on_every_node"),
        move_and_return,
    ];
    THIRD.of(cluster.seed(), repeats).try_for_each(|repeat| repeat(cluster))?;
    cluster.kill(2)?;
    cluster.start(2)
}
