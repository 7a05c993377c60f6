//! `cargo testbed test`: checks on the host (`checks`, `scripts`) and scenarios on guests
//! (`guests`), which `ahead` overlaps. `select` chooses them, with `changed`, `repetitions` and
//! `shards`. `tally` counts the results, and `results` records them per commit, from which
//! `report` tells what a release still lacks. `saved` takes them to another host.

mod ahead;
mod changed;
mod checks;
mod configuration;
mod guests;
mod lintian;
mod repetitions;
pub(crate) mod report;
mod results;
mod saved;
mod scripts;
mod select;
mod shards;
mod tally;

use std::path::Path;
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use ahead::Ahead;
use anyhow::{bail, ensure, Result};
use results::Results;
pub(crate) use select::select;
use tally::{History, Tally, Verdict};

use crate::build;
use crate::cli;
use crate::host::Consent;
use crate::node::accelerator::{self, Accelerator};
use crate::support::soak;
use crate::{image, ui};

/// The exit status if nothing failed, but some tests have not run yet.
const INCOMPLETE: u8 = 3;
/// The name under which `cargo testbed demo` is recorded.
const DEMO: &str = "demo";

/// Runs the selected tests.
pub(crate) fn run(dir: &Path, args: &cli::Test, consent: Consent) -> Result<ExitCode> {
    let started = Instant::now();
    ensure!(
        !args.save_durations || accelerator::chosen() == Accelerator::Tcg,
        "durations.txt has the times of emulated guests; add --accel tcg"
    );
    soak::set(args.soak);
    let names = select(args, image::kernel())?;
    let mut tally = tally(args, &names)?;
    let plan = guests::Plan::new(args, &names, &tally)?;
    let needs_guests = !plan.is_empty();
    let is_pending = |name: &&str| names.contains(name) && tally.is_pending(name, None);
    let pending = Vec::from_iter(checks::NAMES.iter().copied().filter(is_pending));
    checks::prepare(&pending, needs_guests, consent)?;
    // A run that may stop before its last scenario must not put any check behind them.
    let may_stop = args.resumes() || args.budget.is_some() || args.keep || args.reuse;
    let overlaps = needs_guests && names.contains(&"unit") && !may_stop;
    let (late, early): (Vec<_>, Vec<_>) =
        names.iter().copied().partition(|name| overlaps && ahead::CHECKS.contains(name));
    // Host checks run meanwhile: the image and the module each keep one CPU busy for minutes.
    let ahead = thread::scope(|scope| {
        let build = || build::with_template(consent, plan.first_shape()).map(drop);
        let building = needs_guests.then(|| scope.spawn(build));
        checks::run(&mut tally, &early, None)?;
        let built = building.map_or(Ok(Ok(())), thread::ScopedJoinHandle::join);
        built.unwrap_or_else(|_| bail!("the thread that builds the guests' packages panicked"))?;
        overlaps.then(Ahead::start).transpose()
    })?;
    plan.run(dir, &mut tally)?;
    if let Some(mut ahead) = ahead {
        let replay = ahead.finish()?;
        checks::run(&mut tally, &late, Some(&replay))?;
    }
    if args.save_durations {
        shards::save_durations(tally.records(), &select::full_set())?;
    }
    tally.print(started.elapsed());
    Ok(match tally.verdict() {
        Verdict::Passed => ExitCode::SUCCESS,
        Verdict::Failed => ExitCode::FAILURE,
        Verdict::Incomplete => ExitCode::from(INCOMPLETE),
    })
}

fn tally(args: &cli::Test, names: &[&'static str]) -> Result<Tally> {
    let history = match (args.rerun, args.resumes()) {
        (true, _) => History::Rerun,
        (false, true) => History::Resume,
        (false, false) => History::Mention,
    };
    // What happens on a cluster that may have been changed by hand says nothing about the commit.
    let results = (!args.reuse).then(Results::of_checkout).transpose().unwrap_or_else(|error| {
        ui::note(format!("results are not recorded, so this run cannot be resumed: {error:#}"));
        None
    });
    let results = match (results, &args.since) {
        (Some(results), Some(first)) => Some(results.inheriting(first)?),
        (results, _) => results,
    };
    let mut selected = names.to_vec();
    if guests::names().any(|name| names.contains(&name)) {
        selected.extend(guests::IMPLIED);
    }
    let budget = args.budget.or(args.shard.and(Some(shards::BUDGET_MINUTES)));
    let budget = budget.map(|minutes| Duration::from_secs(u64::from(minutes) * 60));
    Tally::new(results, history, &selected, budget)
}
