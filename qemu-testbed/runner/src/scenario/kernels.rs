//! Processes move between nodes that run different series of Linux, or lack optional exports.

use anyhow::{ensure, Context, Result};

use super::cluster::{Cluster, PROGRAMS};
use super::files::play;
use super::parts::reload;
use super::suite::Resting;
use super::{homes, long, Scenario};
use crate::build;
use crate::instance::control::Boot;
use crate::instance::ready;

pub(super) const ALL: &[Scenario] =
    &[long("move-between-kernels", mixed), long("move-task-work-fallback", task_work_fallback)];

/// Runs the users of task work as on a mainline kernel, which does not export `task_work_add`.
fn task_work_fallback(cluster: &mut Cluster) -> Result<()> {
    for node in [1, 2] {
        reload(cluster, node, "modprobe holon task_work_fallback=1")?;
        // The kernel ignores a parameter that the module does not have.
        cluster.sh(node, "grep -x Y /sys/module/holon/parameters/task_work_fallback")?;
    }
    // Running threads are interrupted, and again from a timer if they are in the vDSO.
    let job = Resting::start(cluster, &format!("exec {PROGRAMS}/restored vdso"))?;
    job.travel("2 1")?;
    job.finish()?;
    // Sleeping and stopped threads are woken.
    play(cluster, "stopped.py a_parent_that_waits_late_learns_of_the_stop")?;
    // Tasks add work for themselves: at exit, for a new watch, and to wait for a recall.
    play(cluster, "coherence.py killed_mapper_loses_no_store unwanted_events_cost_nothing")?;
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

    play(cluster, "servers.py tour redis")?;
    play(cluster, "address.py streams_continue_on_every_node")?;
    homes::move_and_return(cluster)?;
    cluster.kill(2)?;
    cluster.start(2)
}

/// Reboots a node into the previous kernel, with a module that claims the next cluster version.
pub(super) fn boot_other_release(cluster: &mut Cluster, node: usize) -> Result<()> {
    let (image, module) = build::for_previous_kernel()?;
    let release = &image.root.kernel;
    ensure!(cluster.sh(node, "uname -r")? != *release, "this scenario needs another --kernel");
    let modules = format!("usr/lib/modules/{release}");
    cluster.push(node, &image.root.path.join(&modules), "/usr/lib/modules")?;
    cluster.sh(node, &format!("mkdir -p /{modules}/updates"))?;
    cluster.push(node, &module, &format!("/{modules}/updates/holon.ko"))?;
    cluster.sh(node, "sync")?;
    cluster.kill(node)?;
    cluster.instance().start_kernel(node, &image)?;
    ready::one(cluster.instance(), node, Boot::Cold)?;
    ensure!(cluster.sh(node, "uname -r")? == *release, "node{node} has not booted {release}");
    println!("node{node} runs Linux {release}");
    (1..=cluster.len()).try_for_each(|node| cluster.sees_up(node, cluster.len()))
}
