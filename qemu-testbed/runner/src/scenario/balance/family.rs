//! Random families of processes get the same results with and without moves.
//!
//! The scripts in `qemu-testbed/scenario/family` generate, compare and reduce the families.

use anyhow::{ensure, Result};

use crate::support::cluster::Cluster;
use crate::support::scenario::{long, quick, Scenario};
use crate::support::scripts::script;
use crate::support::soak;
use crate::ui;

/// These families begin with a file, a pipe, a TCP socket and an epoll instance. They are too few
/// for `--complete`, which demands every kind of descriptor.
const FEW: &str = "--seeds 0,7,12,14";
/// How many seeds the long scenario runs: the first so many with `--seed 1`, and so on.
const PART: u64 = 40;
const SOAK_PART: u64 = 100;

pub(crate) const ALL: &[Scenario] = &[
    quick("balance-family", |cluster| drive(cluster, FEW)),
    long("balance-families", |cluster| {
        let part = if soak::is_on() { SOAK_PART } else { PART };
        let first = cluster.seed().saturating_sub(1) * part;
        drive(cluster, &format!("--seeds {first}-{} --complete", first + part - 1))
    }),
    long("balance-families-found", |cluster| {
        drive(cluster, "--replay-file /var/tmp/family/found.txt")
    }),
];

fn drive(cluster: &Cluster, options: &str) -> Result<()> {
    let words = format!("family/driver.py {options}");
    let output = cluster.capture(1, &script(cluster, &words)?)?;
    String::from_utf8_lossy(&output.stdout).lines().for_each(ui::note);
    ensure!(output.status.success(), "{words}:\n{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_failure_is_reduced_to_the_calls_that_it_needs() -> Result<()> {
        let script = crate::place::repo().join("qemu-testbed/scenario/family/test_reduce.py");
        crate::process::output(Command::new("python3").arg("-B").arg(script)).map(drop)
    }
}
