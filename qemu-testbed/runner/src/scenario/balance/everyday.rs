//! Everyday programs run in balanced jobs, and must print what they print at home.
//!
//! Each program starts away from home, so the system call guard sees all of its calls, and is moved
//! once more in the middle of its work. The guard may take it home at any point.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::Cluster;
use crate::support::everyday::{not_on, try_move, Form, IN_THE_IMAGE, PRELUDE};
use crate::support::resting::Resting;
use crate::ui;

/// Filters need nothing from their home but files, so at least this many of all programs must still
/// be on the other node in the middle of their work.
const AWAY_MIN: usize = 3;

pub(crate) fn all(cluster: &mut Cluster) -> Result<()> {
    let (programs, mut away) = (Form::Balanced.programs(cluster), 0);
    let wanted = (AWAY_MIN * programs.len() / IN_THE_IMAGE.len()).max(1);
    for (what, line) in programs {
        let has_stayed = one(cluster, line).with_context(|| format!("running {what}"))?;
        ui::note(format!("{what}: {}", if has_stayed { "worked on node2" } else { "went home" }));
        away += usize::from(has_stayed);
    }
    ensure!(away >= wanted, "only {away} programs did their work away from home");
    Ok(())
}

/// Returns whether the program was still on node2 when it paused.
fn one(cluster: &Cluster, line: &str) -> Result<bool> {
    let script = format!("seconds=2; {PRELUDE}; {line} | cksum; cat bad; echo ok");
    // The reference does not pause, and runs on node1 while the other job works elsewhere.
    let reference =
        Resting::start_with(cluster, "--no-balance", &format!("echo ready; :>go; {script}"))?;
    let script = format!("echo ready; until [ -e begin ]; do sleep 0.5; done; {script}");
    let job = Resting::start(cluster, &script)?;
    job.travel("2")?;
    job.says(":>out; :>begin", "ready")?;
    let has_stayed = not_on(cluster, job.job, line, 2)?.is_empty();
    try_move(cluster, job.job, 3)?;
    let balanced = job.finish()?;
    let said = reference.finish()?;
    let at_home = said.strip_prefix("ready\n").unwrap_or(&said);
    ensure!(balanced == at_home, "it says {balanced}, and at home {at_home}");
    Ok(has_stayed)
}
