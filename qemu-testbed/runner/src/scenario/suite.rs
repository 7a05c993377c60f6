//! One small program for each kind of kernel object or process relation, run as an ordinary user.
//! `support/expected.rs` lists the cases and their results.

use anyhow::{ensure, Result};

use crate::process::quote;
use crate::support::cluster::{as_user, eventually, Cluster, PROGRAMS, SOON};
use crate::support::expected::{self, CASES};
use crate::support::module::skips;
use crate::support::resting::Resting;
use crate::support::sample::{Share, HALF};
use crate::support::scenario::{long, quick, Scenario};
use crate::support::soak;

pub(crate) const ALL: &[Scenario] = &[
    quick("suite-samples", |cluster| {
        ["objects timers", "threaded selves", "forked shared"]
            .iter()
            .try_for_each(|case| play(cluster, case, "2 1"))
    }),
    long("suite-objects", |cluster| all(cluster, "objects")),
    long("suite-threads", |cluster| all(cluster, "threaded")),
    long("suite-trees", |cluster| all(cluster, "forked")),
    long("suite-adopted", adopted),
    long("suite-parent-dies", parent_dies),
    long("suite-two-users", two_users),
    long("suite-most-threads", most_threads),
    long("suite-late-node", late_node),
];

/// Moved once, there and back twice, or moved while it changes. The seed chooses for each case.
const RUNS: &[(&str, &str)] = &[("", "2"), ("", "2 1 2 1"), (" busy", "2 3 1")];
/// `--soak` adds a run without a move, and a round trip to a further node.
const SOAK_RUNS: &[(&str, &str)] = &[("", ""), ("", "2"), ("", "2 1 3 1 2 1"), (" busy", "2 3 1")];

fn all(cluster: &Cluster, program: &str) -> Result<()> {
    const SANDBOX: &str = "threaded sandbox";
    let sandbox_stays =
        SANDBOX.starts_with(program) && skips(cluster, &[1], "landlock", "that a sandbox moves")?;
    let cases = CASES.iter().filter(|(case, _)| case.starts_with(program));
    let cases = cases.filter(|(case, _)| !sandbox_stays || *case != SANDBOX);
    let runs = if soak::is_on() { SOAK_RUNS } else { RUNS };
    expected::check(cases.enumerate().map(|(index, (case, what))| {
        let run = |(mode, way): &(&str, &str)| play(cluster, &format!("{case}{mode}"), way);
        let mut chosen = Share::new(index, RUNS.len()).of(cluster.seed(), runs);
        (*what, chosen.try_for_each(run).map(|()| "moves".into()))
    }))
}

/// The job is not balanced, or a call could take it home before it has checked itself elsewhere.
fn play(cluster: &Cluster, case: &str, way: &str) -> Result<()> {
    let job = Resting::start_with(cluster, "--no-balance", &format!("exec {PROGRAMS}/{case}"))?;
    let played = job.travel(way).and_then(|()| job.finish());
    played.map(drop).map_err(|error| error.context(format!("{case}, by way of \"{way}\"")))
}

/// A daemon that was started away from home does not keep that node from being drained.
fn adopted(cluster: &mut Cluster) -> Result<()> {
    let script = format!(
        "echo ready; until [ -e begin ]; do sleep 0.5; done; \
         :>out; setsid -f {PROGRAMS}/threaded selves >>out 2>&1; exec sleep 9999"
    );
    // In a balanced job, the daemon's calls could take it home before the drain.
    let job = Resting::start_with(cluster, "--no-balance", &script)?;
    job.travel("2")?;
    job.says(":>out; :>begin", "ready")?;
    // A drain succeeds only if the node can be powered off.
    let drained = cluster.sh(1, "clusterctl drain node2");
    cluster.sh(1, "clusterctl undrain node2")?;
    drained?;
    job.travel("3 1")?;
    job.finish().map(drop)
}

/// A process that has moved away from its parent hears of that one's death.
fn parent_dies(cluster: &mut Cluster) -> Result<()> {
    let child = "trap \"echo ok; exit\" USR1; echo ready; while :; do sleep 0.5; done";
    let job = Resting::start(cluster, &format!("setpriv --pdeathsig USR1 bash -c '{child}'; :"))?;
    cluster.migrate(&cluster.find(1, job.job, "bash")?, 2)?;
    job.says("pkill -KILL -ou user -f 'pdeathsig USR1'", "ok").map(drop)
}

/// Root's child writes into a pipe that its parent reads as the user. A signal to their group
/// reaches whom its sender may signal.
fn two_users(cluster: &mut Cluster) -> Result<()> {
    let script = "exec setpriv --reuid user --regid user --clear-groups sleep 9998 < <(exec yes)";
    let job = cluster.run_as_root(1, &format!("--cwd / -- bash -c {}", quote(script)))?;
    let (head, child) = (cluster.find(1, job, "sleep")?, cluster.find(1, job, "yes")?);
    cluster.migrate(&head, 2)?;
    let group = cluster.sh(1, "pgrep -xf 'sleep 9998'")?;
    cluster.sh(1, &as_user(&format!("kill -s STOP -- -{group}")))?;
    eventually("the user's process to stop", SOON, || {
        Ok((cluster.alive(1, &head)?.state == "stopped").then_some(()))
    })?;
    let state = cluster.alive(1, &child)?.state;
    ensure!(state != "stopped", "a user has stopped a process of root's");
    cluster.sh(2, "pkill -STOP -x yes")?;
    cluster.sh(1, &format!("kill -s KILL -- -{group}"))?;
    cluster.ended(1, job, SOON)
}

/// Clocks and deadlines on a node that has been up for less long than the home. An earlier
/// scenario may have restarted it already.
fn late_node(cluster: &mut Cluster) -> Result<()> {
    let uptime = |cluster: &Cluster, node| -> Result<u32> {
        Ok(cluster.sh(node, "cut -d . -f 1 /proc/uptime")?.parse()?)
    };
    eventually("node3 to be younger than node1", SOON * 5, || {
        if uptime(cluster, 1)? > uptime(cluster, 3)? + 30 {
            return Ok(Some(()));
        }
        cluster.kill(3)?;
        cluster.start(3).map(|()| None)
    })?;
    let cases =
        ["objects clocks", "objects timers", "objects spans", "objects alarms", "threaded waits"];
    HALF.of(cluster.seed(), cases).try_for_each(|case| play(cluster, case, "3 2 3"))
}

/// The largest number of threads that can move, which is above the limits of guests of this size.
/// The first trip creates the job's cgroup on node2, so that its limit can be lifted.
fn most_threads(cluster: &mut Cluster) -> Result<()> {
    let script = format!(
        "echo ready; until [ -e begin ]; do sleep 1; done; exec {PROGRAMS}/threaded most >out 2>&1"
    );
    let job = Resting::start(cluster, &script)?;
    job.travel("2 1")?;
    let lift = "sysctl kernel.threads-max=20000 && \
                echo max | tee $(find /sys/fs/cgroup/user.slice -name pids.max)";
    [1, 2].into_iter().try_for_each(|node| cluster.sh(node, lift).map(drop))?;
    let begin = "prlimit --nproc=9000 -p $(pgrep -ou user -f 'threaded most') && :>out >begin";
    cluster.sh(1, &format!("cd {} && {begin}", job.folder))?;
    job.says(":", "ready")?;
    job.travel("2")?;
    // While all threads fetch their stacks, one may wait long enough for a move to be refused.
    cluster.fetched(1, &cluster.find(1, job.job, "threaded")?)?;
    job.travel("1")?;
    job.finish().map(drop)
}
