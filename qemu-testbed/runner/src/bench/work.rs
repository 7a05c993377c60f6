//! Counts the guests' instructions and disk syncs. Unlike time, these do not depend on the host.

use std::collections::HashMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result};
use serde_json::json;

use super::report::{Bar, Report};
use super::symbols::Symbols;
use super::{guests, options};
use crate::node::counter::{self, USER_SPACE};
use crate::node::qmp::Qmp;
use crate::support::cluster::Cluster;

/// The functions that `--profile` lists for each node.
const FUNCTIONS: usize = 40;

/// The guests of the running benchmark, or none if they use KVM.
static METERS: Mutex<Vec<Meter>> = Mutex::new(Vec::new());

/// Where the counts of one guest are read.
struct Meter {
    counter: PathBuf,
    qmp: PathBuf,
    symbols: Symbols,
}

/// The counts of one guest since its start.
struct Reading {
    blocks: HashMap<u64, u64>,
    syncs: u64,
}

impl Meter {
    fn read(&self) -> Result<Reading> {
        let blocks = counter::read(&self.counter)?;
        // The guest's flushes are counted although `cache=unsafe` ignores them.
        let disks = Qmp::connect(&self.qmp)?.execute("query-blockstats", json!({}))?;
        let disks = disks.as_array().context("QEMU lists no disks")?;
        let syncs = disks.iter().filter_map(|it| it["stats"]["flush_operations"].as_u64()).sum();
        Ok(Reading { blocks, syncs })
    }
}

/// What one guest has done.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Done {
    pub user: u64,
    pub kernel: u64,
    /// In Holon's own code. What that calls counts as the kernel's.
    pub module: u64,
    syncs: u64,
    /// With `--profile`, the functions of the kernel and the module that have executed most.
    functions: Vec<(u64, String)>,
}

impl Done {
    /// There is no result for a guest that was restarted in between.
    fn between(before: &Reading, after: &Reading, symbols: &Symbols) -> Option<Self> {
        let mut done = Self { syncs: after.syncs.checked_sub(before.syncs)?, ..Self::default() };
        let mut functions: HashMap<&str, u64> = HashMap::new();
        for (&address, count) in &after.blocks {
            let count = count.checked_sub(*before.blocks.get(&address).unwrap_or(&0))?;
            match address {
                USER_SPACE => done.user += count,
                _ if symbols.is_holon(address) => done.module += count,
                _ => done.kernel += count,
            }
            if let Some(name) = symbols.function(address) {
                *functions.entry(name).or_default() += count;
            }
        }
        done.functions = functions.into_iter().map(|(name, it)| (it, name.to_owned())).collect();
        done.functions.sort_unstable_by(|a, b| b.cmp(a));
        done.functions.truncate(FUNCTIONS);
        Some(done)
    }

    pub(super) fn instructions(&self) -> u64 {
        self.user + self.kernel + self.module
    }
}

/// What each guest has done. It is empty if one of them could not be counted.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Work(pub Vec<Done>);

impl Work {
    /// Stands for the time of a load that never waits.
    fn busiest(&self) -> f64 {
        self.0.iter().map(Done::instructions).max().unwrap_or(0) as f64
    }

    fn total(&self) -> f64 {
        self.0.iter().map(Done::instructions).sum::<u64>() as f64
    }
}

/// One further line for each node.
impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millions = |count: u64| count as f64 / 1e6;
        for (node, done) in (1..).zip(&self.0) {
            let [all, user, kernel, module] =
                [done.instructions(), done.user, done.kernel, done.module].map(millions);
            write!(
                f,
                "\n      node{node}: {all:.0} M instructions (user space {user:.0}, \
                 kernel {kernel:.0}, module {module:.0}), {} syncs",
                done.syncs
            )?;
            for (count, name) in &done.functions {
                write!(f, "\n      {:12.1} M  {name:.120}", millions(*count))?;
            }
        }
        Ok(())
    }
}

/// Makes [`during`] count the guests of this cluster.
pub(super) fn attach(cluster: &mut Cluster) -> Result<()> {
    let config = cluster.instance().config.clone();
    let mut meters = Vec::new();
    if config.counter.is_some() {
        let line = |_| Symbols::command(options::profile()).to_owned();
        for (node, text) in (1..).zip(guests::on_all(cluster, line)?) {
            let (counter, qmp) = (config.socket(node, "count"), config.socket(node, "qmp"));
            meters.push(Meter { counter, qmp, symbols: Symbols::parse(&text) });
        }
    }
    *METERS.lock().unwrap_or_else(PoisonError::into_inner) = meters;
    Ok(())
}

/// Runs `load`, and counts all that the guests do meanwhile.
pub(super) fn during<T>(load: impl FnOnce() -> Result<T>) -> Result<(T, Work)> {
    let meters = || METERS.lock().unwrap_or_else(PoisonError::into_inner);
    let read = || meters().iter().map(Meter::read).collect::<Result<Vec<_>>>();
    let before = read();
    let result = load()?;
    // A benchmark may switch a guest off.
    let (Ok(before), Ok(after)) = (before, read()) else { return Ok((result, Work::default())) };
    let meters = meters();
    let nodes = before.iter().zip(&after).zip(meters.iter());
    let done = nodes.map(|((before, after), meter)| Done::between(before, after, &meter.symbols));
    Ok((result, Work(done.collect::<Option<_>>().unwrap_or_default())))
}

/// Reports the ratios of two sides, for the busiest node and for all nodes together. `bars` are in
/// that order.
pub(super) fn compare(report: &mut Report, what: &str, sides: [&[Work]; 2], bars: [Bar; 2]) {
    let rounds = sides[0].len().min(sides[1].len());
    if rounds == 0 || sides.iter().copied().flatten().any(|work| work.0.is_empty()) {
        return;
    }
    let measures: [fn(&Work) -> f64; 2] = [Work::busiest, Work::total];
    for ((name, measure), bar) in ["busiest", "all"].into_iter().zip(measures).zip(bars) {
        let [ours, theirs]: [Vec<_>; 2] =
            sides.map(|it| it[..rounds].iter().map(measure).collect());
        let what = format!("{what}, instructions of {name}");
        if let Err(error) = report.ratio(&what, &ours, &theirs, bar) {
            report.missing(&what, &error);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KERNEL: u64 = 0xffff_ffff_8100_0000;
    const HOLON: u64 = 0xffff_ffff_c010_0000;

    fn between(before: &[(u64, u64)], after: &[(u64, u64)]) -> Option<Done> {
        let reading =
            |blocks: &[_], syncs| Reading { blocks: blocks.iter().copied().collect(), syncs };
        let symbols = Symbols::parse("holon 4096 0 - Live 0xffffffffc0100000 (OE)");
        Done::between(&reading(before, 3), &reading(after, 5), &symbols)
    }

    #[test]
    fn only_new_instructions_count_and_each_in_its_place() {
        let after = [(USER_SPACE, 30), (KERNEL, 7), (HOLON + 8, 4), (HOLON + 4096, 1)];
        let done = between(&[(USER_SPACE, 10), (KERNEL, 2)], &after).expect("counts");
        assert_eq!((done.user, done.kernel, done.module, done.syncs), (20, 6, 4, 2));
        let work = Work(vec![done, Done { user: 50, ..Done::default() }]);
        assert_eq!((work.busiest(), work.total()), (50.0, 80.0));
    }

    #[test]
    fn a_restarted_guest_has_no_counts() {
        assert_eq!(between(&[(USER_SPACE, 10)], &[(USER_SPACE, 9)]), None);
    }
}
