//! Load balancing: the wall time of batches that start on one of two single-CPU nodes.

use std::time::Instant;

use anyhow::{ensure, Result};

use super::report::{median, Bar, Report};
use crate::process::quote;
use crate::scenario::cluster::{as_user, Cluster};

const ROUNDS: usize = 3;
const TASK_SECONDS: f64 = 10.0;
/// The iterations with which the speed of the guest is measured.
const TRIAL: u32 = 5_000_000;

const FILE_BOUND: &str = "d=$(mktemp -dp .); seq 2 | xargs -P 2 -n 1 dash -c \
    'i=0; while [ $i -lt 20000 ]; do i=$((i+1)); echo $i >$0/$1.$((i % 50)); done' $d; rm -r $d";

fn computing(tasks: u32, iterations: u32) -> String {
    let task = format!("awk 'BEGIN {{ while (i++ < {iterations}) s += i; print s }}'");
    format!("seq {tasks} | xargs -P {tasks} -n 1 {task}")
}

/// Runs a shell line as the ordinary user, after a prefix. Returns its seconds and its output.
fn timed(cluster: &Cluster, prefix: &str, line: &str) -> Result<(f64, String)> {
    let began = Instant::now();
    let output = cluster.sh(1, &as_user(&format!("{prefix} sh -c {}", quote(line))))?;
    Ok((began.elapsed().as_secs_f64(), output))
}

/// The seconds of each round with balancing, and with the other prefix.
fn in_turns(cluster: &Cluster, line: &str, other: &str) -> Result<(Vec<f64>, Vec<f64>)> {
    let (mut balanced, mut plain) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let (ours, output) = timed(cluster, "clusterctl run --balance --", line)?;
        let (theirs, expected) = timed(cluster, other, line)?;
        ensure!(output == expected, "balanced, it printed {output}; otherwise {expected}");
        balanced.push(ours);
        plain.push(theirs);
    }
    Ok((balanced, plain))
}

/// Measures and prints the table.
pub(super) fn run(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    // The first run fills the caches.
    timed(cluster, "", &computing(1, 1))?;
    let overhead = timed(cluster, "", &computing(1, 1))?.0;
    let trial = timed(cluster, "", &computing(1, TRIAL))?.0 - overhead;
    let iterations = (f64::from(TRIAL) * TASK_SECONDS / trial) as u32;
    let loads = [
        ("4 tasks of 10 s, to one node without a job", computing(4, iterations), "", 0.6),
        (
            "2 file-bound tasks, to no balancing",
            FILE_BOUND.into(),
            "clusterctl run --no-balance --",
            1.1,
        ),
    ];
    println!("{:44} {:>12} {:>9} {:>6}", "load", "balanced, s", "other, s", "moves");
    for (what, line, other, bar) in loads {
        let moves = || {
            Ok::<_, anyhow::Error>(
                cluster.events(1)?.iter().filter(|it| it.kind == "balanced").count(),
            )
        };
        let before = moves()?;
        let (ours, theirs) = in_turns(cluster, &line, other)?;
        println!(
            "{what:44} {:12.1} {:9.1} {:6}",
            median(&ours),
            median(&theirs),
            moves()? - before
        );
        report.ratio(what, &ours, &theirs, Bar::AtMost(bar))?;
    }
    Ok(())
}
