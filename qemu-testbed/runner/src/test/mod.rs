//! `cargo testbed test`: checks on the host (`checks`, `scripts`), then scenarios on guests
//! (`guests`). `tally` counts the results, and `results` records them per commit.

mod checks;
mod guests;
mod results;
mod scripts;
mod tally;

use std::path::Path;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure, Result};
use results::Results;
use tally::{History, Tally, Verdict};

use crate::build;
use crate::cli;
use crate::host::{self, Consent};
use crate::ui;

/// The exit status if nothing failed, but some tests have not run yet.
const INCOMPLETE: u8 = 3;

/// The names of the selected tests, in the order in which they run. Names and skips are prefixes.
pub(crate) fn select(all: bool, names: &[String], skip: &[String]) -> Result<Vec<&'static str>> {
    let known = all_names();
    for prefix in names.iter().chain(skip) {
        ensure!(
            known.iter().any(|name| name.starts_with(prefix.as_str())),
            "no test name starts with `{prefix}`; `cargo testbed test --list` prints all names"
        );
    }
    let matches = |prefixes: &[String], name: &str| {
        prefixes.iter().any(|prefix| name.starts_with(prefix.as_str()))
    };
    let is_quick = |name| checks::NAMES.contains(&name) || guests::quick().any(|one| one == name);
    let is_selected = |name| match names {
        [] => all || is_quick(name),
        names => matches(names, name),
    };
    let selected = known.into_iter().filter(|name| is_selected(name) && !matches(skip, name));
    let selected: Vec<_> = selected.collect();
    ensure!(!selected.is_empty(), "--skip leaves no test to run");
    Ok(selected)
}

/// Runs the selected tests.
pub(crate) fn run(dir: &Path, args: &cli::Test, consent: Consent) -> Result<ExitCode> {
    let started = Instant::now();
    let names = select(args.all, &args.names, &args.skip)?;
    let mut tally = tally(args, &names)?;
    let plan = guests::Plan::new(args, &names, &tally);
    let needs_guests = !plan.is_empty();
    if needs_guests {
        host::prepare(consent)?;
    }
    // The host checks run meanwhile: the image and the module each keep one CPU busy for minutes.
    thread::scope(|scope| {
        let building = needs_guests.then(|| scope.spawn(|| build::all(consent).map(drop)));
        checks::run(&mut tally, &names, consent)?;
        let built = building.map_or(Ok(Ok(())), thread::ScopedJoinHandle::join);
        built.unwrap_or_else(|_| bail!("the thread that builds the guests' packages panicked"))
    })?;
    plan.run(dir, &mut tally)?;
    tally.print(started.elapsed());
    Ok(match tally.verdict() {
        Verdict::Passed => ExitCode::SUCCESS,
        Verdict::Failed => ExitCode::FAILURE,
        Verdict::Incomplete => ExitCode::from(INCOMPLETE),
    })
}

fn tally(args: &cli::Test, names: &[&'static str]) -> Result<Tally> {
    let history = match (args.rerun, args.all || args.resume) {
        (true, _) => History::Rerun,
        (false, true) => History::Resume,
        (false, false) => History::Mention,
    };
    // What happens on a cluster that may have been changed by hand says nothing about the commit.
    let results = (!args.reuse).then(Results::of_checkout).transpose().unwrap_or_else(|error| {
        ui::note(format!("results are not recorded, so this run cannot be resumed: {error:#}"));
        None
    });
    let mut selected = names.to_vec();
    if guests::names().any(|name| names.contains(&name)) {
        selected.extend(guests::IMPLIED);
    }
    let budget = args.budget.map(|minutes| Duration::from_secs(u64::from(minutes) * 60));
    Tally::new(results, history, &selected, budget)
}

/// All names, in the order in which the tests run.
fn all_names() -> Vec<&'static str> {
    checks::NAMES.iter().copied().chain(guests::names()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(names: &[&str], skip: &[&str]) -> Result<Vec<&'static str>> {
        let owned = |words: &[&str]| words.iter().map(|&word| word.to_owned()).collect::<Vec<_>>();
        select(false, &owned(names), &owned(skip))
    }

    #[test]
    fn names_and_skips_are_prefixes() {
        assert_eq!(named(&["swap-cut"], &[]).expect("known"), ["swap-cut-heals", "swap-cut-stays"]);
        assert_eq!(named(&["swap-cut"], &["swap-cut-h"]).expect("known"), ["swap-cut-stays"]);
        assert!(!named(&[], &["unit"]).expect("known").contains(&"unit"));
    }

    #[test]
    fn unknown_names_and_empty_selections_are_errors() {
        assert!(named(&["no-such"], &[]).is_err());
        assert!(named(&[], &["no-such"]).is_err());
        assert!(named(&["swap-cut"], &["swap-"]).is_err());
    }

    #[test]
    fn the_quick_set_has_all_host_checks_and_some_scenarios() {
        let quick = named(&[], &[]).expect("quick");
        let all = select(true, &[], &[]).expect("all");
        assert!(checks::NAMES.iter().all(|name| quick.contains(name)));
        assert!(quick.contains(&"build-node-killed"));
        assert!(quick.len() < all.len() && quick.iter().all(|name| all.contains(name)));
    }

    #[test]
    fn names_are_unique() {
        let mut names = all_names();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), all_names().len());
    }
}
