//! `cargo testbed bench`: measures in the guests, beside a peer in the same guests, and prints
//! ratios. Absolute numbers under emulation mean little; ratios of like with like mean something.

mod balance;
mod build;
mod files;
mod idle;
mod migrate;
mod nfs;
mod pace;
mod paging;
mod report;
mod transport;

use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{bail, Result};

use crate::host::Consent;
use crate::image;
use crate::instance::up::Size;
use crate::scenario::cluster::Cluster;
use report::Report;

/// CRIU keeps the image in memory beside the process.
const SIZE: Size = Size { nodes: 2, mem_mb: 1536, cpus: 1, wide: None };
const SEED: u64 = 1;

/// A benchmark's name, and what runs it. What it can't measure it reports as missing; an error is
/// the cluster's.
type Bench = (&'static str, fn(&mut Cluster, &mut Report) -> Result<()>);

const OF_TWO: &[Bench] = &[
    ("idle", idle::run),
    ("migrate", migrate::run),
    ("balance-batch-long", balance::batch::long),
    ("balance-batch-short", balance::batch::short),
    ("balance-arrivals", balance::arrivals::run),
    ("balance-overhead", balance::overhead::run),
    ("balance-scripts", balance::batch::scripts),
    ("balance-memory", balance::memory::run),
    ("balance-steady", balance::steady::run),
    ("paging-faults", paging::faults),
    ("paging-programs", paging::programs),
    ("paging-holder", paging::holder),
    ("transport", transport::run),
];

const OF_THREE: &[Bench] =
    &[("files-calls", files::calls), ("files-lent", files::lent), ("files-build", build::run)];

/// All names.
pub(crate) fn names() -> Vec<&'static str> {
    OF_TWO.iter().chain(OF_THREE).map(|(name, _)| *name).collect()
}

/// Runs those that are named, by the start of their names, or all.
pub(crate) fn run(dir: &Path, wanted: &[String], consent: Consent) -> Result<ExitCode> {
    let is_meant = |word: &String, name: &str| name.starts_with(word.as_str());
    if let Some(word) = wanted.iter().find(|word| !names().iter().any(|name| is_meant(word, name)))
    {
        bail!("there is no benchmark {word}; these are: {}", names().join(" "));
    }
    image::prepare(consent)?;
    let mut report = Report::default();
    for (nodes, all) in [(2, OF_TWO), (3, OF_THREE)] {
        let is_wanted = |name| wanted.is_empty() || wanted.iter().any(|word| is_meant(word, name));
        let all: Vec<_> = all.iter().filter(|(name, _)| is_wanted(name)).collect();
        if all.is_empty() {
            continue;
        }
        let mut cluster = Cluster::up(dir, Size { nodes, ..SIZE }, SEED)?;
        for (name, run) in all {
            println!("\n== {name}");
            let began = Instant::now();
            if let Err(error) = run(&mut cluster, &mut report) {
                report.missing(name, &error);
            }
            println!("({name} took {:.0} s)", began.elapsed().as_secs_f64());
        }
        cluster.down()?;
    }
    Ok(report.finish())
}
