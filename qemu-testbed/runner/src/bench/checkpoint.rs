//! What checkpoints cost, compared with CRIU and with running unprotected.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{anyhow, ensure, Context, Result};

use super::guests::{self, SCRIPTS};
use super::report::{Bar, Report};
use super::work::{self, Work};
use super::{options, profile};
use crate::node::ssh::{limited, Terminal};
use crate::support::cluster::Cluster;

/// A round that takes longer has hung.
const ROUND_MAX: Duration = Duration::from_secs(900);

/// A command that takes one to three minutes, and what creates its input in the working directory.
pub(super) struct Load {
    name: &'static str,
    prepare: &'static str,
    command: &'static str,
}

pub(super) const SORT: Load = Load {
    name: "sort",
    prepare: "seq 4000000 >input",
    // On a fast host, one run ends before its first large checkpoint is stored.
    command: "for run in 1 2; do LC_ALL=C sort -S 256M -k1.4n input -o output; done",
};
pub(super) const XZ: Load =
    Load { name: "xz", prepare: "seq 2500000 >input", command: "xz -8 -T1 <input >output" };
pub(super) const BUILD: Load = Load {
    name: "a build",
    prepare: "cp -r /usr/src/zlib-*/. . && ./configure --static",
    command: "make -s libz.a && mv libz.a output && rm *.o",
};

pub(super) fn beside_criu(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let bars = [
        ("pause", Bar::AtMost(0.1)),
        ("save", Bar::AtMost(2.0)),
        ("restore", Bar::AtMost(2.5)),
        ("restore from disk", Bar::Shown),
        ("increment", Bar::AtMost(1.0)),
    ];
    compare(cluster, report, ["holon 256", "criu 256"], "Holon to CRIU", &bars)
}

pub(super) fn memory(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let bars = ["save", "restore"].map(|name| (name, Bar::AtMost(2.0)));
    compare(cluster, report, ["memory 256", "memory 26"], "peak memory at 256 MB to 26 MB", &bars)
}

/// One run of `checkpoint.py`, by the names of its figures.
struct Round {
    figures: HashMap<String, f64>,
    work: HashMap<String, Work>,
}

impl Round {
    fn run(cluster: &mut Cluster, side: &str) -> Result<Self> {
        let line = format!("python3 -S {SCRIPTS}/checkpoint.py {side}");
        let command = cluster.instance().ssh(1)?.exec(&[line], Terminal::No);
        let mut command = limited(&command, ROUND_MAX);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut ssh = command.spawn().context("run ssh")?;
        let round = match ssh.stdin.take().zip(ssh.stdout.take()) {
            Some((input, output)) => Self::follow(cluster, side, input, BufReader::new(output)),
            None => Err(anyhow!("ssh has no pipes")),
        };
        let status = ssh.wait()?;
        ensure!(status.success(), "`checkpoint.py {side}` ended with {status}");
        round
    }

    /// The script waits before and after each step, so that its count includes nothing else.
    fn follow(
        cluster: &Cluster,
        side: &str,
        mut input: impl Write,
        output: impl BufRead,
    ) -> Result<Self> {
        let mut lines = output.lines();
        let mut next = || anyhow::Ok(lines.next().context("the script printed no figures")??);
        let mut work = HashMap::new();
        loop {
            let line = next()?;
            if let Ok(figures) = serde_json::from_str(&line) {
                println!("{side:>10}: {line}");
                return Ok(Self { figures, work });
            }
            let (label, step) = (format!("{side}: {line}"), || {
                writeln!(input)?;
                next()
            });
            let (end, done) = profile::during(cluster, &label, || work::during(step))?;
            ensure!(end == "done", "the script printed {end:?} after {line:?}");
            writeln!(input)?;
            println!("  {label}{done}");
            work.insert(line, done);
        }
    }
}

/// Alternates between two argument lists of `checkpoint.py`.
fn compare(
    cluster: &mut Cluster,
    report: &mut Report,
    sides: [&str; 2],
    what: &str,
    bars: &[(&str, Bar)],
) -> Result<()> {
    let mut rounds: [Vec<Round>; 2] = Default::default();
    let discarded = options::discarded(options::rounds());
    for round in 0..discarded + options::rounds() {
        for (side, rounds) in sides.iter().zip(&mut rounds) {
            rounds.extend(Some(Round::run(cluster, side)?).filter(|_| round >= discarded));
        }
    }
    bars.iter().try_for_each(|&(name, bar)| {
        let [ours, peer]: [Vec<f64>; 2] = rounds
            .each_ref()
            .map(|side| side.iter().filter_map(|round| round.figures.get(name)).copied().collect());
        let [our_work, peer_work]: [Vec<Work>; 2] = rounds
            .each_ref()
            .map(|side| side.iter().filter_map(|round| round.work.get(name)).cloned().collect());
        let what = format!("{name}: {what}");
        work::compare(report, &what, [&our_work, &peer_work], [Bar::Shown; 2]);
        report.ratio(&what, &ours, &peer, bar)
    })
}

pub(super) fn periodic(cluster: &mut Cluster, report: &mut Report, load: &Load) -> Result<()> {
    guests::run(cluster, &format!("rm -rf load && mkdir load && cd load && {}", load.prepare))?;
    // One round takes minutes.
    let counted = |options| work::during(|| run_job(cluster, load, options));
    let ((plain, expected, _), plain_work) = counted("--portable --no-balance")?;
    println!("{plain:.1} s without checkpoints{plain_work}");
    let ((saved, output, count), saved_work) = counted("--checkpoint-every 30s")?;
    println!("{saved:.1} s with {count}{saved_work}");
    ensure!(output == expected, "the checkpoints have changed the output");
    ensure!(count >= 2, "the job has ended before its second checkpoint");
    let what = format!("{}: saved every 30 s to never", load.name);
    work::compare(report, &what, [&[saved_work], &[plain_work]], [Bar::AtMost(1.5), Bar::Shown]);
    report.ratio(&what, &[saved], &[plain], Bar::AtMost(1.5))
}

/// Returns the job's wall time, the checksum of its output, and the number of its checkpoints.
fn run_job(cluster: &Cluster, load: &Load, options: &str) -> Result<(f64, String, u64)> {
    // The other node takes no part in a build, with or without checkpoints.
    let script = format!("taskset 1 sh -c '{}'", load.command);
    let line = format!(
        "cd load && date +%s.%N && job=$(clusterctl run -d --name load {options} -- {script}) && \
         clusterctl job wait $job && date +%s.%N && cksum <output && rm output"
    );
    let text = guests::run(cluster, &line)?;
    let lines = <[&str; 3]>::try_from(text.lines().collect::<Vec<_>>()).ok();
    let [began, ended, sum] = lines.with_context(|| format!("the job printed {text:?}"))?;
    let count = cluster.json(1, "job show load")?["checkpoint"]["number"].as_u64().unwrap_or(0);
    Ok((ended.parse::<f64>()? - began.parse::<f64>()?, sum.into(), count))
}
