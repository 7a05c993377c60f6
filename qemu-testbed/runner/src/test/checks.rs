//! The checks that need no guest: formatting, lints, layering, unit tests and simulations.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{ensure, Context, Result};

use super::results::Record;
use super::{lintian, scripts, Tally};
use crate::host::{self, Consent, Need};
use crate::place;
use crate::process;

/// All checks, in the order in which they run.
pub(super) const NAMES: &[&str] =
    &["format", "lint", "lint-module", "scripts", "tidy", "unit", "lintian"];

/// Cargo's arguments for `lint` and `unit`.
pub(super) const LINT: &[&str] =
    &["clippy", "--quiet", "--workspace", "--all-targets", "--", "-D", "warnings"];
pub(super) const UNIT: &[&str] = &["test", "--workspace", "--no-fail-fast"];

/// What a check needs on the host: packages, and a component of rustup with its subcommand.
fn needs(check: &str) -> (&'static [Need], Option<(&'static str, &'static str)>) {
    const CLIPPY: Option<(&str, &str)> = Some(("clippy", "clippy"));
    match check {
        "format" => (&[], Some(("rustfmt", "fmt"))),
        "lint" => (&[], CLIPPY),
        "lint-module" => (&[Need::ModuleLints], CLIPPY),
        "scripts" => (&[Need::ScriptLints, Need::Git], None),
        "tidy" => (&[Need::Git], None),
        "unit" => (&[Need::UnitTests], None),
        "lintian" => (&[Need::Guests, Need::Lintian], None),
        _ => (&[], None),
    }
}

/// Installs or names all that the host lacks for a run, so that none fails for that reason after
/// minutes of compiling.
pub(super) fn prepare(pending: &[&str], has_guests: bool, consent: Consent) -> Result<()> {
    let mut all = Vec::from_iter(has_guests.then_some(Need::Guests));
    all.extend(pending.iter().flat_map(|check| needs(check).0));
    host::prepare_for(&all, consent)?;
    let lacks = |(_, subcommand): &(&str, &str)| {
        let mut cargo = Command::new("cargo");
        process::output(cargo.current_dir(place::repo()).args([subcommand, "--version"])).is_err()
    };
    let components = pending.iter().filter_map(|check| needs(check).1);
    let mut missing = Vec::from_iter(components.filter(lacks).map(|(component, _)| component));
    missing.dedup();
    ensure!(
        missing.is_empty(),
        "the Rust toolchain is incomplete; run `rustup component add {}`",
        missing.join(" ")
    );
    if pending.contains(&"scripts") {
        scripts::python_tools()?;
    }
    Ok(())
}

/// Runs the selected checks that have no result yet. `option` is one more for `cargo test`.
pub(super) fn run(tally: &mut Tally, selected: &[&str], option: Option<&str>) -> Result<()> {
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
            "lint" => tally.note(name, None, started, cargo(LINT))?,
            "lint-module" => tally.note(name, None, started, lint_module())?,
            "scripts" => tally.note(name, None, started, scripts::lint())?,
            "tidy" => tally.note(name, None, started, tidy())?,
            "lintian" => tally.note(name, None, started, lintian::check())?,
            _ => tally.add(unit(option)?)?,
        }
        tally.save()?;
    }
    Ok(())
}

/// `cargo xtask check`, with the features of the whole workspace, which are compiled already.
fn tidy() -> Result<()> {
    cargo(&["run", "--quiet", "--bin", "xtask", "--", "check"])
}

/// The module's crates are a workspace of their own. Clippy does not link, so the host's target and
/// toolchain will do; only bindgen needs libclang.
fn lint_module() -> Result<()> {
    let mut command = Command::new("cargo");
    // The crates use unstable features, and only the release profile has `panic = "abort"`.
    command.current_dir(place::repo().join("kernel-mod")).env("RUSTC_BOOTSTRAP", "1");
    command.args(["clippy", "--quiet", "--release", "--locked", "--workspace", "--all-features"]);
    command.arg("--target-dir").arg(place::repo().join("target/module-lint"));
    process::run(command.args(["--", "-D", "warnings"]))
}

fn cargo(args: &[&str]) -> Result<()> {
    process::run(Command::new("cargo").current_dir(place::repo()).args(args))
}

/// Runs the workspace's tests, each of which counts as one case.
fn unit(option: Option<&str>) -> Result<Record> {
    let started = Instant::now();
    let mut command = Command::new("cargo");
    command.current_dir(place::repo()).args(UNIT).args(option);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().context("run cargo")?;
    let (stdout, stderr) = child.stdout.take().zip(child.stderr.take()).context("no pipe")?;
    let skips = std::thread::spawn(move || pass_on_errors(BufReader::new(stderr)));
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
    let skips = skips.join().ok().context("cannot read the error output of the tests")?;
    // To the harness, a test that has returned early has passed.
    let passed = passed.saturating_sub(skips.len());
    Ok(Record { name: "unit".to_owned(), seed: None, passed, failures, skips, seconds })
}

/// Prints the tests' error output, and returns what `holon_simkit::privileges::skip` has reported.
fn pass_on_errors(output: impl BufRead) -> Vec<String> {
    let lines = output.split(b'\n').map_while(Result::ok);
    let skip_in = |line: Vec<u8>| {
        let line = String::from_utf8_lossy(&line);
        eprintln!("{line}");
        Some(line.split_once("SKIPPED ")?.1.to_owned())
    };
    lines.filter_map(skip_in).collect()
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
    fn a_skipped_test_is_found_among_other_output() {
        let output = b"warning \xff\nSKIPPED disks::full: it needs root\nRunning tests\n";
        assert_eq!(pass_on_errors(&output[..]), ["disks::full: it needs root"]);
    }

    #[test]
    fn every_check_says_what_it_needs() {
        for name in NAMES {
            assert_ne!(needs(name), (&[][..], None), "{name}");
        }
    }

    #[test]
    fn reads_summaries() {
        let line = "test result: ok. 12 passed; 3 failed; 1 ignored; 0 measured; 0 filtered out";
        assert_eq!(passes(line), Some(12));
        assert_eq!(passes("test a ... ok"), None);
    }
}
