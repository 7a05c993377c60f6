//! The demo's first part: a batch is started on one node and spreads by itself.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::story::Story;
use crate::instance::cores::Pinned;
use crate::support::cluster::Cluster;

/// About how much CPU time each of the four tasks takes, in seconds.
const TASK_SECONDS: f64 = 15.0;
/// A trial run of this length is not dominated by the time that the command takes to start.
const TRIAL: Duration = Duration::from_secs(2);

/// A command that computes for a while, and prints its argument and a sum that depends on it.
fn task(iterations: u64) -> String {
    let sum = format!("while (i++ < {iterations}) s += i % (ARGV[1] + 1)");
    format!("awk 'BEGIN {{ {sum}; printf \"task %d: %.0f\\n\", ARGV[1], s }}'")
}

/// The number of iterations that takes about [`TASK_SECONDS`] on this host.
fn calibrate(cluster: &Cluster) -> Result<u64> {
    let mut iterations = 1_000_000;
    loop {
        let began = Instant::now();
        cluster.sh(1, &format!("{} 1", task(iterations)))?;
        let took = began.elapsed();
        if took >= TRIAL {
            return Ok((iterations as f64 * TASK_SECONDS / took.as_secs_f64()) as u64);
        }
        iterations *= 3;
    }
}

/// Runs a command on node1 as the ordinary user. Returns its output and its seconds.
fn timed(story: &mut Story, line: &str) -> Result<(String, f64)> {
    let began = Instant::now();
    Ok((story.user_types(1, line)?, began.elapsed().as_secs_f64()))
}

/// Runs the same script without and with Holon. The times are shown but not checked, because they
/// depend on what else the host is doing.
pub(super) fn spreads(story: &mut Story) -> Result<()> {
    // On a small host node1 alone would occupy all cores, and other nodes could add nothing.
    let pinned = Pinned::one_core_per_node(story.cluster().instance())?;
    story.say(&format!("For this part each node is confined to one core of the host: {pinned}."));
    let script = format!("seq 4 | xargs -P 4 -n 1 {} | sort", task(calibrate(story.cluster())?));
    story.cluster().sh(1, &format!("cat >/home/user/batch.sh <<'END'\n{script}\nEND"))?;
    story.user_types(1, "cat batch.sh")?;
    let (expected, alone) = timed(story, "sh batch.sh")?;
    let (output, together) = timed(story, "clusterctl run -- sh batch.sh")?;
    drop(pinned);

    story.types(1, "clusterctl events | grep -w -e balanced -e placed; true")?;
    let events = story.cluster().events(1)?;
    let has_spread = events.iter().any(|event| {
        matches!(event.kind.as_str(), "balanced" | "placed") && event.to.as_deref() != Some("node1")
    });
    story.verify("tasks moved to other nodes without a request", has_spread)?;
    let is_same = output == expected && output.lines().count() == 4;
    story.verify("the output is the same as on one machine", is_same)?;
    story.say(&format!("It took {alone:.1} s on node1 alone, and {together:.1} s on the cluster."));
    Ok(())
}
