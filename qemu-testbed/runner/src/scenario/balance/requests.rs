//! What a user or an administrator asks for takes precedence over the balancer.

use anyhow::{ensure, Context, Result};

use crate::support::balancer::forget_failures;
use crate::support::cluster::{eventually, Cluster, Process, SOON};
use crate::support::resting::Resting;
use crate::support::tasks::{four_tasks, number_of, tasks};

/// Four tasks that compute until `rest` exists. Task N makes a call that needs the home when it
/// finds the file `callN`.
const TASKS: &str = "echo ready; seq 4 | xargs -P 4 -n 1 dash -c 'until [ -e rest ]; do :; done
    until [ -e go ]; do [ -e call$0 ] && rm call$0 && ipcrm -q 99 2>/dev/null; sleep 1; done'
    echo ok";

/// Resumes balancing, and returns as soon as a move has begun or even ended.
const RESUME: &str = r#"clusterctl balance resume && timeout 60 sh -c 'until
    clusterctl balance -o json | grep -Eq "\"moves\": ?true|\"guests\": ?[1-9]"; do :; done'"#;

pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    forget_failures(cluster)?;
    let result = migrate(cluster).and_then(|()| drain(cluster));
    let events = cluster.sh(1, "clusterctl balance resume; clusterctl events | tail -30")?;
    result.context(events)
}

fn start_paused(cluster: &Cluster) -> Result<(Resting<'_>, Vec<Process>)> {
    cluster.sh(1, "clusterctl balance pause")?;
    let job = Resting::start(cluster, TASKS)?;
    let all = four_tasks(cluster, &job)?;
    Ok((job, all))
}

/// Each task ends up on the requested node, and is there again after a forced return.
fn migrate(cluster: &Cluster) -> Result<()> {
    let (job, all) = start_paused(cluster)?;
    let wanted = || all.iter().zip([2, 3, 3, 2]);
    let words: Vec<_> = wanted().map(|(it, to)| format!("{} --to node{to}", it.id)).collect();
    let requests = format!("echo {} | xargs -P 4 -n 3 clusterctl migrate", words.join(" "));
    cluster.sh(1, &format!("{RESUME} && {requests}"))?;
    wanted().try_for_each(|(task, node)| cluster.sees_on(1, &task.id, node))?;

    let visitor = &all[0];
    job.says(&format!("touch rest call{}", number_of(visitor)), "ready")?;
    eventually("a forced return", SOON, || cluster.event(1, "needs-home", &visitor.id))?;
    eventually("the task to go back", SOON * 2, || {
        let events = cluster.events(1)?.into_iter().filter(|it| it.job == Some(job.job));
        Ok(events.filter_map(|it| it.reason).find(|it| it.starts_with("pinned:")))
    })?;
    wanted().try_for_each(|(task, node)| cluster.sees_on(1, &task.id, node))?;
    job.finish().map(drop)
}

/// A node is emptied although the balancer is sending tasks to it.
fn drain(cluster: &Cluster) -> Result<()> {
    let (job, _) = start_paused(cluster)?;
    let drains = "clusterctl drain node2; status=$?; clusterctl uncordon node3; exit $status";
    let drained = cluster.sh(1, &format!("clusterctl cordon node3 && {RESUME} && {drains}"));
    let all = tasks(cluster, &job);
    job.says("touch rest; clusterctl uncordon node2", "ready")?;
    drained?;
    ensure!(all?.iter().all(|it| it.node != "node2"), "a task is on the drained node");
    job.finish().map(drop)
}
