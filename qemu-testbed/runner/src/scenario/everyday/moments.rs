//! Everyday programs are moved at random moments while they work.
//!
//! Each program runs in a loop, so that moves also meet it while it starts and exits. A move may be
//! refused for a named reason or time out. It must never fail in the capture or the restore, and
//! every round must print what the first one has printed at home.

use std::thread;
use std::time::Duration;

use anyhow::{ensure, Context, Result};
use holon_simkit::Rng;

use crate::support::cluster::Cluster;
use crate::support::everyday::{try_move, Form};
use crate::support::resting::Resting;
use crate::support::soak;
use crate::ui;

const PAUSE_MS_MAX: u64 = 700;
/// With `--soak`, the programs are spread over this many scenarios, so that each ends in time.
/// Otherwise the first has all that the seed has chosen, and the second is not in the full set.
const PARTS: usize = 2;

/// The functions that the programs' command lines use, without their pauses.
const PRELUDE: &str = "seconds=2; feed() { seq 40000; seq 10000; }; sip() { cat; }; \
    must() { \"$@\" || echo failed: $1 ended with $? >&2; }";

/// How many moves are tried per program.
fn moments() -> usize {
    if soak::is_on() {
        50
    } else {
        4
    }
}

pub(crate) fn part(cluster: &Cluster, number: usize) -> Result<()> {
    let programs = Form::AtRandomMoments.programs(cluster);
    let step = if soak::is_on() { PARTS } else { 1 };
    let mut rng = Rng::new(cluster.seed());
    let (mut moved, mut tried) = (0, 0);
    for (what, line) in programs.iter().skip(number).step_by(step) {
        let count = one(cluster, line, &mut rng).with_context(|| format!("moving {what}"))?;
        ui::note(format!("{what}: moved at {count} of {} moments", moments()));
        moved += count;
        tried += moments();
    }
    ensure!(3 * moved > tried, "only {moved} of {tried} moves succeeded");
    Ok(())
}

/// Returns how many moves succeeded.
fn one(cluster: &Cluster, line: &str, rng: &mut Rng) -> Result<usize> {
    let script = format!(
        "{PRELUDE}; round() {{ rm -f d; {line} | cksum; }}; first=$(round); echo ready; \
         until [ -e go ]; do [ \"$(round)\" = \"$first\" ] || echo failed: other output; done; \
         echo ok"
    );
    let job = Resting::start(cluster, &script)?;
    let (mut moved, mut node) = (0, 1);
    for _ in 0..moments() {
        // The target is never the node that the job is on, so each moment is a real attempt.
        let target = (node + rng.below(2)) % 3 + 1;
        thread::sleep(Duration::from_millis(rng.below(PAUSE_MS_MAX)));
        if try_move(cluster, job.job, target)? {
            (moved, node) = (moved + 1, target);
        }
    }
    job.finish()?;
    Ok(moved)
}
