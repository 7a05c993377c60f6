//! Controls remote swap, and runs a job whose evicted pages can be verified.

use std::time::Duration;

use anyhow::{ensure, Context, Result};

use super::cluster::{eventually, Cluster, PROGRAMS, SOON};

/// The default size of the job, in MiB and in pages.
pub(crate) const MIB: u64 = 8;
pub(crate) const PAGES: u64 = 2048;
/// Makes the program verify its memory.
pub(crate) const VERIFY: &str = "pkill -USR1 -x touch";
/// The time limit for faulting all pages in. One fault can take 55 ms on a busy host.
pub(crate) const SWAP_IN_MAX: Duration = Duration::from_secs(300);
/// The amount that [`lend_much`] sets, and the time limit of [`recall`].
const MUCH_MIB: u64 = 192;
const RECALL_MAX: Duration = Duration::from_secs(180);
/// The time limit for a node to be declared dead, which takes 60 s at the testbed's time scale.
pub(crate) const DECLARED_DEAD: Duration = Duration::from_secs(180);

/// A job that fills its memory with known content, and verifies it at SIGUSR1 (`touch.c`). It
/// is not balanced, because a process that waits for swapped pages could be moved to their holder.
pub(crate) struct Swapped {
    /// The node on which the job was started.
    pub(crate) owner: usize,
    pub(crate) job: u32,
    pub(crate) id: String,
    pub(crate) output: &'static str,
    /// The number of bytes that `evict` waits for. It is half of the job, as pages in use stay.
    pub(crate) gone_min: u64,
}

impl Swapped {
    pub(crate) fn begin(cluster: &Cluster, output: &'static str) -> Result<Self> {
        Self::begin_of(cluster, output, MIB)
    }

    /// Starts a job of `mib` MiB on node1.
    pub(crate) fn begin_of(cluster: &Cluster, output: &'static str, mib: u64) -> Result<Self> {
        Self::begin_on(cluster, 1, output, mib)
    }

    /// Starts a job of `mib` MiB on `owner`.
    pub(crate) fn begin_on(
        cluster: &Cluster,
        owner: usize,
        output: &'static str,
        mib: u64,
    ) -> Result<Self> {
        Self::begin_with(cluster, owner, output, mib, "")
    }

    /// Like [`Self::begin_on`], with options for `clusterctl run`.
    pub(crate) fn begin_with(
        cluster: &Cluster,
        owner: usize,
        output: &'static str,
        mib: u64,
        options: &str,
    ) -> Result<Self> {
        let command = format!("sh -c 'exec {PROGRAMS}/touch {mib} >{output}'");
        let job = cluster.run(owner, &format!("--no-balance {options} -- {command}"))?;
        let id = cluster.find(owner, job, "touch")?;
        let swapped = Self { owner, job, id, output, gone_min: mib << 19 };
        swapped.said(cluster, "ready", SOON)?;
        Ok(swapped)
    }

    pub(crate) fn said(&self, cluster: &Cluster, word: &str, limit: Duration) -> Result<()> {
        eventually(&format!("{word:?} from {}", self.id), limit, || {
            let said = cluster.sh(self.owner, &format!("cat {}", self.output))?;
            Ok(said.contains(word).then_some(()))
        })
    }

    /// Evicts at least half of the job's size to the nodes that lend memory.
    pub(crate) fn evict(&self, cluster: &Cluster) -> Result<()> {
        eventually("its memory to be swapped out", SOON, || {
            // The request is repeated, because reserving room and finding cold pages take time.
            self.force(cluster)?;
            let away = cluster.memory(self.owner, self.owner)?.swapped_bytes;
            Ok((away >= self.gone_min).then_some(()))
        })?;
        self.rest(cluster)
    }

    /// Asks the owner to evict [`PAGES`] pages of its jobs.
    pub(crate) fn force(&self, cluster: &Cluster) -> Result<()> {
        cluster.sh(self.owner, &format!("sysctl -qw holon.swap.force_pages={PAGES}")).map(drop)
    }

    /// Cancels [`Self::force`].
    pub(crate) fn rest(&self, cluster: &Cluster) -> Result<()> {
        cluster.sh(self.owner, "sysctl -qw holon.swap.force_pages=0").map(drop)
    }

    /// Starts a verification. It avoids `clusterctl`, which fails if a node is unreachable.
    pub(crate) fn look(&self, cluster: &Cluster) -> Result<()> {
        cluster.sh(self.owner, &format!(": >{}; {VERIFY}", self.output)).map(drop)
    }

