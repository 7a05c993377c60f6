//! A batch on four guests, and what each of its tasks costs the home.

use anyhow::{Context, Result};

use crate::bench::guests::{self, SUM};
use crate::bench::options;
use crate::bench::report::{median, Bar, Report};
use crate::bench::turns::{Side, Turns};
use crate::bench::work::Work;
use crate::process::quote;
use crate::support::cluster::Cluster;

const TASKS: usize = 64;
/// The iterations of each task. It is a count and not a time, so that the shares of instructions do
/// not depend on the host.
const STEPS: usize = 500_000;

/// `xargs -P$(nproc)` over equal tasks.
pub(in crate::bench) fn batch(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let line = quote(&format!("seq {STEPS} {} | xargs -P$(nproc) -n1 {SUM}", STEPS + TASKS - 1));
    let (load, sides) = (format!("{TASKS} tasks, four nodes"), [Side::Alone, Side::Job]);
    let (mut alone, mut costs) = (None, Vec::new());
    let turns = Turns::take(cluster, &load, &sides, |side, round| {
        let measured = guests::timed(cluster, &format!("{} sh -c {line}", side.job()))?;
        match side {
            Side::Alone => alone = Some(measured.work.clone()),
            _ if round < options::discarded(options::rounds()) => {}
            _ => costs.extend(alone.as_ref().and_then(|it| cost_at_home(it, &measured.work))),
        }
        Ok(measured)
    });
    turns.compare_with_work(report, Side::Alone, Bar::Shown, [Bar::AtMost(0.3), Bar::Shown]);
    let cost = Some(costs).filter(|it| !it.is_empty()).context("nothing was counted")?;
    report.value("home: M instructions per placed task, at most", median(&cost) / 1e6, Bar::Shown);
    Ok(())
}

/// What the home has executed beyond the tasks that it has run itself, for each of the others. All
/// that the other nodes have executed in user space counts as tasks, so this is an upper bound.
fn cost_at_home(alone: &Work, spread: &Work) -> Option<f64> {
    let (alone, (home, others)) = (alone.0.first()?, spread.0.split_first()?);
    let away = others.iter().map(|it| it.user).sum::<u64>() as f64 / alone.user as f64;
    let extra = home.instructions() as f64 - (1.0 - away) * alone.instructions() as f64;
    (away > 0.0).then(|| extra / (away * TASKS as f64))
}
