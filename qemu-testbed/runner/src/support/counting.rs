//! A job that writes numbered lines, so that its file shows any lost or repeated work.

use std::time::Duration;

use anyhow::{ensure, Result};

use super::cluster::{eventually, Cluster, PROGRAMS};

/// More lines than any scenario has time for. SIGUSR1 ends the counter.
const LINES: u64 = 10_000_000;
/// The number of new lines that counts as progress.
const MORE: u64 = 50;
/// This time limit is long because some scenarios overload the counter's node.
const ENDED: Duration = Duration::from_secs(300);

/// The command that counts into a file; `program` is the counter's name, or a path to a copy.
pub(crate) fn command_of(program: &str, file: &str) -> String {
    format!("{program} {file} {LINES} 300000")
}

/// The command of a busy counter.
pub(crate) fn command(file: &str) -> String {
    command_of(&format!("{PROGRAMS}/counter"), file)
}

/// A counter that sleeps between its lines. A bystander only has to survive, and a busy one would
/// take a host core from the guests.
pub(crate) fn idle_command(file: &str) -> String {
    format!("{PROGRAMS}/counter {file} {LINES} 0")
}

/// Checks that the counter makes progress, stops it, and verifies its file on `node`.
pub(crate) fn finished(cluster: &Cluster, node: usize, job: u32, file: &str) -> Result<()> {
    let lines =
        || -> Result<u64> { Ok(cluster.sh(node, &format!("cat {file} | wc -l"))?.parse()?) };
    let before = lines()?;
    eventually(&format!("{file} to grow"), ENDED, || Ok((lines()? > before + MORE).then_some(())))?;
    // The command fails if a node is down. The file's last line shows whether the signal arrived.
    cluster.sh(node, &format!("clusterctl job kill {job} -s USR1; true"))?;
    cluster.ended(node, job, ENDED)?;
    let check = format!(
        "awk '$1 == \"end\" && !end {{ end = NR; next }} end || $1 != NR {{ bad = 1 }} \
         END {{ print end && end == NR, bad + 0 }}' {file}"
    );
    let seen = cluster.sh(node, &check)?;
    ensure!(seen == "1 0", "{file} has (its end, bad lines): {seen}");
    Ok(())
}

/// The last number in its file.
pub(crate) fn last_line(cluster: &Cluster, file: &str) -> Result<u64> {
    let text = cluster.sh(1, &format!("tail -n 1 {file} | cut -d' ' -f1"))?;
    Ok(text.parse().unwrap_or(0))
}
