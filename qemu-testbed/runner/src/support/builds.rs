//! A reference build, and shell commands that cause compilers to be placed.

use anyhow::{ensure, Result};

use super::cluster::{as_user, Cluster, Running, PROGRAMS};
use crate::process::quote;

/// The CPU time of the build: long enough for it to spread, and for a node to fail meanwhile.
const BUILD_S: u32 = 25;
/// Prints a digest of the build's outputs.
pub(crate) const DIGEST: &str = "cd build && sha256sum $(sort targets) | sha256sum";

/// Replaces the build directory with a clean copy of the project.
pub(crate) const FRESH: &str = "rm -rf build && cp -a project build";

/// Fills each CPU of the home with a program that counts as a compiler, so that the next one is
/// placed. They sleep until the file `go` exists. The text has no single quotes.
///
/// `-E` keeps them at home. Otherwise a brief load could send one away, and leave its CPU free.
pub(crate) const FILL_HOME: &str = "cp /bin/dash cc1plus; for cpu in $(seq $(/usr/bin/nproc)); do \
    ./cc1plus -c \":>full$cpu; until [ -e go ]; do sleep 1; done\" -E & \
    until [ -e full$cpu ]; do sleep 0.2; done; done";

/// The digest of a build without Holon, which is cached in the guest. It uses the same directory as
/// other builds, because object files contain paths.
pub(crate) fn local_digest(cluster: &Cluster) -> Result<String> {
    let made = format!("test -e project/targets || {PROGRAMS}/project project {BUILD_S}");
    cluster.sh(1, &as_user(&made))?;
    let known = cluster.capture(1, "cat /home/user/build.digest")?;
    if known.status.success() {
        return Ok(String::from_utf8_lossy(&known.stdout).trim().to_owned());
    }
    cluster.sh(1, &as_user(&format!("{FRESH} && cd build && make -j2 $(cat targets)")))?;
    cluster.sh(1, &as_user(&format!("{DIGEST} | tee ../build.digest")))
}

/// Freezes the first C compiler that runs on a node, so that it is still there when the node's
/// power is cut. On a fast guest, a compiler ends sooner than the testbed can react to it.
pub(crate) struct Trap(Running);

impl Trap {
    /// Unlike `SIGSTOP`, the cgroup freezer is invisible to the compiler's parent. An empty cgroup
    /// counts as frozen too, and means that the compiler has exited first.
    const SCRIPT: &str = "until pid=$(pgrep -n -x cc1) && \
          own=$(cut -d : -f 3 /proc/$pid/cgroup) && held=/sys/fs/cgroup$own/held && \
          mkdir -p $held && echo 1 >$held/cgroup.freeze && echo $pid >$held/cgroup.procs && \
          until grep -qx 'frozen 1' $held/cgroup.events; do sleep 0.05; done && \
          grep -qx 'populated 1' $held/cgroup.events; \
        do sleep 0.05; done";
    const LIMIT_S: u32 = 300;

    /// Call this before the build starts.
    pub(crate) fn set(cluster: &Cluster, node: usize) -> Result<Self> {
        let line = format!("timeout {} sh -c {}", Self::LIMIT_S, quote(Self::SCRIPT));
        cluster.begin(node, &line).map(Self)
    }

    /// Waits until a compiler is frozen.
    pub(crate) fn has_caught_a_compiler(self) -> Result<()> {
        let output = self.0.finish()?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "no compiler has run on the node: {errors}");
        Ok(())
    }
}

/// Creates a program whose name is on the default list for exec placement.
pub(crate) const COMPILER: &str = "cp /bin/dash cc1";
pub(crate) const REPORT: &str = "echo ready; until [ -e go ]; do sleep 1; done; echo ok";

/// The nodes on which the job runs programs called `cc1` or `cc1plus`.
pub(crate) fn compilers(cluster: &Cluster, job: u32) -> Result<Vec<String>> {
    let all = cluster.processes(1)?.into_iter().filter(|it| it.job == job);
    let mut nodes: Vec<_> =
        all.filter(|it| it.command.starts_with("./cc1")).map(|it| it.node).collect();
    nodes.sort();
    nodes.dedup();
    Ok(nodes)
}

pub(crate) fn all_on_node1(cluster: &Cluster, job: u32) -> Result<()> {
    let nodes = compilers(cluster, job)?;
    ensure!(nodes == ["node1"], "job {job} runs its programs on {nodes:?}");
    Ok(())
}
