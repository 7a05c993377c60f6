//! `cargo testbed bench`: measures in the guests, beside a peer in the same guests, and prints
//! ratios. Absolute numbers under emulation mean little; ratios of like with like mean something.

mod balance;
mod build;
mod catalog;
mod checkpoint;
mod connections;
mod drain;
mod failover;
mod files;
mod guests;
mod idle;
mod migrate;
mod nfs;
mod paging;
mod report;
mod transport;
mod turns;

use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::Result;

use crate::host::Consent;
use crate::image;
use crate::instance::up::Size;
use crate::support::cluster::Cluster;
pub(crate) use catalog::names;
use report::Report;

/// CRIU keeps the image in memory beside the process.
const SIZE: Size = Size { nodes: 2, mem_mb: 1536, cpus: 1, wide: None };
const SEED: u64 = 1;

/// Runs the benchmarks that the words select, or all but those for tuning.
pub(crate) fn run(dir: &Path, wanted: &[String], consent: Consent) -> Result<ExitCode> {
    let groups = catalog::select(wanted)?;
    image::prepare(consent)?;
    let mut report = Report::default();
    for (nodes, all) in groups {
        let mut kept = None;
        for (name, run) in all {
            let up = || Cluster::up(dir, Size { nodes, ..SIZE }, SEED);
            let mut cluster = kept.take().map_or_else(up, Ok)?;
            println!("\n== {name}");
            let began = Instant::now();
            let result = run(&mut cluster, &mut report);
            println!("({name} took {:.0} s)", began.elapsed().as_secs_f64());
            match result {
                Ok(()) => kept = Some(cluster),
                // What it has left running would distort the benchmarks that follow.
                Err(error) => {
                    report.missing(name, &error);
                    cluster.down()?;
                }
            }
        }
        kept.map(Cluster::down).transpose()?;
    }
    Ok(report.finish())
}
