//! What a machine without a job pays for having the module loaded and the daemon running: the same
//! loops with and without them, in turns. Also what programs outside jobs pay for a guest.

use anyhow::{ensure, Context, Result};

use super::report::{median, Bar, Report};
use crate::support::cluster::{Cluster, PROGRAMS, SOON};

/// Of each turn's loops.
const SECONDS: u32 = 3;
/// An emulated turn differs from the next by several per cent.
const TURNS: usize = 7;
/// What the program measures, in its order.
const LOOPS: [&str; 5] = ["fork", "exec", "fault", "pipe", "switch"];

/// Services that begin or end would be measured too: waits until four fifths of a second are idle.
const QUIET: &str = "idle() { awk '/^cpu / { print $5 }' /proc/stat; }; \
                     for try in $(seq 120); do before=$(idle); sleep 1; \
                     test $(($(idle) - before)) -ge 80 && exit 0; done; \
                     echo 'the node does not come to rest' >&2; exit 1";

/// Measures and prints the table.
pub(super) fn run(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let (mut with, mut without) = (Vec::new(), Vec::new());
    for _ in 0..TURNS {
        with.push(turn(cluster)?);
        cluster.sh(1, "systemctl stop holond && rmmod holon")?;
        let bare = turn(cluster);
        cluster.sh(1, "systemctl start holond")?;
        without.push(bare?);
        cluster.sees_up(1, cluster.len())?;
    }
    compare(report, [&with, &without], "module loaded and no job, to no module", Bar::AtMost(1.01))
}

/// The cost of the system call probe, which a sleeping process of another node's job turns on.
pub(super) fn with_guest(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let (mut with, mut without) = (Vec::new(), Vec::new());
    for _ in 0..TURNS {
        cluster.sh(1, "until grep -q 0 /proc/sys/holon/syscall_probe; do sleep 1; done")?;
        without.push(turn(cluster)?);
        let job = cluster.run(2, "--no-balance -- sleep 100000")?;
        cluster.migrate(&cluster.find(2, job, "sleep")?, 1)?;
        with.push(turn(cluster)?);
        cluster.sh(2, &format!("clusterctl job kill {job}"))?;
        cluster.ended(2, job, SOON)?;
    }
    compare(report, [&with, &without], "with a sleeping guest, to without", Bar::Shown)
}

fn compare(report: &mut Report, turns: [&[Vec<f64>]; 2], what: &str, bar: Bar) -> Result<()> {
    println!("{:>8} {:>12} {:>12}", "loop", "with, ns", "without, ns");
    for (place, name) in LOOPS.into_iter().enumerate() {
        let of = |turns: &[Vec<f64>]| turns.iter().map(|turn| turn[place]).collect::<Vec<_>>();
        let [with, without] = turns.map(of);
        println!("{name:>8} {:12.0} {:12.0}", median(&with), median(&without));
        report.ratio(&format!("{name}: {what}"), &with, &without, bar)?;
    }
    Ok(())
}

/// Nanoseconds of each loop.
fn turn(cluster: &Cluster) -> Result<Vec<f64>> {
    cluster.sh(1, QUIET)?;
    let said = cluster.sh(1, &format!("{PROGRAMS}/idle {SECONDS}"))?;
    let mut lines = said.lines().map(|line| line.split_once(' '));
    let mut figures = Vec::new();
    for name in LOOPS {
        let (said, figure) = lines.next().flatten().context("a loop is missing")?;
        ensure!(said == name, "{said} came instead of {name}");
        figures.push(figure.parse()?);
    }
    Ok(figures)
}
