//! Scenarios for the login shell, job control, `clusterctl top`, and the CPUs that tools count.

use anyhow::Result;

use crate::place;
use crate::support::balancer::forget_failures;
use crate::support::cluster::Cluster;
use crate::support::login::play;
use crate::support::packages::unpack;
use crate::support::scenario::{long, Scenario};

pub(crate) const ALL: &[Scenario] = &[
    long("balance-cpu-counts", cpu_counts),
    long("balance-login-batch", batch),
    long("balance-login-terminal", |cluster| play(cluster, "terminal")),
    long("balance-login-disconnect", |cluster| play(cluster, "disconnect")),
    long("balance-login-shared", shared),
    long("balance-login-no-daemon", |cluster| play(cluster, "no_daemon")),
];

fn cpu_counts(cluster: &mut Cluster) -> Result<()> {
    unpack(cluster, "parallel cmake ninja-build python3-joblib snakemake")?;
    let script = place::repo().join("qemu-testbed/scenario/support/cpu-counts.sh");
    cluster.push(1, &script, "/var/tmp/cpu-counts.sh")?;
    play(cluster, "cpu_counts")
}

fn batch(cluster: &mut Cluster) -> Result<()> {
    forget_failures(cluster)?;
    play(cluster, "batch streams")
}

fn shared(cluster: &mut Cluster) -> Result<()> {
    unpack(cluster, "screen tmux")?;
    play(cluster, "one_job multiplexers")
}
