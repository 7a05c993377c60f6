//! Jobs from Debian 13 keep their installation on a node with Debian testing.

use anyhow::{ensure, Context, Result};

use crate::build;
use crate::image::testing;
use crate::instance::ready;
use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::environments::Environment::System;
use crate::support::environments::{
    describe, drain, is_restored, protect, set_up, start_over, Project, OBSERVER,
};
use crate::ui::Step;

const TESTING: usize = 2;
/// Few files are the same in both releases, and the guests would need minutes to copy these.
const REMOVE_COMPILERS: &str = "cd /usr && rm -rf src include libexec/gcc share/perl \
    bin/{cargo,rust*,perf,*lto-dump*} lib/{gcc,rustlib,udev/hwdb*,python3/dist-packages/perf*} \
    lib/x86_64-linux-gnu/{libLLVM*,libclang*,librustc*,libz3*,lib?san*,*.a,perl} && sync";

/// The same holds for the largest of the packages that `--preload` adds.
const REMOVE_PRELOADED: &str = "cd /usr && rm -rf lib/{jvm,postgresql,git-core} \
    bin/{caddy,cmake,cpack,ctest,vim*} share/{cmake*,nodejs,postgresql,vim} \
    lib/x86_64-linux-gnu/libnode*";

pub(crate) fn prepare() -> Result<()> {
    testing::ensure().map(drop)
}

pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let step = Step::start("boot Debian testing on node2");
    let removal = cluster.begin(1, &format!("{REMOVE_PRELOADED} && {REMOVE_COMPILERS}"))?;
    cluster.kill(TESTING)?;
    ready::with_disk(cluster.instance(), TESTING, &testing::ensure()?, &build::last()?)?;
    (1..=cluster.len()).try_for_each(|node| cluster.sees_up(node, cluster.len()))?;
    ensure!(removal.finish()?.status.success(), "cannot remove the compilers of node1");
    let library = |node| cluster.sh(node, "getconf GNU_LIBC_VERSION");
    let (stable, newer) = (library(1)?, library(TESTING)?);
    ensure!(stable != newer, "both nodes have {stable}");
    step.done();

    cluster.sh(1, &format!("clusterctl cordon node{OBSERVER}"))?;
    set_up(cluster, &[])?;
    there_and_back(cluster)?;
    let step = Step::start("fail over to Debian testing");
    let project = Project::new(cluster, "failover", System, "lzma")?;
    let job = project.start(cluster, "--checkpoint-every 5m")?;
    protect(cluster, job.number)?;
    cluster.kill(1)?;
    let home = is_restored(cluster, job.number)?;
    ensure!(home == format!("node{TESTING}"), "the job was restored on {home}");
    job.finish(cluster)?;
    step.done();

    start_over(cluster, &[job.number])?;
    cluster.kill(TESTING)?;
    cluster.start(TESTING)?;
    cluster.sh(1, &format!("clusterctl uncordon node{OBSERVER}")).map(drop)
}

/// A detached job loads a compiled module and starts programs on each node.
fn there_and_back(cluster: &Cluster) -> Result<()> {
    let job = Project::new(cluster, "drained", System, "decimal sqlite3")?.start(cluster, "-d")?;
    let number = job.number;
    let home = || Ok(cluster.json(OBSERVER, &format!("job show {number}"))?["home"].take());
    let step = Step::start("drain a job to Debian testing");
    drain(cluster)?;
    step.done();
    job.step(cluster)?;
    let away: Result<_> = home();
    ensure!(away? == format!("node{TESTING}"), "{}", describe(cluster, number));
    cluster.sh(1, "clusterctl uncordon node1")?;
    eventually("the job to return", 2 * SOON, || Ok((home()? == "node1").then_some(())))
        .with_context(|| describe(cluster, number))?;
    job.finish(cluster)
}
