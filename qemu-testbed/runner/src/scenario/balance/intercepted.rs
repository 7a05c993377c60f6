//! The interception of system calls: what it catches in every job, and when it ends.

use anyhow::{ensure, Result};

use crate::support::cluster::{Cluster, SOON};
use crate::support::counters;
use crate::support::scenario::{long, Scenario};
use crate::support::scripts::play;

pub(crate) const ALL: &[Scenario] = &[
    long("balance-relatives", |cluster| play(cluster, "signals/compare.py relatives.py")),
    long("balance-waits", |cluster| play(cluster, "signals/compare.py waits.py")),
    long("balance-rewound", |cluster| play(cluster, "signals/compare.py rewound.py")),
    long("balance-returns", |cluster| play(cluster, "balance/guard.py --all")),
    long("balance-intercepted", intercepted),
];

/// A node stops intercepting calls when a job that lives on has left, and resumes on its return.
/// That takes node3 a minute, in which the cases of `intercepted.py` run on the other two.
fn intercepted(cluster: &mut Cluster) -> Result<()> {
    const WAIT: &str = "until grep -q 0 /proc/sys/holon/syscall_probe; do sleep 2; done";
    let job = cluster.run(1, "--no-balance -- sleep 100000")?;
    let id = cluster.find(1, job, "sleep")?;
    let visit = || {
        cluster.migrate(&id, 3)?;
        ensure!(counters::read(cluster, 3, "syscall_probe")? == 1, "a guest runs unguarded");
        cluster.migrate(&id, 1)
    };
    visit()?;
    let cases = play(cluster, "balance/intercepted.py");
    cluster.sh(3, &format!("timeout {} sh -c '{WAIT}'", 3 * SOON.as_secs()))?;
    visit()?;
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    cases.and(cluster.ended(1, job, SOON))
}
