//! A node whose CPUs are overloaded keeps its sessions.

use std::time::Duration;

use anyhow::{ensure, Result};

use crate::support::cluster::{Cluster, SOON};
use crate::support::network::sessions;

/// The number of idle-priority processes that write to a pipe on another node.
const WRITERS: usize = 6;
/// The number of busy loops that starve the writers.
const BURNERS: usize = 64;
/// Three times the session timeout, at the testbed's time scale.
const LOADED: Duration = Duration::from_secs(3 * 4 * 4);

/// Tasks that are preempted inside the module must not make their node appear dead.
pub(crate) fn is_heard(cluster: &mut Cluster) -> Result<()> {
    // The pipes are not read until all writers have moved, or the first would slow down the rest.
    let pipeline = "yes | { until [ -e /run/heard.go ]; do sleep 2; done; cat >/dev/null; }";
    let mut jobs = Vec::new();
    for _ in 0..WRITERS {
        // The readers overload node1, but have to stay there.
        let job = cluster.run(1, &format!("--no-balance -- sh -c '{pipeline}'"))?;
        let id = cluster.find(1, job, "yes")?;
        cluster.migrate(&id, 2)?;
        jobs.push(job);
    }
    cluster.sh(1, "touch /run/heard.go")?;
    jobs.iter().try_for_each(|job| cluster.find(1, *job, "cat").map(drop))?;
    cluster.sh(1, "rm /run/heard.go")?;
    let before = sessions(cluster)?;
    // The loops join the writers' cgroups, which would otherwise get their own share of the CPU.
    let load = format!(
        "set -e; touch /run/burn; for pid in $(pgrep -x yes); do \
           chrt -i -p 0 $pid; \
           group=/sys/fs/cgroup$(cut -d: -f3 /proc/$pid/cgroup); \
           sh -c 'echo $$ >$0/cgroup.procs; for n in $(seq {each}); do \
                    while test -e /run/burn; do :; done & done; wait' \
             $group </dev/null >/dev/null 2>&1 & \
         done; sleep {time}; rm /run/burn; wait",
        each = BURNERS / WRITERS,
        time = LOADED.as_secs(),
    );
    let loaded = cluster.sh(2, &load);
    let after = sessions(cluster)?;
    for job in jobs {
        cluster.sh(1, &format!("clusterctl job kill {job} -s KILL; true"))?;
        cluster.ended(1, job, SOON)?;
    }
    loaded?;
    ensure!(after == before, "node1's sessions: {before:?} before the load, {after:?} after");
    (1..=cluster.len()).try_for_each(|node| cluster.sees_up(node, cluster.len()))
}
