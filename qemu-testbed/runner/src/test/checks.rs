//! The checks that need no guest: formatting, lints, layering, unit tests and simulations.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result};

use super::results::Record;
use super::{scripts, Tally};
use crate::host::Consent;
use crate::place;
use crate::process;

/// All checks, in the order in which they run.
pub(super) const NAMES: &[&str] = &["format", "lint", "scripts", "tidy", "unit"];

/// Runs the selected checks that have no result yet.
pub(super) fn run(tally: &mut Tally, selected: &[&str], consent: Consent) -> Result<()> {
    for name in NAMES {
        if !selected.contains(name) || !tally.is_pending(name, None) {
            continue;
        }
        if !tally.may_continue() {
            tally.leave_out(1);
            continue;
        }
        let started = Instant::now();
        match *name {
            "format" => tally.note(name, None, started, cargo(&["fmt", "--all", "--check"]))?,
            "lint" => tally.note(name, None, started, lint())?,
            "scripts" => tally.note(name, None, started, scripts::lint(consent))?,
            "tidy" => tally.note(name, None, started, cargo(&["xtask", "check"]))?,
            _ => tally.add(unit()?)?,
        }
        tally.save()?;
    }
    Ok(())
}

fn lint() -> Result<()> {
    cargo(&["clippy", "--quiet", "--workspace", "--all-targets", "--", "-D", "warnings"])
}

fn cargo(args: &[&str]) -> Result<()> {
    process::run(Command::new("cargo").current_dir(place::repo()).args(args))
}

/// Runs the workspace's tests, each of which counts as one case.
fn unit() -> Result<Record> {
    let started = Instant::now();
    let mut command = Command::new("cargo");
    command.current_dir(place::repo()).args(["test", "--workspace", "--no-fail-fast"]);
    let mut child = command.stdout(Stdio::piped()).spawn().context("run cargo")?;
    let stdout = child.stdout.take().context("no pipe")?;
    let (mut passed, mut failures) = (0, Vec::new());
    for line in BufReader::new(stdout).lines() {
        let line = line?;
        passed += passes(&line).unwrap_or(0);
        if let Some(name) = line.strip_prefix("test ").and_then(|l| l.strip_suffix(" ... FAILED")) {
            failures.push(name.to_owned());
        }
        println!("{line}");
    }
    let status = child.wait()?;
    if !status.success() && failures.is_empty() {
        // The tests did not compile, or one of them crashed its process.
        failures.push(format!("cargo test: {status}"));
    }
    let seconds = started.elapsed().as_secs_f64();
    Ok(Record { name: "unit".to_owned(), seed: None, passed, failures, seconds })
}

/// Reads the number of passes from `test result: ok. 12 passed; 0 failed; …`.
fn passes(line: &str) -> Option<usize> {
    let counts = line.strip_prefix("test result: ")?.split_once(". ")?.1;
    counts.split_once(" passed")?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_summaries() {
        let line = "test result: ok. 12 passed; 3 failed; 1 ignored; 0 measured; 0 filtered out";
        assert_eq!(passes(line), Some(12));
        assert_eq!(passes("test a ... ok"), None);
    }
}
