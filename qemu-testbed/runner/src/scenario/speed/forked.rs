//! A page that forked workers share is sent once, whether they move together or one by one.

use anyhow::{ensure, Result};

use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};
use crate::support::counters;

const WORKERS: usize = 5;
const MIB: u64 = 24;
const PAGES: u64 = MIB << 8;
const KEEP_MS: &str = "/proc/sys/holon/postcopy/shared_keep_ms";
const SCAN_SLEEP_MS: &str = "/sys/kernel/mm/transparent_hugepage/khugepaged/scan_sleep_millisecs";

pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    // khugepaged would move the last worker's pages to new frames, which are sent again.
    let sleep_ms =
        cluster.sh(1, &format!("cat {SCAN_SLEEP_MS} && echo 3600000 >{SCAN_SLEEP_MS}"))?;
    let result = cases(cluster);
    cluster.sh(1, &format!("echo {sleep_ms} >{SCAN_SLEEP_MS}"))?;
    result
}

fn cases(cluster: &Cluster) -> Result<()> {
    sends_once(cluster, "as a tree", |pool| {
        pool.migrate(0)?;
        pool.check(1)
    })?;
    sends_once(cluster, "one by one", |pool| {
        (1..=WORKERS).try_for_each(|worker| {
            pool.migrate(worker)?;
            // Only then does the last worker write in place. The others race with the stream.
            if worker == WORKERS - 1 {
                pool.released()?;
            }
            pool.check(worker)
        })
    })?;
    survives_eviction(cluster)?;
    expires(cluster)
}

fn sends_once(cluster: &Cluster, how: &str, moves: impl Fn(&Pool<'_>) -> Result<()>) -> Result<()> {
    let pool = Pool::start(cluster, MIB)?;
    let before = counters::read(cluster, 1, "postcopy/served_data")?;
    moves(&pool)?;
    pool.released()?;
    let sent = counters::read(cluster, 1, "postcopy/served_data")? - before;
    println!("{sent} pages were sent for {PAGES} shared ones when the workers moved {how}.");
    // The margin also has to cover the workers' private pages.
    ensure!((PAGES..=PAGES + PAGES / 10).contains(&sent), "each page should be sent once");
    pool.end()
}

/// The target's shrinker empties the cache, of which the source knows nothing.
fn survives_eviction(cluster: &Cluster) -> Result<()> {
    let pool = Pool::start(cluster, 2)?;
    pool.migrate(1)?;
    pool.released()?;
    eventually("the shrinker to empty the cache", SOON, || {
        cluster.sh(2, "echo 2 >/proc/sys/vm/drop_caches")?;
        Ok((counters::read(cluster, 2, "postcopy/shared_cached")? == 0).then_some(()))
    })?;
    let before = counters::read(cluster, 2, "postcopy/pages_missed")?;
    pool.migrate(2)?;
    pool.check(1)?;
    let missed = counters::read(cluster, 2, "postcopy/pages_missed")? - before;
    ensure!(missed > 0, "the source did not refer to the evicted pages");
    pool.end()
}

fn expires(cluster: &Cluster) -> Result<()> {
    for (node, name) in [(1, "postcopy/shared_sent"), (2, "postcopy/shared_cached")] {
        let keep_ms = cluster.sh(node, &format!("cat {KEEP_MS} && echo 1 >{KEEP_MS}"))?;
        let expired = eventually(&format!("{name} to become 0"), SOON, || {
            Ok((counters::read(cluster, node, name)? == 0).then_some(()))
        });
        cluster.sh(node, &format!("echo {keep_ms} >{KEEP_MS}"))?;
        expired?;
    }
    Ok(())
}

/// A job of `prefork` on node 1.
struct Pool<'a> {
    cluster: &'a Cluster,
    job: u32,
    /// The parent, and then the workers.
    ids: Vec<String>,
}

impl<'a> Pool<'a> {
    fn start(cluster: &'a Cluster, mib: u64) -> Result<Self> {
        // The workers outnumber the CPUs, and a move by the balancer would send further pages.
        let job = cluster.run(1, &format!("--no-balance -- {PROGRAMS}/prefork {mib}"))?;
        let mut pool = Self { cluster, job, ids: Vec::new() };
        pool.reported(0)?;
        pool.ids = eventually("the parent and its workers", SOON, || {
            let all = cluster.processes(1)?.into_iter();
            let own = all.filter(|it| it.job == job && it.command.contains("prefork"));
            let ids: Vec<_> = own.map(|it| it.id).collect();
            Ok((ids.len() == WORKERS + 1).then_some(ids))
        })?;
        pool.ids.sort_by_key(|id| (id.len(), id.clone()));
        Ok(pool)
    }

    fn migrate(&self, process: usize) -> Result<()> {
        let line = format!("clusterctl migrate {} --to node2", self.ids[process]);
        self.cluster.sh(1, &line).map(drop)
    }

    /// Makes all workers write to some pages and check every byte.
    fn check(&self, round: usize) -> Result<()> {
        self.cluster.sh(1, &format!("clusterctl job kill {} -s USR1", self.job))?;
        self.reported(round)
    }

    fn reported(&self, round: usize) -> Result<()> {
        let wanted = format!("ok {round}");
        eventually(&format!("all workers to print {wanted}"), SOON, || {
            let log = self.cluster.sh(1, &format!("clusterctl job logs {}", self.job))?;
            ensure!(!log.contains("bad"), "the workers printed:\n{log}");
            Ok((log.matches(&wanted).count() == WORKERS).then_some(()))
        })
    }

    /// Waits until node 1 has dropped the memory of the workers that have left.
    fn released(&self) -> Result<()> {
        eventually("node1 to release the address spaces", SOON, || {
            let spaces = self.cluster.sh(1, "cat /proc/sys/holon/postcopy/spaces")?;
            Ok(spaces.contains("sources 0 ").then_some(()))
        })
    }

    fn end(self) -> Result<()> {
        self.cluster.sh(1, &format!("clusterctl job kill {}", self.job))?;
        self.cluster.ended(1, self.job, SOON)
    }
}
