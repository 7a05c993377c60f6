//! What the jobs of a drain share, and what a frozen job does not wait for.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{as_user, eventually, Cluster, PROGRAMS, SOON};
use crate::support::{counters, soak};
use crate::switch::Faults;

const PORTABLE: &str = "--portable --cwd /tmp --";
const SECRET: &str = "/etc/speed-drain";
/// The PIDs of the sleeping jobs on a node.
const SLEEPERS: &str = "pgrep -xf 'sleep 5801'";
const RATE_MBIT: u64 = 2;
const AHEAD: &str = "stats/frozen_bytes_ahead";
const OVERTAKES: &str = "stats/frozen_overtakes";
/// The number of jobs in the drain whose memory is held back.
const HELD_JOBS: usize = 8;
const STREAM: &str = "/proc/sys/holon/postcopy/stream";
const STREAMED: &str = "postcopy/pages_fetched_stream";
const PAUSES: &str = "postcopy/stream_pauses";

pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    cluster.sh(1, &format!("umask 077; echo old >{SECRET}; clusterctl cordon node3"))?;
    let ahead = counters::read(cluster, 1, AHEAD)?;
    let count: usize = if soak::is_on() { 20 } else { 8 };
    let mut jobs = vec![cluster.run_as_root(1, &format!("{PORTABLE} sleep 5801"))?];
    jobs.extend(sleepers(cluster, count - 1)?);
    println!("{}", cluster.sh(2, "clusterctl drain node1")?);
    cluster.sh(2, "clusterctl uncordon node1 && clusterctl uncordon node3")?;
    has_copies(cluster, &[format!("{count} old").as_str()])?;
    let inside = format!("nsenter -m -t $({SLEEPERS} -n -u user)");
    let readable = format!("find /etc/passwd {SECRET} /.holon -maxdepth 0 -readable");
    let user = "setpriv --reuid user --regid user --clear-groups";
    let found = cluster.sh(2, &format!("{inside} {user} {readable}"))?;
    ensure!(found == "/etc/passwd", "the user can read: {found}");
    cluster.sh(2, &format!("{inside} test ! -w {SECRET}"))?;

    cluster.sh(1, &format!("touch -r {SECRET} /tmp/time; echo new >{SECRET}"))?;
    cluster.sh(1, &format!("touch -r /tmp/time {SECRET}; rm /tmp/time"))?;
    // One of these jobs has received the copy.
    end(cluster, jobs.drain(..count - 1))?;
    let later = sleepers(cluster, 3)?;
    downtime_us(cluster, later[0])?;
    jobs.push(overtakes_pages(cluster, later[1], later[2])?);
    let ahead = counters::read(cluster, 1, AHEAD)? - ahead;
    ensure!(ahead == 0, "frozen jobs have waited behind {ahead} bytes of bulk data");
    has_copies(cluster, &["1 old", "3 new"])?;
    cluster.sh(1, &format!("rm {SECRET}"))?;
    end(cluster, jobs.into_iter().chain(later))?;
    cluster.sh(2, &format!("clusterctl cordon node3 && echo 0 >{STREAM}"))?;
    let result = leaves_memory_behind(cluster);
    let undo = format!("echo 1 >{STREAM}; clusterctl uncordon node1 && clusterctl uncordon node3");
    result.and(cluster.sh(2, &undo).map(drop))
}

