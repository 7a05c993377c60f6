//! The demo's first part: a batch is started on one node and spreads by itself.

use anyhow::{Context, Result};

use super::story::Story;
use crate::instance::cores::Pinned;
use crate::support::cluster::{as_user, Cluster};

/// About how much CPU time each of the four tasks takes, in seconds.
const TASK_SECONDS: f64 = 15.0;
/// A trial run of this length is not dominated by the time that the command takes to start.
const TRIAL_SECONDS: f64 = 2.0;
/// The file on node1 with the duration of the last timed command.
const SECONDS: &str = "/home/user/batch.seconds";

/// A command that computes for a while, and prints its argument and a sum that depends on it.
fn task(iterations: u64) -> String {
    let sum = format!("while (i++ < {iterations}) s += i % (ARGV[1] + 1)");
    format!("awk 'BEGIN {{ {sum}; printf \"task %d: %.0f\\n\", ARGV[1], s }}'")
}

/// Wraps a command so that it also prints its duration. The guest measures that, because the
/// testbed's own steps can take longer than the command.
fn with_clock(line: &str) -> String {
    format!("TIMEFORMAT=%R; {{ time {{ {line}; }} 2>&3; }} 3>&2 2>{SECONDS}")
}

fn seconds(cluster: &Cluster) -> Result<f64> {
    let text = cluster.sh(1, &format!("cat {SECONDS}"))?;
    text.parse().with_context(|| format!("`time` printed {text:?}"))
}

/// The number of iterations that takes about [`TASK_SECONDS`] on this host.
fn calibrate(cluster: &Cluster) -> Result<u64> {
    let mut iterations = 1_000_000;
    loop {
        cluster.sh(1, &as_user(&with_clock(&format!("{} 1", task(iterations)))))?;
        let took = seconds(cluster)?;
        if took >= TRIAL_SECONDS {
            return Ok((iterations as f64 * TASK_SECONDS / took) as u64);
        }
        iterations *= 3;
    }
}

/// Runs a command on node1 as the ordinary user. Returns its output and its seconds.
fn timed(story: &mut Story, line: &str) -> Result<(String, f64)> {
    let output = story.user_types_as(1, line, &with_clock(line))?;
    Ok((output, seconds(story.cluster())?))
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
