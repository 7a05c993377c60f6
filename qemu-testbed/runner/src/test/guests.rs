//! Scenarios on guests: one cluster after the other, a new one after each failure, and each proved
//! clean before it goes.

use std::fs;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::Tally;
use crate::given::Stopwatch;
use crate::image::{self, Kernel};
use crate::instance::control::{Choices, Encryption, Files};
use crate::instance::up::{self, Payload, Size};
use crate::scenario::cluster::Cluster;
use crate::scenario::{self, checks, Scenario, PLAIN, SEALED, WIDE};
use crate::ui;

/// No scenario takes longer; one that does hangs. Its guests' power is cut, which ends it.
const SCENARIO_MAX: Duration = Duration::from_secs(20 * 60);
/// For the debug kernel, which is several times slower, and for guests that compile the module.
const SCENARIO_MAX_SLOW: Duration = Duration::from_secs(90 * 60);
/// Between two looks at the clock.
const LOOK: Duration = Duration::from_secs(1);
const SIZE: Size = Size { nodes: 3, mem_mb: 768, cpus: 2, wide: None };
const SEED: u64 = 1;
/// The last test of each cluster, always run.
const CLEAN: &str = "guests-clean";

fn all() -> impl Iterator<Item = &'static Scenario> {
    scenario::in_clear().chain(WIDE).chain(SEALED).chain(PLAIN)
}

/// All names.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    all().map(|scenario| scenario.name).chain([CLEAN])
}

/// Those of the set that CI runs for each submission.
pub(super) fn quick() -> impl Iterator<Item = &'static str> {
    all().filter(|scenario| scenario.quick).map(|scenario| scenario.name)
}

/// Runs those that are wanted.
pub(super) fn run(
    tally: &mut Tally,
    dir: &Path,
    files: Files,
    wanted: impl Fn(&str) -> bool,
) -> Result<()> {
    let mut round = 0;
    let encryption = Encryption::Plain;
    let kind = Kind { size: SIZE, payload: Payload::Holon, encryption, files };
    for way in [Files::Tree, Files::Nfs] {
        let is_its = |one: &&Scenario| wanted(one.name) && one.files.unwrap_or(files) == way;
        let in_clear = scenario::in_clear().filter(is_its);
        run_group(tally, dir, in_clear, Kind { files: way, ..kind }, &mut round)?;
    }
    let wide = WIDE.iter().filter(|scenario| wanted(scenario.name));
    // Under emulation the debug kernel brings up no more than ten processors in time.
    let nodes = if image::kernel() == Kernel::Debug { 2 } else { SIZE.nodes };
    let size = Size { nodes, wide: Some(1), ..SIZE };
    run_group(tally, dir, wide, Kind { size, ..kind }, &mut round)?;
    let sealed = SEALED.iter().filter(|scenario| wanted(scenario.name));
    let encryption = Encryption::Wireguard;
    run_group(tally, dir, sealed, Kind { encryption, ..kind }, &mut round)?;
    let plain = PLAIN.iter().filter(|scenario| wanted(scenario.name));
    let size = Size { nodes: 4, mem_mb: 1536, ..SIZE };
    run_group(tally, dir, plain, Kind { size, payload: Payload::Plain, ..kind }, &mut round)
}

/// A kind of cluster.
#[derive(Clone, Copy)]
struct Kind {
    size: Size,
    payload: Payload,
    encryption: Encryption,
    files: Files,
}

/// Runs those that share a kind of cluster.
fn run_group(
    tally: &mut Tally,
    dir: &Path,
    group: impl Iterator<Item = &'static Scenario>,
    kind: Kind,
    round: &mut u32,
) -> Result<()> {
    let mut left = group.peekable();
    while left.peek().is_some() {
        let started = Instant::now();
        let Kind { size, payload, encryption, files } = kind;
        let choices = Choices { encryption, files };
        let up = Cluster::up_with(dir, size, SEED, payload, choices).and_then(|mut cluster| {
            // What a kernel says as it boots is no scenario's fault.
            checks::consoles(&mut cluster)?;
            Ok(cluster)
        });
        let mut cluster = match up {
            Ok(cluster) => cluster,
            Err(error) => {
                tally.note("cluster-up", started, Err(error));
                return Ok(());
            }
        };
        tally.note("cluster-up", started, Ok(()));
        let mut failed = false;
        while let Some(scenario) = left.next_if(|_| !failed) {
            let started = Instant::now();
            let result = watched(dir, &mut cluster, scenario, payload);
            failed = result.is_err();
            tally.note(scenario.name, started, result);
        }
        if !failed {
            let started = Instant::now();
            let clean = match payload {
                // Nothing of Holon is left that could be looked at.
                Payload::Plain => checks::consoles(&mut cluster),
                _ => checks::clean(&mut cluster),
            };
            failed = clean.is_err();
            tally.note(CLEAN, started, clean);
        }
        if failed {
            *round += 1;
            keep_evidence(&cluster, dir, *round);
        }
        cluster.down()?;
    }
    Ok(())
}

/// Runs a scenario, and cuts all power if it does not end.
fn watched(dir: &Path, cluster: &mut Cluster, scenario: &Scenario, payload: Payload) -> Result<()> {
    let (end, ended) = mpsc::channel::<()>();
    let place = dir.to_owned();
    let is_slow = image::kernel() == Kernel::Debug || payload == Payload::Plain;
    let most = if is_slow { SCENARIO_MAX_SLOW } else { SCENARIO_MAX };
    let watch = thread::spawn(move || {
        let mut watch = Stopwatch::start();
        let mut late = false;
        while !late && ended.recv_timeout(LOOK) == Err(RecvTimeoutError::Timeout) {
            late = watch.elapsed() > most;
        }
        if late {
            let _ = up::down(&place);
        }
        late
    });
    let result = (scenario.run)(cluster);
    drop(end);
    if watch.join().unwrap_or(false) {
        return result.context("hung, so the guests' power was cut");
    }
    result
}

/// Journals, consoles and captures of a failed cluster, out of the way of the next one.
fn keep_evidence(cluster: &Cluster, dir: &Path, round: u32) {
    let to = dir.join(format!("failed-{round}"));
    let _ = fs::remove_dir_all(&to);
    let moved = fs::create_dir_all(&to).and_then(|()| {
        for node in 1..=cluster.len() {
            // Who has no power has no journal to give.
            if let Ok(output) = cluster.capture(node, "journalctl -b -o short-monotonic") {
                fs::write(to.join(format!("node{node}.journal.log")), output.stdout)?;
            }
        }
        for entry in fs::read_dir(dir)?.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.ends_with(".log") || name == "capture" {
                fs::rename(entry.path(), to.join(name))?;
            }
        }
        Ok(())
    });
    if moved.is_ok() {
        ui::note(format!(
            "journals, consoles and captures of this cluster are in {}",
            to.display()
        ));
    }
}
