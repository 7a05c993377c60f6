//! Small allocations of the module fail, as they do in a task that the OOM killer has chosen. The
//! process that needed the memory may end, but nothing else may.
//!
//! The jobs are not balanced, so that no failure is spent on the daemon's periodic work for them.

use std::time::Duration;

use anyhow::{ensure, Context, Result};

use crate::build;
use crate::support::builds::FILL_HOME;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::kills::kill_mid_move;
use crate::support::module::{reload, SELFTEST};
use crate::support::resting::Resting;
use crate::support::sample::THIRD;
use crate::support::scenario::Test;
use crate::support::{checks, counting, soak};
use crate::ui::Step;

const SYSCTLS: &str = "/proc/sys/holon";
/// The nodes between which everything here moves. Only they need the module with fault injection.
const NODES: [usize; 2] = [1, 2];

/// The ordinal numbers of the allocations that fail: each of the first ones, and then a thinning
/// sample, because a round is slow and one exec of a compiler makes a hundred allocations. With
/// `--soak`, the sample is denser. Without, the seed chooses a third of it.
fn numbers(seed: u64) -> impl Iterator<Item = u64> {
    let (first, divisor): (u64, u64) = if soak::is_on() { (12, 3) } else { (4, 2) };
    let sample = std::iter::successors(Some(first), move |number| Some(number + number / divisor));
    THIRD.of(seed, (1..first).chain(sample))
}

/// Fails the allocations that the module makes in the tasks of programs.
pub(crate) fn objects(cluster: &mut Cluster) -> Result<()> {
    let module = build::selftest_module()?;
    for node in NODES {
        cluster.push(node, &module, SELFTEST)?;
        reload(cluster, node, &format!("insmod {SELFTEST}"))?;
    }
    let parts: [(&str, Test); 4] =
        [("killed tasks", killed), ("moves", moves), ("remote files", files), ("execs", execs)];
    locks(cluster)?;
    work_items(cluster)?;
    for (what, part) in parts {
        let step = Step::start(format!("fail allocations in {what}"));
        part(cluster)?;
        step.done();
    }
    checks::consoles(cluster)?;
    NODES.into_iter().try_for_each(|node| reload(cluster, node, "modprobe holon"))
}

/// `try_lock` neither acquires nor releases a lock that another task holds.
fn locks(cluster: &Cluster) -> Result<()> {
    let said = cluster.sh(1, &format!("cat {SYSCTLS}/try_lock"))?;
    ensure!(said == "ok", "{said}");
    Ok(())
}

/// A work item does not wait for an unrelated one that is still running.
fn work_items(cluster: &Cluster) -> Result<()> {
    let said = cluster.sh(1, &format!("cat {SYSCTLS}/work_items"))?;
    ensure!(said == "ok", "{said}");
    Ok(())
}

fn set(cluster: &Cluster, node: usize, knob: &str, value: u64) -> Result<()> {
    cluster.sh(node, &format!("echo {value} >{SYSCTLS}/{knob}")).map(drop)
}

/// A task that is killed during a move gets no more memory.
fn killed(cluster: &mut Cluster) -> Result<()> {
    NODES.into_iter().try_for_each(|node| set(cluster, node, "starve_killed", 1))?;
    kill_mid_move(cluster)?;
    NODES.into_iter().try_for_each(|node| set(cluster, node, "starve_killed", 0))
}

/// Runs `work`, which reports its success, while the allocation with this number fails on each
/// node. Returns whether a higher number is worth trying: both nodes have reached this one, or the
/// failure on one of them has ended the work early.
fn failing(cluster: &Cluster, number: u64, work: impl FnOnce() -> Result<bool>) -> Result<bool> {
    NODES.into_iter().try_for_each(|node| set(cluster, node, "fail_program_in", number))?;
    let has_succeeded = work()?;
    let mut reached = 0;
    for node in NODES {
        let line = format!("cat {SYSCTLS}/fail_program_in && echo 0 >{SYSCTLS}/fail_program_in");
        reached += usize::from(cluster.sh(node, &line)? == "0");
    }
    Ok(reached == NODES.len() || (reached > 0 && !has_succeeded))
}

/// A counter moves away and back. It may stay where it is or end, but must not count wrongly.
fn moves(cluster: &mut Cluster) -> Result<()> {
    let file = "/home/user/starved.out";
    let begin = || -> Result<(u32, String)> {
        let job = cluster.run(1, &format!("--no-balance -- {}", counting::idle_command(file)))?;
        Ok((job, cluster.find(1, job, "counter")?))
    };
    let (mut job, mut id) = begin()?;
    for number in numbers(cluster.seed()) {
        let goes_on = failing(cluster, number, || {
            let to = |node| format!("clusterctl migrate {id} --to node{node}");
            Ok(cluster.capture(3, &format!("{}; {}", to(2), to(1)))?.status.success())
        })?;
        if cluster.process(1, &id)?.is_none() {
            cluster.ended(1, job, SOON)?;
            (job, id) = begin()?;
        } else if !goes_on {
            break;
        }
    }
    counting::finished(cluster, 1, job, file)
}

/// A reader of a pipe that stayed at home.
fn files(cluster: &mut Cluster) -> Result<()> {
    let writer = counting::idle_command("/dev/stdout");
    let pipe = format!("--no-balance -- sh -c '{writer} | cat >/dev/null'");
    for number in numbers(cluster.seed()).take_while(|number| *number < 10) {
        let job = cluster.run(1, &pipe)?;
        let id = cluster.find(1, job, "cat")?;
        cluster.migrate(&id, 2)?;
        // The failure may hit the daemon instead of the reader, so it is injected repeatedly.
        eventually("the end of a reader that gets no memory", SOON, || {
            set(cluster, 2, "fail_program_in", number)?;
            Ok(cluster.ended(1, job, Duration::from_secs(3)).ok())
        })?;
        set(cluster, 2, "fail_program_in", 0)?;
    }
    Ok(())
}

/// Compilers are placed on node2. One that reports success has produced the right file.
fn execs(cluster: &mut Cluster) -> Result<()> {
    let compile = "rm -f starved.o && gcc -c starved.c";
    let digest = "sha256sum /home/user/starved.o";
    let source = "echo 'int one(void) { return 1; }' >starved.c";
    cluster.sh(1, &as_user(&format!("{source} && {compile}")))?;
    let wanted = cluster.sh(1, digest)?;
    let build = || -> Result<bool> {
        let run = format!("clusterctl run --no-balance -- sh -c '{compile}'");
        let has_succeeded = cluster.capture(1, &as_user(&run))?.status.success();
        ensure!(!has_succeeded || cluster.sh(1, digest)? == wanted, "the object file is wrong");
        Ok(has_succeeded)
    };
    cluster.sh(1, "clusterctl drain node3")?;
    let fill = format!("{FILL_HOME}; echo ready; wait");
    let occupant = Resting::start_with(cluster, "--no-balance", &fill)?;
    let placed = || -> Result<Option<String>> {
        Ok(cluster.events(1)?.into_iter().rfind(|it| it.kind == "placed").map(|it| it.time))
    };
    let before = placed()?;
    ensure!(build()? && placed()? != before, "no compiler is placed even without failures");
    for number in numbers(cluster.seed()) {
        if !failing(cluster, number, build).with_context(|| format!("allocation {number}"))? {
            break;
        }
    }
    let job = occupant.job;
    drop(occupant);
    cluster.ended(1, job, SOON)?;
    cluster.sh(1, "clusterctl undrain node3").map(drop)
}
