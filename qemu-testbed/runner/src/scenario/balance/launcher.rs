//! Tasks spread although the balancer has moved the program that starts them.

use anyhow::{ensure, Context, Result};

use crate::support::balancer::forget_failures;
use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::packages::unpack;
use crate::support::resting::Resting;
use crate::support::tasks::tasks;

const TASKS: usize = 5;
const COMPUTE: &str = "i=0; while [ $i -lt 9999 ]; do i=$((i+1)); done";

/// Each of these starts five runs of the script `task`.
const LAUNCHERS: [&str; 2] = [
    "seq 5 | xargs -P 5 -n 1 dash task",
    "PARALLEL_HOME=$PWD parallel -j 5 -u dash task ::: 1 2 3 4 5",
];

pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    unpack(cluster, "parallel")?;
    forget_failures(cluster)?;
    LAUNCHERS.iter().try_for_each(|launcher| {
        spread(cluster, launcher).with_context(|| {
            let line = "clusterctl ps; clusterctl balance; clusterctl events | tail -n 20";
            format!("{launcher}:\n{}", cluster.sh(1, line).unwrap_or_default())
        })
    })
}

fn spread(cluster: &Cluster, launcher: &str) -> Result<()> {
    // These keep the home busy until the shell, which computes too, has been moved away.
    let busy = "for it in 1 2 3; do sh -c 'while :; do :; done' & done; echo ready; wait";
    let ballast = Resting::start_with(cluster, "--no-balance", busy)?;
    let script = format!(
        "echo 'until [ -e go ]; do {COMPUTE}; done; echo task $1' >task; \
         read home </proc/sys/holon/slot; echo ready; \
         until read slot </proc/sys/holon/slot; [ $slot != $home ]; do {COMPUTE}; done; \
         echo moved; {launcher} | sort; echo ok"
    );
    let job = Resting::start(cluster, &script)?;
    job.says(":", "moved")?;
    eventually("the tasks to start", SOON * 3, || {
        Ok((tasks(cluster, &job)?.len() == TASKS).then_some(()))
    })?;
    drop(ballast);
    eventually("each task to have a CPU", SOON * 2, || {
        let all = tasks(cluster, &job)?;
        let most = all.iter().map(|one| all.iter().filter(|it| it.node == one.node).count()).max();
        if most == Some(TASKS) {
            // The task may have left the node that is asked about it.
            let explain = format!("explain {}", all[0].id);
            let explanation = cluster.json(1, &explain).unwrap_or_default();
            ensure!(explanation["balance"]["name"] != "moved-often", "it stays: {explanation}");
        }
        Ok((all.len() == TASKS && most <= Some(2)).then_some(()))
    })?;
    let said = job.finish()?;
    let expected = "ready\nmoved\ntask 1\ntask 2\ntask 3\ntask 4\ntask 5\nok";
    ensure!(said == expected, "the batch printed: {said}");
    Ok(())
}
