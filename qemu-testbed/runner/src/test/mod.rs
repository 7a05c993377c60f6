//! `cargo testbed test`: checks and tests on the host (`checks`), then scenarios on
//! guests (`guests`). The last line says how many passed and how many failed (`tally`).

mod checks;
mod guests;
mod tally;

use std::path::Path;
use std::process::ExitCode;
use std::thread;
use std::time::Instant;

use anyhow::{bail, Result};
use tally::Tally;

use crate::build;
use crate::host::{self, Consent};
use crate::instance::control::Files;

/// Which tests are meant.
#[derive(Debug)]
pub(crate) enum Selection {
    /// What CI runs for each submission.
    Quick,
    /// Everything.
    All,
    /// Those whose names begin with one of these.
    Named(Vec<String>),
}

impl Selection {
    /// From the command line; a name that no test has is an error.
    pub(crate) fn new(all: bool, names: Vec<String>) -> Result<Self> {
        if names.is_empty() {
            return Ok(if all { Self::All } else { Self::Quick });
        }
        for name in &names {
            if !all_names().iter().any(|known| known.starts_with(name.as_str())) {
                bail!("there is no test {name}; these are: {}", all_names().join(" "));
            }
        }
        Ok(Self::Named(names))
    }

    /// The names that are meant, in the order in which they run.
    pub(crate) fn names(&self) -> Vec<&'static str> {
        let quick: Vec<_> = checks::NAMES.iter().copied().chain(guests::quick()).collect();
        let is_meant = |name: &&'static str| match self {
            Self::Quick => quick.contains(name),
            Self::All => true,
            Self::Named(wanted) => wanted.iter().any(|wanted| name.starts_with(wanted.as_str())),
        };
        all_names().into_iter().filter(is_meant).collect()
    }
}

/// Runs the tests that are meant.
pub(crate) fn run(
    dir: &Path,
    selection: &Selection,
    files: Files,
    consent: Consent,
) -> Result<ExitCode> {
    let names = selection.names();
    let wanted = |name: &str| names.contains(&name);
    let (mut tally, started) = (Tally::default(), Instant::now());
    let needs_guests = guests::names().any(wanted);
    if needs_guests {
        host::prepare(consent)?;
    }
    // The image and the module each keep one processor busy for minutes.
    thread::scope(|scope| {
        let making = needs_guests.then(|| scope.spawn(|| build::all(consent).map(drop)));
        checks::run(&mut tally, wanted)?;
        let waiting = Instant::now();
        let made = making.map_or(Ok(Ok(())), thread::ScopedJoinHandle::join);
        tally.took("the rest of the guests' image and packages", waiting);
        made.unwrap_or_else(|_| bail!("making the guests' image panicked"))
    })?;
    if needs_guests {
        guests::run(&mut tally, dir, files, wanted)?;
    }
    tally.took("all", started);
    tally.print_times();
    for name in &tally.failures {
        println!("failed: {name}");
    }
    println!("{} passed, {} failed", tally.passed, tally.failed);
    Ok(if tally.failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// All names, in the order in which they run.
fn all_names() -> Vec<&'static str> {
    checks::NAMES.iter().copied().chain(guests::names()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_met_by_their_beginnings_and_unknown_ones_refused() {
        let meant = Selection::new(false, vec!["move-p".into()]).expect("known");
        assert_eq!(meant.names(), ["move-pattern", "move-pipeline"]);
        assert!(Selection::new(true, vec!["no-such".into()]).is_err());
    }

    #[test]
    fn the_quick_set_checks_the_host_and_a_part_of_the_scenarios() {
        let quick = Selection::new(false, Vec::new()).expect("quick").names();
        let all = Selection::new(true, Vec::new()).expect("all").names();
        assert!(checks::NAMES.iter().all(|name| quick.contains(name)));
        assert!(quick.contains(&"build-node-killed"));
        assert!(quick.len() < all.len() && quick.iter().all(|name| all.contains(name)));
    }

    #[test]
    fn no_two_tests_have_one_name() {
        let mut names = all_names();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), all_names().len());
    }
}
