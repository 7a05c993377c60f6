//! Random families of processes get the same results with and without moves.
//!
//! The scripts in `qemu-testbed/scenario/family` generate, compare and reduce the families.

use std::ops::Range;

use anyhow::{ensure, Result};

use crate::support::cluster::Cluster;
use crate::support::scenario::{long, quick, Scenario};
use crate::support::scripts::script;
use crate::ui;

/// The seeds of the quick scenario. Each begins with another kind of descriptor.
const FEW: Range<u64> = 0..20;
/// How many seeds the long scenario runs: the first so many with `--seed 1`, and so on.
const PART: u64 = 100;

pub(crate) const ALL: &[Scenario] = &[
    quick("balance-family", |cluster| run(cluster, FEW)),
    long("balance-families", |cluster| {
        let first = cluster.seed().saturating_sub(1) * PART;
        run(cluster, first..first + PART)
    })
    .packaged(),
];

fn run(cluster: &Cluster, seeds: Range<u64>) -> Result<()> {
    let words = format!("family/driver.py --seeds {}-{} --complete", seeds.start, seeds.end - 1);
    let output = cluster.capture(1, &script(cluster, &words)?)?;
    String::from_utf8_lossy(&output.stdout).lines().for_each(ui::note);
    ensure!(output.status.success(), "{words}:\n{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
