//! Readers of held output see each byte once, and clients of a job in tandem each reply.

use anyhow::{ensure, Context, Result};

use crate::place;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::ledger::{is_protected, is_protected_in, reaches, Ledger};
use crate::support::redis::Redis;

const DICE: &str = "python3 -S dice.py";

/// In one power cut, a job continues from its checkpoint, and the client of a server in tandem
/// keeps its connection. Neither job carries a directory, so node1 returns with a fresh disk.
pub(crate) fn takeover(cluster: &mut Cluster) -> Result<()> {
    let script = place::repo().join("qemu-testbed/scenario/checkpoint/dice.py");
    cluster.push(1, &script, "/var/tmp/dice.py")?;
    let python = "--cwd /tmp -- python3 -Sc \"$(cat /var/tmp/dice.py)\"";
    let dice = cluster.run(1, &format!("--checkpoint-every 1h {python}"))?;
    let redis = Redis::start(cluster, "--tandem", "lasting")?;
    redis.answers(cluster, 2)?;
    for job in [dice, redis.server] {
        is_protected(cluster, 2, job, |_| true)?;
    }
    reaches(cluster, 2, dice, 5)?;
    let saved = cluster.sh(2, &format!("clusterctl job logs {dice}"))?;
    cluster.sh(2, &as_user(&format!("clusterctl checkpoint {dice}")))?;

    cluster.kill(1)?;
    for job in [dice, redis.server] {
        let row = is_protected(cluster, 2, job, |row| row["home"] != "node1")?;
        ensure!(row["restarts"] == 1, "it was not restored exactly once: {row}");
    }
    redis.answers(cluster, 2).context("after the power cut")?;
    redis.finish(cluster)?;
    // A job that had started afresh would have thrown other numbers.
    let log = Ledger::finish(cluster, 2, dice)?;
    ensure!(log.starts_with(&saved), "it has saved\n{saved}\nbut printed\n{log}");
    check_sums(&log)?;
    cluster.start(1)
}

/// A job with `--hold-output` and one with `--tandem` are followed through a power cut of their
/// home. Then the first is rolled back, and the second moves. The command of the second leaves its
/// program behind, as a server that daemonizes does. A third job ends just before the power cut.
pub(crate) fn power_cut(cluster: &mut Cluster) -> Result<()> {
    let script = place::repo().join("qemu-testbed/scenario/checkpoint/dice.py");
    cluster.push(1, &script, "/var/tmp/dice.py")?;
    cluster.sh(1, "sync")?;
    let held = start(cluster, "held", "--hold-output --checkpoint-every 1h", DICE)?;
    let tandem = start(cluster, "tandem", "--tandem", &format!("sh -c '{DICE} &'"))?;
    let ended = cluster.run(1, "--hold-output --cwd / -- echo last")?;
    cluster.sh(2, &format!("clusterctl job wait {ended}"))?;
    let follow = |job: u32| cluster.begin(3, &format!("clusterctl job logs -f {job}"));
    let followers = [(held, follow(held)?), (tandem, follow(tandem)?)];
    let before = holds_lines(cluster, held)?;
    cluster.sh(2, &as_user(&format!("clusterctl checkpoint {held}")))?;
    ensure!(holds_lines(cluster, held)? > before, "the checkpoint has released nothing");
    reaches(cluster, 2, tandem, 20)?;
    let row = is_protected_in(cluster, 2, tandem, "finishing", |it| {
        it["checkpoint"]["number"].as_u64() > Some(8)
    })?;
    println!("{}", row["checkpoint"]);
    let said = cluster.sh(1, &as_user(&format!("! clusterctl job exec {tandem} true 2>&1")))?;
    ensure!(said.contains("in tandem"), "`job exec` has said: {said}");

    let brief = start(cluster, "brief", "--checkpoint-every 1h", "sh -c 'seq 1000 >result'")?;
    cluster.sh(2, &format!("clusterctl job wait {brief}"))?;
    cluster.kill(1)?;
    is_protected(cluster, 2, held, |row| row["home"] != "node1")?;
    let row = is_protected_in(cluster, 2, tandem, "finishing", |row| row["home"] != "node1")?;
    let last = cluster.sh(2, &format!("clusterctl job logs {ended}"))?;
    ensure!(last == "last", "without its home, the log of an ended job is {last:?}");
    let other = if row["home"] == "node2" { "node3" } else { "node2" };
    let line = format!("clusterctl restore {held} && clusterctl job move {tandem} --to {other}");
    cluster.sh(2, &as_user(&line))?;
    reaches(cluster, 2, tandem, released(cluster, tandem)? + 1)?;
    for (job, follower) in followers {
        let log = Ledger::finish(cluster, 2, job)?;
        let followed = follower.finish()?;
        let is_same = String::from_utf8_lossy(&followed.stdout).trim_end() == log;
        ensure!(is_same && followed.status.success(), "job {job}: {followed:?}\nof the log\n{log}");
        check_sums(&log)?;
    }
    cluster.boot(1)?;
    let lines = cluster.sh(1, "wc -l </home/user/brief/result")?;
    ensure!(lines == "1000", "after the power cut, the reported result has {lines} lines");
    Ok(())
}

