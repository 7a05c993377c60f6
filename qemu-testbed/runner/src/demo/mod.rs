//! `cargo testbed demo`: shows Holon's main use cases on three guests. Each one runs commands as a
//! person would type them and checks their effects. The exit status is 0 if every check passed.

mod batch;
mod failure;
mod power_cut;
mod story;
mod uses;

use std::path::Path;
use std::time::Instant;

use anyhow::Result;

use crate::build;
use crate::host::Consent;
use crate::instance::control::{Balance, Encryption};
use crate::instance::up::{Payload, Size, Spec};
use crate::support::checks;
use crate::support::cluster::Cluster;
use story::Story;

const SIZE: Size = Size::USUAL;
const SEED: u64 = 1;

/// A use case: its title, and the function that runs it.
type Use = (&'static str, fn(&mut Story) -> Result<()>);

/// The parts that need all nodes come first, because a node that has failed gets no automatic work
/// for ten minutes.
const USES: &[Use] = &[
    ("A batch spreads over the cluster by itself", batch::spreads),
    ("Running processes migrate between three nodes", uses::moves),
    ("A parallel build runs on all nodes and survives a node failure", uses::build),
    ("A node is drained and powered off under a server", uses::drain),
    ("A node fails without warning", uses::death),
    ("A computation survives a power cut with its files", power_cut::survives),
    ("No kernel printed a warning, and the module unloads", unloads),
];

/// Runs the use cases until one fails, prints a summary, and returns whether all have passed.
pub(crate) fn run(dir: &Path, consent: Consent) -> Result<bool> {
    let started = Instant::now();
    build::with_template(consent, Some(SIZE.shape()))?;
    let (payload, encryption) = (Payload::LastBuild, Encryption::Plain);
    let spec = Spec {
        size: SIZE,
        seed: SEED,
        payload,
        encryption,
        balance: Balance::All,
        are_unlike: false,
    };
    let cluster = match Cluster::up_with(dir, spec) {
        Ok(cluster) => cluster,
        Err(error) => {
            println!("\n{}", failure::explain(None, dir, &error));
            return Ok(false);
        }
    };
    println!("\nThree nodes are up after {:.0} s.", started.elapsed().as_secs_f64());

    let mut story = Story::new(cluster);
    let mut rows = Vec::new();
    let mut cause = None;
    for (title, run_case) in USES {
        let began = Instant::now();
        println!("\n== {title}\n");
        let before = story.verified();
        let result = run_case(&mut story);
        rows.push((*title, result.is_ok(), story.verified() - before, began.elapsed()));
        if let Err(error) = result {
            // The next part would replace disks and journals, and fail for the same reason.
            cause = Some(failure::explain(Some(story.cluster()), dir, &error));
            break;
        }
    }
    let stopped = story.into_cluster().down();

    let width = USES.iter().map(|(title, _)| title.len()).max().unwrap_or(0);
    println!("\n{:width$} {:>8} {:>9} {:>8}", "", "checks", "time", "");
    for (title, good, verified, took) in &rows {
        let word = if *good { "ok" } else { "FAILED" };
        println!("{title:width$} {verified:8} {:7.1} s {word:>8}", took.as_secs_f64());
    }
    for (title, _) in &USES[rows.len()..] {
        println!("{title:width$} {:>27}", "not run");
    }
    println!("Total time: {:.0} s.", started.elapsed().as_secs_f64());
    if let Some(cause) = &cause {
        println!("\n{cause}");
    }
    stopped.map(|()| cause.is_none())
}

fn unloads(story: &mut Story) -> Result<()> {
    checks::clean(story.cluster())?;
    story.verify("the consoles are clean, and the module has unloaded on every node", true)
}