/// Drains node1 while node2 fetches no memory in the background. Each job but the first is then
/// frozen beside the memory of those before it.
fn leaves_memory_behind(cluster: &Cluster) -> Result<()> {
    let jobs = sleepers(cluster, HELD_JOBS)?;
    let counts = || -> Result<[u64; 3]> {
        let walks = cluster.sh(1, "journalctl -q -b -u holond -o cat | grep -c '^listing /etc'")?;
        let streamed = counters::read(cluster, 2, STREAMED)?;
        Ok([walks.parse()?, counters::read(cluster, 1, PAUSES)?, streamed])
    };
    let before = counts()?;
    let drain = cluster.begin(2, "clusterctl drain node1")?;
    for job in &jobs {
        eventually(&format!("job {job} to move"), 3 * SOON, || {
            Ok((cluster.json(2, &format!("job show {job}"))?["home"] == "node2").then_some(()))
        })?;
    }
    let after = counts()?;
    // The drain ends when nothing needs that memory any more.
    end(cluster, jobs.into_iter())?;
    let drained = drain.finish()?;
    ensure!(drained.status.success(), "the drain has failed: {drained:?}");
    let [walks, pauses, streamed] = [0, 1, 2].map(|at| after[at] - before[at]);
    println!("{HELD_JOBS} jobs: {walks} walks of /etc, {pauses} freezes beside unfetched memory");
    ensure!(walks == 1, "/etc was walked {walks} times");
    ensure!(streamed == 0, "{streamed} pages were fetched in the background");
    let waited = (HELD_JOBS as u64 - 1).saturating_sub(pauses);
    ensure!(waited == 0, "{waited} freezes came only after the memory of the other jobs had left");
    Ok(())
}

fn sleepers(cluster: &Cluster, count: usize) -> Result<Vec<u32>> {
    let start = format!("seq {count} | xargs -I@ clusterctl run -d {PORTABLE} sleep 5801");
    cluster.sh(1, &as_user(&start))?.lines().map(|line| Ok(line.parse()?)).collect()
}

fn end(cluster: &Cluster, jobs: impl Iterator<Item = u32>) -> Result<()> {
    let jobs = jobs.map(|job| job.to_string()).collect::<Vec<_>>().join(" ");
    let each = "clusterctl job kill $job || exit; clusterctl job wait $job";
    cluster.sh(2, &format!("for job in {jobs}; do {each}; done; true")).map(drop)
}

/// Checks for each copy of `/etc` on node2 how many jobs use it, and what it contains.
fn has_copies(cluster: &Cluster, wanted: &[&str]) -> Result<()> {
    let each =
        format!("file=/proc/$pid/root{SECRET}; read text <$file; stat -c \"$text %d\" $file");
    let count = "sort | uniq -c | awk '{ print $1, $2 }' | sort";
    let found = cluster.sh(2, &format!("for pid in $({SLEEPERS}); do {each}; done | {count}"))?;
    ensure!(found.lines().eq(wanted.iter().copied()), "copies of /etc: {found:?}, not {wanted:?}");
    Ok(())
}

fn downtime_us(cluster: &Cluster, job: u32) -> Result<u64> {
    let moved = cluster.json(1, &format!("job move {job} --to node2"))?;
    moved["freeze_us"].as_u64().with_context(|| format!("no downtime in {moved}"))
}

/// Moves one job over a slow link that is idle, and one while the memory of a third fills it.
/// Returns the third.
fn overtakes_pages(cluster: &mut Cluster, first: u32, second: u32) -> Result<u32> {
    let large = cluster.run(1, &format!("{PORTABLE} {PROGRAMS}/touch 48"))?;
    eventually("the memory to be touched", SOON, || {
        Ok(cluster.sh(1, &format!("clusterctl job logs {large}"))?.contains("ready").then_some(()))
    })?;
    let id = cluster.find(1, large, "touch")?;
    cluster.instance().link(1, 2, Faults { rate_mbit: RATE_MBIT, ..Faults::default() })?;
    let idle_us = downtime_us(cluster, first)?;
    downtime_us(cluster, large)?;
    let before = counters::read(cluster, 1, OVERTAKES)?;
    let busy_us = downtime_us(cluster, second)?;
    ensure!(cluster.alive(2, &id)?.remote_bytes > 0, "the link was idle again");
    cluster.instance().link(1, 2, Faults::default())?;
    let overtakes = counters::read(cluster, 1, OVERTAKES)? - before;
    println!("downtime: {idle_us} us on the idle link, {busy_us} us on the full one");
    ensure!(overtakes >= 2, "of the last copy and the manifest, {overtakes} overtook the pages");
    cluster.fetched(2, &id).map(|()| large)
}
