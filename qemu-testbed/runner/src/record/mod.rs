//! `cargo testbed record`: drains a node of a real cluster and draws what happened, for the README.
//!
//! Every name, time and line of output in the picture comes from the run. The picture is written
//! only if all programs are still working after the drained node has been powered off.

mod picture;

use std::fs;
use std::path::Path;

use anyhow::{ensure, Context, Result};
use picture::{Move, Recording};

use crate::host::Consent;
use crate::instance::control::{Balance, Encryption};
use crate::instance::up::{Payload, Size, Spec};
use crate::support::cluster::{eventually, Cluster, PROGRAMS, SOON};
use crate::ui::{self, Step};
use crate::{build, cli, place};

/// Where the picture goes by default, relative to the repository.
const DEFAULT_FILE: &str = "docs/drain.svg";
const SIZE: Size = Size::USUAL;
const DRAINED: usize = 2;

/// A program that runs on the drained node and keeps appending to `NAME.out` at its home.
struct Program {
    /// The name of its executable.
    name: &'static str,
    command: &'static str,
    home: usize,
}

const WORKLOAD: [Program; 4] = [
    Program { name: "counter", command: "counter counter.out 10000000 300000", home: 1 },
    Program { name: "python3", command: "python3 -u report.py >python3.out", home: 3 },
    Program { name: "pattern", command: "pattern 16 10000000 >pattern.out", home: 1 },
    Program { name: "perl", command: "perl report.pl >perl.out", home: 3 },
];

/// The scripts that the workload runs.
const SCRIPTS: &str = "cd /home/user && \
    printf 'import time\\nwhile True:\\n    print(time.time())\\n    time.sleep(0.2)\\n' \
      >report.py && \
    echo '$| = 1; while (1) { print time, \"\\n\"; select(undef, undef, undef, 0.2) }' >report.pl";

/// Makes the recording and writes the picture.
pub(crate) fn run(dir: &Path, args: &cli::Record, consent: Consent) -> Result<()> {
    let file = args.file.clone().unwrap_or_else(|| place::repo().join(DEFAULT_FILE));
    if !args.no_build {
        build::all(consent)?;
    }
    let (payload, encryption) = (Payload::LastBuild, Encryption::Plain);
    let spec =
        Spec { size: SIZE, seed: 1, payload, encryption, balance: Balance::All, are_unlike: false };
    let mut cluster = Cluster::up_with(dir, spec)?;
    let step = Step::start(format!("start programs on node{DRAINED} and drain it"));
    let recording = record(&mut cluster)?;
    step.done();
    cluster.down()?;
    fs::write(&file, picture::draw(&recording))
        .with_context(|| format!("write {}", file.display()))?;
    ui::note(format!("wrote {}", file.display()));
    Ok(())
}

fn record(cluster: &mut Cluster) -> Result<Recording> {
    let ids = WORKLOAD.iter().map(|program| start(cluster, program)).collect::<Result<Vec<_>>>()?;
    // The drained node timestamps the events, so the drain is timed with its clock too.
    let drain = format!("clusterctl drain node{DRAINED}");
    let timed = format!("date +%s.%N >began && {drain} 2>&1 && date +%s.%N >ended");
    let mut terminal = vec![(format!("node{DRAINED}# {drain}"), cluster.sh(DRAINED, &timed)?)];
    let time = |line: &str| Ok::<f64, anyhow::Error>(cluster.sh(DRAINED, line)?.parse()?);
    let began = time("cat began")?;
    let drain_s = time("cat ended")? - began;

    let (events, drained) = (cluster.events(DRAINED)?, format!("node{DRAINED}"));
    let mut moves = Vec::new();
    for (program, id) in WORKLOAD.iter().zip(&ids) {
        let mut about = events.iter().rev().filter(|event| event.process.as_ref() == Some(id));
        let event = about
            .find(|event| event.kind == "migrate-done" && event.to.as_ref() != Some(&drained))
            .with_context(|| format!("no event reports that {id} left {drained}"))?;
        moves.push(Move {
            label: format!("{id} {}", program.name),
            to: event.to.clone().context("the event names no target")?,
            at_s: time(&format!("date -d {} +%s.%N", event.time))? - began,
            frozen_ms: event.freeze_us.context("the event has no downtime")? as f64 / 1e3,
        });
    }
    moves.sort_by(|a, b| a.at_s.total_cmp(&b.at_s));
    terminal.push(("node1# clusterctl ps".to_owned(), cluster.sh(1, "clusterctl ps")?));

    cluster.kill(DRAINED)?;
    cluster.sees_up(1, SIZE.nodes - 1)?;
    WORKLOAD.iter().try_for_each(|program| makes_progress(cluster, program))?;
    let nodes = (1..=SIZE.nodes).map(|node| format!("node{node}")).collect();
    Ok(Recording { nodes, drained, drain_s, moves, terminal })
}

/// Starts a program at its home, moves it to the node that will be drained, and returns its ID.
fn start(cluster: &Cluster, program: &Program) -> Result<String> {
    let Program { name, command, home } = *program;
    cluster.sh(home, SCRIPTS)?;
    let words = format!("-- sh -c 'PATH={PROGRAMS}:$PATH; exec {command}'");
    let job = cluster.run(home, &words)?;
    let id = cluster.find(home, job, name)?;
    makes_progress(cluster, program)?;
    cluster.migrate(&id, DRAINED)?;
    cluster.fetched(home, &id)?;
    Ok(id)
}

/// Waits until the program has written more output, none of which reports corrupted memory.
fn makes_progress(cluster: &Cluster, Program { name, home, .. }: &Program) -> Result<()> {
    let last_line = || cluster.sh(*home, &format!("tail -n 1 /home/user/{name}.out; true"));
    let before = last_line()?;
    eventually(&format!("{name} to write more output"), SOON, || {
        let now = last_line()?;
        ensure!(!now.starts_with("bad"), "{name} reports: {now}");
        Ok((now != before).then_some(()))
    })
}
