//! Common programs run away from home from their start, and print what they print on one machine.

use anyhow::{ensure, Context, Result};

use crate::place;
use crate::support::away::Shell;
use crate::support::cluster::Cluster;
use crate::support::packages::unpack;
use crate::support::sample::THIRD;

const PACKAGES: &str = "curl git rsync zstd sqlite3 nodejs default-jre-headless";
const SCRIPT: &str = "/var/tmp/programs.sh";
const PROGRAMS_MIN: usize = 15;

/// Prints a table of the programs' forced returns, and fails if there are any.
pub(super) fn all(cluster: &mut Cluster) -> Result<()> {
    unpack(cluster, PACKAGES)?;
    cluster.push(1, &place::repo().join("qemu-testbed/scenario/everyday/programs.sh"), SCRIPT)?;
    let names = cluster.sh(1, &format!("chmod a+r {SCRIPT} && sh {SCRIPT}"))?;
    let count = names.lines().count();
    ensure!(count >= PROGRAMS_MIN, "the script lists only these programs: {names}");

    let mut shell = Shell::start(cluster)?;
    let (mut stayed, mut failures) = (0, Vec::new());
    println!("| program | output | forced returns | reasons |");
    let chosen = Vec::from_iter(THIRD.of(cluster.seed(), names.lines()));
    for name in &chosen {
        let runs = shell
            .compare(&format!("exec sh {SCRIPT} {name}"))
            .with_context(|| format!("running {name}"))?;
        let output = if runs.home == runs.away { "same" } else { "differs" };
        println!("| {name} | {output} | {} | {} |", runs.returns.len(), runs.returns.join("; "));
        stayed += usize::from(runs.returns.is_empty());
        failures.extend(runs.same_and_stayed().err().map(|error| format!("{name}: {error}")));
    }
    println!("{stayed} of {} programs had no forced return.", chosen.len());
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}
