//! Processes move between nodes that run different series of Linux, or lack optional exports.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{Cluster, PROGRAMS};
use crate::support::homes::move_and_return;
use crate::support::module::reload;
use crate::support::resting::Resting;
use crate::support::scenario::{long, Scenario};
use crate::support::scripts::play;
use crate::support::upgrades::{boot_other_release, build_other_release};

pub(crate) const ALL: &[Scenario] = &[
    long("move-between-kernels", mixed).prepared_by(build_other_release),
    long("move-task-work-fallback", task_work_fallback),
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

fn mixed(cluster: &mut Cluster) -> Result<()> {
    boot_other_release(cluster, 2)?;
    let case = |name| Resting::start(cluster, &format!("exec {PROGRAMS}/restored {name}"));
    for name in ["vdso-calls", "linker", "flags", "zombie"] {
        let job = case(name)?;
        job.travel("2 1 2 3 1 2").and_then(|()| job.finish()).context(name)?;
    }

    let job = case("vdso-handler")?;
    let said = cluster.sh(1, &format!("! clusterctl migrate {} --to node2 2>&1", job.job))?;
    ensure!(said.contains("(kernel-differs)"), "the refusal does not name the kernel: {said}");
    job.finish()?;

    play(cluster, "support/servers.py tour redis")?;
    play(cluster, "address/cases.py streams_continue_on_every_node")?;
    move_and_return(cluster)?;
    cluster.kill(2)?;
    cluster.start(2)
}
