//! Controls remote swap, and runs a job whose evicted pages can be verified.

use std::time::Duration;

use anyhow::{ensure, Context, Result};

use super::cluster::{eventually, Cluster, PROGRAMS, SOON};

/// Of the program that is evicted, and pages of it that are to go.
pub(crate) const MIB: u64 = 8;
pub(crate) const PAGES: u64 = 2048;
/// What has the program look.
pub(crate) const VERIFY: &str = "pkill -USR1 -x touch";
/// Until all of it came back by faults: one took 55 ms where three guests shared two busy cores.
pub(crate) const SWAP_IN_MAX: Duration = Duration::from_secs(300);
/// What each of the others lends at most, where much of node1 goes; and until that is home.
const MUCH_MIB: u64 = 192;
const RECALL_MAX: Duration = Duration::from_secs(180);
/// A node is given up after 15 s, here times 4, and its processes' faults are answered then.
pub(crate) const DECLARED_DEAD: Duration = Duration::from_secs(180);

/// A job whose memory is known to the byte.
pub(crate) struct Swapped {
    /// Whose memory goes.
    pub(crate) owner: usize,
    pub(crate) job: u32,
    pub(crate) id: String,
    pub(crate) output: &'static str,
    /// At least so much of it must have gone: what is in use stays.
    pub(crate) gone_min: u64,
}

impl Swapped {
    pub(crate) fn begin(cluster: &Cluster, output: &'static str) -> Result<Self> {
        Self::begin_of(cluster, output, MIB)
    }

    /// With so much memory.
    pub(crate) fn begin_of(cluster: &Cluster, output: &'static str, mib: u64) -> Result<Self> {
        Self::begin_on(cluster, 1, output, mib)
    }

    /// On another node than node1.
    pub(crate) fn begin_on(
        cluster: &Cluster,
        owner: usize,
        output: &'static str,
        mib: u64,
    ) -> Result<Self> {
        Self::begin_with(cluster, owner, output, mib, "")
    }

    /// With further options for `clusterctl run`.
    pub(crate) fn begin_with(
        cluster: &Cluster,
        owner: usize,
        output: &'static str,
        mib: u64,
        options: &str,
    ) -> Result<Self> {
        let command = format!("{options} -- sh -c 'exec {PROGRAMS}/touch {mib} >{output}'");
        let job = cluster.run(owner, &command)?;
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

    /// Its memory goes to those nodes that lend.
    pub(crate) fn evict(&self, cluster: &Cluster) -> Result<()> {
        eventually("its memory to be swapped out", SOON, || {
            // Asked again each time: room is reserved, and coldness measured, on the way.
            self.force(cluster)?;
            let away = cluster.memory(self.owner, self.owner)?.swapped_bytes;
            Ok((away >= self.gone_min).then_some(()))
        })?;
        self.rest(cluster)
    }

    /// Pages of jobs of its node are to go, as many as it has.
    pub(crate) fn force(&self, cluster: &Cluster) -> Result<()> {
        cluster.sh(self.owner, &format!("sysctl -qw holon.swap.force_pages={PAGES}")).map(drop)
    }

    /// No more are to go.
    pub(crate) fn rest(&self, cluster: &Cluster) -> Result<()> {
        cluster.sh(self.owner, "sysctl -qw holon.swap.force_pages=0").map(drop)
    }

    /// Has it look at all of its memory, without `clusterctl`: that would say who can't be reached.
    pub(crate) fn look(&self, cluster: &Cluster) -> Result<()> {
        cluster.sh(self.owner, &format!(": >{}; {VERIFY}", self.output)).map(drop)
    }

    /// It looks at all of its memory.
    pub(crate) fn is_intact(&self, cluster: &Cluster) -> Result<()> {
        let line = format!(": >{}; clusterctl job kill {} -s USR1", self.output, self.job);
        cluster.sh(self.owner, &line)?;
        self.said(cluster, "intact", SWAP_IN_MAX)
    }

    /// It has lost nothing, as its node tells.
    pub(crate) fn has_no_loss(&self, cluster: &Cluster) -> Result<()> {
        let lost = cluster.event(self.owner, "memory-lost", &self.id)?;
        ensure!(lost.is_none(), "it has lost memory: {lost:?}");
        let shown = eventually("the process in ps", SOON, || cluster.process(self.owner, &self.id));
        shown.map(drop)
    }

    /// It dies of what it has lost, and its node says so.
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

/// All others lend much: when pages of all processes go, those of node1's system go as well.
pub(crate) fn lend_much(cluster: &Cluster) -> Result<()> {
    for node in 2..=cluster.len() {
        cluster.sh(node, &format!("sysctl -qw holon.swap.lend_max_mb={MUCH_MIB}"))?;
    }
    Ok(())
}

/// All that went of any process of node1 comes home; only jobs' pages may go from then on.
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

/// Waits until a node has no pages of others.
pub(crate) fn holds_nothing(cluster: &Cluster, node: usize) -> Result<()> {
    eventually(&format!("node{node} to hold nothing"), SOON, || {
        Ok((cluster.memory(1, node)?.held_bytes == 0).then_some(()))
    })
}

/// More than a node has: what is lent is wanted back.
pub(crate) const ALL_MB: u64 = 1 << 20;

/// A number of what node `owner` tells of its pages elsewhere.
pub(crate) fn owner_stat(cluster: &Cluster, owner: usize, name: &str) -> Result<u64> {
    let said = cluster.sh(owner, "cat /proc/sys/holon/swap/owner")?;
    let word = said.split_whitespace().skip_while(|word| *word != name).nth(1);
    Ok(word.with_context(|| format!("no {name} in: {said}"))?.parse()?)
}