/// A UDP server in tandem has its log trimmed, goes through a drain and a rollback, and exits.
pub(crate) fn datagrams(cluster: &mut Cluster) -> Result<()> {
    let script = place::repo().join("qemu-testbed/scenario/checkpoint/datagrams.py");
    for node in [1, 3] {
        cluster.push(node, &script, "/var/tmp/datagrams.py")?;
    }
    // A portable job has its own /var/tmp.
    let python = "--cwd /tmp -- python3 -Sc \"$(cat /var/tmp/datagrams.py)\"";
    let server = cluster.run(1, &format!("--tandem --addr 10.77.0.125/24 {python}"))?;
    let client = cluster.run(3, &format!("--addr 10.77.0.126/24 {python} 10.77.0.125"))?;
    disturb(cluster, server, client).with_context(|| {
        let line = format!(
            "for job in {server} {client}; do clusterctl job show $job; \
             clusterctl job logs $job | tail | cut -c-200; done; clusterctl events | tail -n 20"
        );
        cluster.sh(3, &line).unwrap_or_else(|error| error.to_string())
    })
}

fn disturb(cluster: &Cluster, server: u32, client: u32) -> Result<()> {
    reaches(cluster, 3, client, 2)?;
    eventually("the log to be trimmed", SOON, || {
        let used = cluster.sh(1, &format!("du -m /var/log/holon/job-{server}.out | cut -f1"))?;
        Ok((used.parse::<u32>()? < 12).then_some(()))
    })?;
    let drain = "clusterctl drain node1 2>&1 && clusterctl uncordon node1";
    for line in [drain.to_owned(), format!("clusterctl restore {server}")] {
        println!("{}", cluster.sh(1, &line)?);
        is_protected(cluster, 3, server, |row| row["home"] != "node1")?;
        reaches(cluster, 3, client, released(cluster, client)? + 2)?;
    }
    let wait = "timeout 120 clusterctl job wait";
    let end = format!("clusterctl job kill {client} -s USR1 && {wait} {server} && {wait} {client}");
    cluster.sh(3, &end)?;
    let got = cluster.sh(3, &format!("clusterctl job logs {client}"))?;
    let log = cluster.sh(3, &format!("clusterctl job logs {server} | tr -s 'x\\0' | uniq"))?;
    let (notice, sent) = log.split_once("\nx\n").unwrap_or_default();
    let is_same = notice.trim_end().ends_with("discarded]") && sent == got;
    ensure!(is_same, "the server has logged {log:?}, and the client has got {got:?}");
    check_sums(&got)
}

fn start(cluster: &Cluster, name: &str, options: &str, command: &str) -> Result<u32> {
    cluster.sh(1, &as_user(&format!("mkdir -p {name} && cp /var/tmp/dice.py {name}")))?;
    cluster.run(1, &format!("{options} --cwd /home/user/{name} -- {command}"))
}

fn released(cluster: &Cluster, job: u32) -> Result<usize> {
    Ok(cluster.sh(2, &format!("clusterctl job logs {job}"))?.lines().count())
}

/// Waits until the job has printed more than readers get, and returns how many lines they get.
fn holds_lines(cluster: &Cluster, job: u32) -> Result<usize> {
    eventually(&format!("job {job} to have held output"), SOON, || {
        let printed: usize =
            cluster.sh(1, &format!("wc -l </var/log/holon/job-{job}.out"))?.parse()?;
        Ok(Some(released(cluster, job)?).filter(|count| *count < printed))
    })
}

fn check_sums(log: &str) -> Result<()> {
    let (mut lines, mut sum) = (log.lines(), 0);
    ensure!(lines.next_back() == Some("end"), "the job has printed:\n{log}");
    for (step, line) in (1_u64..).zip(lines) {
        let throw: u64 = line.split(' ').nth(1).and_then(|it| it.parse().ok()).unwrap_or(0);
        sum += throw;
        ensure!(line == format!("{step} {throw} {sum}"), "line {step} is wrong:\n{log}");
    }
    Ok(())
}