    /// Has the program verify all of its memory, and waits for the result.
    pub(crate) fn is_intact(&self, cluster: &Cluster) -> Result<()> {
        let line = format!(": >{}; clusterctl job kill {} -s USR1", self.output, self.job);
        cluster.sh(self.owner, &line)?;
        self.said(cluster, "intact", SWAP_IN_MAX)
    }

    /// Checks that the process still exists, and that no event reports lost memory.
    pub(crate) fn has_no_loss(&self, cluster: &Cluster) -> Result<()> {
        let lost = cluster.event(self.owner, "memory-lost", &self.id)?;
        ensure!(lost.is_none(), "it has lost memory: {lost:?}");
        let shown = eventually("the process in ps", SOON, || cluster.process(self.owner, &self.id));
        shown.map(drop)
    }

    /// Checks that touching the memory ends the job with a `memory-lost` event.
    pub(crate) fn dies_of_loss(&self, cluster: &Cluster) -> Result<()> {
        self.look(cluster)?;
        cluster.ended(self.owner, self.job, DECLARED_DEAD)?;
        let lost = cluster.event(self.owner, "memory-lost", &self.id)?;
        lost.context("no event says that it lost memory").map(drop)
    }

    pub(crate) fn end(&self, cluster: &Cluster) -> Result<()> {
        cluster.sh(self.owner, &format!("clusterctl job kill {} -s KILL", self.job))?;
        cluster.ended(self.owner, self.job, SOON)
    }
}

/// Makes exactly these of the nodes other than node1 lend memory.
pub(crate) fn lend_on(cluster: &Cluster, nodes: &[usize]) -> Result<()> {
    let mut pending: Vec<usize> = (2..=cluster.len()).collect();
    eventually("the amount of lent memory to change", SOON, || {
        for node in std::mem::take(&mut pending) {
            let mib = if nodes.contains(&node) { 64 } else { 0 };
            let line =
                format!("cd /proc/sys/holon/swap && echo {mib} >lend_max_mb && cat lend_frames");
            if cluster.sh(node, &line)?.starts_with("frames 0 ") == nodes.contains(&node) {
                pending.push(node);
            }
        }
        Ok(pending.is_empty().then_some(()))
    })
}

/// Makes the other nodes lend enough for the pages of node1's system processes as well.
pub(crate) fn lend_much(cluster: &Cluster) -> Result<()> {
    for node in 2..=cluster.len() {
        cluster.sh(node, &format!("sysctl -qw holon.swap.lend_max_mb={MUCH_MIB}"))?;
    }
    Ok(())
}

/// Fetches all evicted pages of node1, and restricts further eviction to jobs.
pub(crate) fn recall(cluster: &Cluster) -> Result<()> {
    cluster.sh(1, "sysctl -qw holon.swap.scope=1 holon.swap.recall=1")?;
    eventually("all pages to be home", RECALL_MAX, || {
        Ok((cluster.memory(1, 1)?.swapped_bytes == 0).then_some(()))
    })
}

/// Whether `blast`, run on node `from`, says that a process has memory on node `lost`.
pub(crate) fn blast_names(cluster: &Cluster, from: usize, lost: usize, id: &str) -> Result<bool> {
    eventually(&format!("all nodes to answer node{from}'s blast"), SOON, || {
        let blast = cluster.json(from, &format!("blast node{lost}"))?;
        // A node that did not answer might have named the process.
        let is_complete = blast["missing"].as_array().is_none_or(Vec::is_empty);
        let mut hurt = blast["processes"].as_array().context("blast lists no processes")?.iter();
        let is_named = hurt.any(|it| {
            it["process"] == id && it["why"] == "memory" && it["bytes"].as_u64() > Some(0)
        });
        Ok(is_complete.then_some(is_named))
    })
}

/// Waits until a node holds no pages for other nodes.
pub(crate) fn holds_nothing(cluster: &Cluster, node: usize) -> Result<()> {
    eventually(&format!("node{node} to hold nothing"), SOON, || {
        Ok((cluster.memory(1, node)?.held_bytes == 0).then_some(()))
    })
}

/// A value of `lend_keep_mb` above any node's RAM, which makes a holder give up all pages.
pub(crate) const ALL_MB: u64 = 1 << 20;

/// Reads one field of a node's `swap/owner` sysctl.
pub(crate) fn owner_stat(cluster: &Cluster, owner: usize, name: &str) -> Result<u64> {
    let said = cluster.sh(owner, "cat /proc/sys/holon/swap/owner")?;
    let word = said.split_whitespace().skip_while(|word| *word != name).nth(1);
    Ok(word.with_context(|| format!("no {name} in: {said}"))?.parse()?)
}
