//! Daemons and nodes fail at each step of a move. The job never runs twice, and is restarted if
//! a node with some of its state has failed.

use anyhow::{ensure, Result};

use crate::support::cluster::{eventually, Cluster, Running, SOON};
use crate::support::homes::{field, has_nothing_of, move_home, Worker, SERVER};
use crate::support::nfs::mount;
use crate::support::sample::{Share, HALF, THIRD};

/// Makes the copy take long enough to be interrupted.
const BALLAST: &str = "head -c 12M /dev/zero | tr \"\\0\" x >/tmp/ballast;";

#[derive(Clone, Copy, Debug)]
enum Step {
    /// The new home has created the job's log, and is about to create its namespaces.
    Preparing,
    Copying,
    /// The job is frozen, and the new home has been asked to restore it.
    Restoring,
    /// The processes have left the old home.
    Committed,
}

impl Step {
    const ALL: [Self; 4] = [Self::Preparing, Self::Copying, Self::Restoring, Self::Committed];

    /// A shell condition that becomes true on the new home. It starts no program, so it is quick.
    fn condition(self, job: u32) -> String {
        let init = format!("read -r init </run/holon/jobs/{job}.*.pid || [ -n \"$init\" ]");
        match self {
            Self::Preparing => format!("[ -e /var/log/holon/job-{job}.out ]"),
            Self::Copying => format!("{{ {init}; }} && [ -e /proc/$init/root/etc/passwd ]"),
            Self::Restoring => format!("{{ {init}; }} && [ -e /proc/$init/root/tmp/ballast ]"),
            Self::Committed => format!(
                "{{ {init}; }} && read -r child </proc/$init/task/$init/children; \
                 read -r name </proc/${{child:-0}}/comm; [ \"$name\" = python3 ]"
            ),
        }
    }
}

/// Starts a move, and holds it at `step` by stopping the new home's daemon.
fn interrupt(cluster: &Cluster, job: u32, to: usize, step: Step) -> Result<Running> {
    let wait = format!(
        "mkfifo /root/tick; exec 9<>/root/tick; rm /root/tick; daemon=$(pgrep -x holond); \
         until {{ {}; }} 2>/dev/null; do read -rt 0.02 -u 9; done; kill -STOP $daemon",
        step.condition(job)
    );
    // Before any step, both nodes may have to list their installations, and one to store a tree.
    let watcher =
        cluster.begin(to, &format!("timeout 600 bash -c {}", crate::process::quote(&wait)))?;
    let mover = cluster.begin(SERVER, &format!("clusterctl job move {job} --to node{to}"))?;
    ensure!(watcher.finish()?.status.success(), "the move has not reached the step {step:?}");
    Ok(mover)
}

/// Waits until the move has ended, and returns the job's home.
fn settled(cluster: &Cluster, job: u32) -> Result<usize> {
    eventually("the move to end", 3 * SOON, || {
        Ok(field(cluster, job, "moving_to")?.is_null().then_some(()))
    })?;
    Ok(if field(cluster, job, "home")? == "node1" { 1 } else { 2 })
}

/// The daemon of either home is killed. The job continues on one of them.
pub(crate) fn daemons(cluster: &mut Cluster) -> Result<()> {
    const KILL: &str = "systemctl reset-failed holond; pkill -KILL -x holond";
    let worker = Worker::start(cluster, "--restart exec", BALLAST)?;
    let (job, mut home) = (worker.0, 1);
    for (index, step) in Step::ALL.into_iter().enumerate() {
        for is_old_home in Share::new(index, 2).of(cluster.seed(), [false, true]) {
            let to = 3 - home;
            let mover = interrupt(cluster, job, to, step)?;
            cluster.sh(if is_old_home { home } else { to }, KILL)?;
            cluster.sh(to, "pkill -CONT -x holond; true")?;
            (1..=2).try_for_each(|node| cluster.sees_up(node, 3))?;
            let now = settled(cluster, job)?;
            let said = String::from_utf8_lossy(&mover.finish()?.stderr).into_owned();
            let victim = if is_old_home { "old" } else { "new" };
            println!(
                "{step:?}, {victim} daemon killed: node{home} -> node{now}: {}",
                said.lines().last().unwrap_or_default()
            );
            home = now;
            worker.works(cluster)?;
            has_nothing_of(cluster, 3 - home, job)?;
        }
    }
    move_home(cluster, job, home, 3 - home)?;
    ensure!(field(cluster, job, "restarts")? == 0, "the job was restarted");
    worker.finish(cluster)
}

/// The power of either home is cut.
pub(crate) fn nodes(cluster: &mut Cluster) -> Result<()> {
    let revive = |cluster: &mut Cluster, node| {
        cluster.start(node).and_then(|()| mount(cluster, node, SERVER))
    };
    // It survives only if none of its processes is on node2.
    let worker = Worker::start(cluster, "--no-balance --restart exec", BALLAST)?;
    for step in HALF.of(cluster.seed(), [Step::Copying, Step::Restoring]) {
        let mover = interrupt(cluster, worker.0, 2, step)?;
        cluster.kill(2)?;
        let output = mover.finish()?;
        let is_reported = String::from_utf8_lossy(&output.stderr).contains("cannot move job");
        ensure!(!output.status.success() && is_reported, "{step:?}: the move gave {output:?}");
        ensure!(settled(cluster, worker.0)? == 1, "{step:?}: the job has left node1");
        worker.works(cluster)?;
        revive(cluster, 2)?;
    }
    worker.finish(cluster)?;

    let losses = [(Step::Copying, 1), (Step::Committed, 1), (Step::Committed, 2)];
    for (step, victim) in THIRD.of(cluster.seed(), losses) {
        let Worker(job) = Worker::start(cluster, "--restart exec", BALLAST)?;
        let mover = interrupt(cluster, job, 2, step)?;
        cluster.kill(victim)?;
        cluster.sees_up(SERVER, 1 + usize::from(victim == 2))?;
        if victim == 1 {
            cluster.sh(2, "pkill -CONT -x holond")?;
        }
        mover.finish()?;
        settled(cluster, job)?;
        eventually(&format!("{step:?}: the job to run without node{victim}"), 3 * SOON, || {
            let has_left = field(cluster, job, "home")? != format!("node{victim}");
            Ok((has_left && field(cluster, job, "state")? == "running").then_some(()))
        })?;
        cluster.sh(SERVER, &format!("clusterctl job kill {job} -s KILL; true"))?;
        cluster.ended(SERVER, job, SOON)?;
        let left = format!("find /run/holon/jobs -name '{job}.*'");
        eventually("the job's init to end", SOON, || {
            Ok(cluster.sh(3 - victim, &left)?.is_empty().then_some(()))
        })?;
        revive(cluster, victim)?;
    }
    Ok(())
}
