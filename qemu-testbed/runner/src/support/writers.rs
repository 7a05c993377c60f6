//! A checkpointed job and a service on a mirror. Each appends numbers to a file, and prints a
//! number once that is synced.

use anyhow::{ensure, Context, Result};
use serde_json::Value;

use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::ledger::{is_protected, reaches};
use crate::support::packages::unpack_on;

const DIRECTORY: &str = "/home/user/upgraded";
const IMAGE: &str = "/var/lib/holon-volumes/rows.img";
/// It takes the path of the file, and ends after a whole step when it gets `SIGUSR1`.
const PROGRAM: &str = r#"perl -MIO::Handle -e '$| = 1; $SIG{USR1} = sub { $done = 1 };
    open my $file, ">>", $ARGV[0] or die $!;
    until ($done) { $n++; syswrite $file, "$n\n" and $file->sync or die $!; print "$n\n";
        select undef, undef, undef, 0.5 }'"#;

pub(crate) struct Writers {
    pub(crate) job: u32,
    pub(crate) service: u32,
}

impl Writers {
    /// Starts both on node1. The other copy of the mirror is on node2.
    pub(crate) fn start(cluster: &Cluster) -> Result<Self> {
        (1..=cluster.len()).try_for_each(|node| unpack_on(cluster, node, "drbd-utils"))?;
        cluster.sh(1, "clusterctl volume create rows --mirror node1,node2 --size 64M")?;
        let options = "--name rows --restart always --on node1 --volume rows --cwd /";
        let service = cluster.run_as_root(1, &format!("{options} -- {PROGRAM} /vol/rows/rows"))?;
        cluster.sh(1, &as_user(&format!("rm -rf {DIRECTORY} && mkdir {DIRECTORY}")))?;
        // Only the scenario takes checkpoints, so that the record does not change in a sample.
        let options = format!("--checkpoint-every 1h --cwd {DIRECTORY}");
        let job = cluster.run(1, &format!("{options} -- {PROGRAM} rows"))?;
        [job, service].into_iter().try_for_each(|it| reaches(cluster, 1, it, 1))?;
        let this = Self { job, service };
        this.are_protected(cluster).map(|()| this)
    }

    /// Checks that the mirror is whole, and that a new checkpoint gets a replica.
    pub(crate) fn are_protected(&self, cluster: &Cluster) -> Result<()> {
        eventually("both copies to be current", 3 * SOON, || {
            Ok((cluster.json(1, "volume list")?["items"][0]["state"] == "ok").then_some(()))
        })?;
        let number = |row: &Value| row["checkpoint"]["number"].as_u64();
        let before = number(&is_protected(cluster, 1, self.job, |_| true)?);
        cluster.sh(1, &as_user(&format!("clusterctl checkpoint {}", self.job)))?;
        is_protected(cluster, 1, self.job, |row| number(row) > before).map(drop)
    }

    /// Moves the job to node1, which alone has the new release, and on to node2. Each release
    /// takes a checkpoint, and stores the other's.
    pub(crate) fn moves_both_ways(&self, cluster: &Cluster) -> Result<()> {
        for to in [1, 2] {
            let home = home_of(cluster, self.job)?;
            if home != to {
                cluster.sh(home, &format!("clusterctl job move {} --to node{to}", self.job))?;
            }
            self.are_protected(cluster)?;
        }
        Ok(())
    }

    /// Rolls the job back, lets it end, and checks that its first node has each line once.
    pub(crate) fn finish_job(&self, cluster: &Cluster) -> Result<()> {
        let job = self.job;
        cluster.sh(1, &as_user(&format!("clusterctl restore {job}")))?;
        is_protected(cluster, 1, job, |row| row["restarts"] == 1)?;
        self.are_protected(cluster)?;
        cluster
            .sh(1, &format!("clusterctl job kill {job} -s USR1 && clusterctl job wait {job}"))?;
        let printed = counted(&cluster.sh(1, &format!("clusterctl job logs {job}"))?)?;
        let stored = counted(&cluster.sh(1, &format!("cat {DIRECTORY}/rows"))?)?;
        ensure!(stored == printed, "the job has printed {printed} rows, and delivered {stored}");
        cluster.sh(1, &format!("rm -r {DIRECTORY}")).map(drop)
    }

    /// Removes the service, and checks that both copies have each line that it has printed.
    pub(crate) fn finish_service(&self, cluster: &Cluster) -> Result<()> {
        let log = cluster.sh(1, &format!("clusterctl job logs {}", self.service))?;
        let printed = counted(&log)?;
        cluster.sh(1, "timeout 300 clusterctl service remove rows")?;
        eventually("the mirror to be idle", SOON, || {
            let idle = "grep 'Connected ro:Secondary/Secondary ds:UpToDate/UpToDate' /proc/drbd";
            Ok(cluster.capture(1, idle)?.status.success().then_some(()))
        })?;
        cluster.sh(1, "clusterctl volume remove rows")?;
        for node in [1, 2] {
            eventually(&format!("node{node} to release its copy"), SOON, || {
                Ok(cluster.sh(node, &format!("losetup -j {IMAGE}"))?.is_empty().then_some(()))
            })?;
            let read = format!("mount -o ro -t ext4 {IMAGE} /mnt && cat /mnt/rows && umount /mnt");
            let stored = counted(&cluster.sh(node, &format!("{read} && rm {IMAGE}"))?)?;
            ensure!(stored >= printed, "of {printed} synced rows, node{node} has {stored}");
        }
        Ok(())
    }
}

pub(crate) fn home_of(cluster: &Cluster, job: u32) -> Result<usize> {
    let row = cluster.json(1, &format!("job show {job}"))?;
    let home = row["home"].as_str().and_then(|name| name.strip_prefix("node")?.parse().ok());
    home.with_context(|| format!("job {job} has no home: {row}"))
}

/// Checks that the lines are the numbers from 1 on, and returns the last.
pub(crate) fn counted(text: &str) -> Result<usize> {
    let gap = text.lines().zip(1u32..).find(|(line, number)| *line != number.to_string());
    ensure!(gap.is_none(), "a line differs from its number: {gap:?}");
    Ok(text.lines().count())
}
