//! Scenarios for learned exec placement and for job namespaces that are created on demand.

use anyhow::{bail, ensure, Result};

use crate::support::balancer::{forget_failures, timescale};
use crate::support::cluster::{eventually, Cluster, Event, Process, SOON};
use crate::support::resting::Resting;
use crate::support::scenario::{long, Scenario};

pub(crate) const ALL: &[Scenario] =
    &[long("balance-learned", learned), long("balance-learned-killed", killed)];

/// A task that appends its name to `marks` and computes for `CPU_TIME` seconds. If the link `hold`
/// exists when it starts, it goes on until that changes. A task that asks for its parent also
/// calls `mq_unlink` (241), which needs the home.
const TASK: &str = r#"
my ($name) = @ARGV;
my $round = readlink "hold";
open my $marks, ">>", "marks" or die "failed: $!";
print $marks "$name $round\n";
close $marks;
my $parent = $name =~ /^ask/ ? " of " . readlink("/proc/" . getppid . "/exe") =~ s|.*/||r : "";
syscall(241, 0) if $parent;
until ((times)[0] > CPU_TIME && !($round && readlink("hold") eq $round)) { $x++ for 1 .. 50000 }
print "task $name$parent\n" unless $name =~ /^quiet/;
"#;

/// Installs the task, which takes a little over twice the CPU time that is needed to be placed.
fn set_up(cluster: &Cluster) -> Result<()> {
    let task = TASK.replace("CPU_TIME", &(timescale(cluster)? / 4.0).to_string());
    cluster.sh(1, &format!("cat >/var/tmp/task.pl <<'END'{task}END"))?;
    forget_failures(cluster)
}

fn events(cluster: &Cluster, job: &Resting<'_>, kind: &str) -> Result<Vec<Event>> {
    let (prefix, mut all) = (format!("{}.", job.job), cluster.events(1)?);
    all.retain(|it| {
        it.kind == kind && it.process.as_ref().is_some_and(|id| id.starts_with(&prefix))
    });
    Ok(all)
}

/// An idle job has no init elsewhere, very short commands stay, and tasks of a second are placed.
/// A placed task that needs its home returns there.
fn learned(cluster: &mut Cluster) -> Result<()> {
    set_up(cluster)?;
    let script = "mkfifo next; sleep 3; echo ready; read x <next; \
        seq 60 | xargs -P 6 -n 1 expr 1 + >/dev/null; echo short; read x <next; \
        { seq -f 'run%02g' 20; seq -f 'ask%02g' 8; } | \
        xargs -P 4 -n 1 perl /var/tmp/task.pl | sort; \
        echo \"marks $(wc -l <marks)\"; read x <next; seq 20 >numbers; \
        xargs -a numbers -P 4 -n 1 dash -c 'perl /var/tmp/task.pl quiet; echo shell $$ $PPID' & \
        wait; echo \"xargs $!\"; echo ok";
    let job = Resting::start_with(cluster, "--balance", script)?;
    for node in 1..=cluster.len() {
        let socket = format!("test -S /run/holon/jobs/{}.0.sock", job.job);
        let has_init = cluster.capture(node, &socket)?.status.success();
        ensure!(
            has_init == (node == 1),
            "whether the idle job has an init on node{node}: {has_init}"
        );
    }
    job.says(&once("first", "echo >next"), "short")?;
    let placed = events(cluster, &job, "placed")?;
    ensure!(placed.is_empty(), "very short commands were placed: {placed:?}");

    let said = job.says(&once("second", "echo >next"), "marks")?;
    let asked = (1..=8).map(|n| format!("task ask{n:02} of xargs\n"));
    let tasks: String = asked.chain((1..=20).map(|n| format!("task run{n:02}\n"))).collect();
    ensure!(said == format!("ready\nshort\n{tasks}marks 28"), "the batch printed: {said}");
    let (placed, returned) =
        (events(cluster, &job, "placed")?, events(cluster, &job, "needs-home")?);
    let has_returned = |it: &&Event| returned.iter().any(|other| other.process == it.process);
    let (back, away): (Vec<&Event>, Vec<&Event>) = placed.iter().partition(has_returned);
    ensure!(away.len() >= 3, "too few tasks ran elsewhere: {placed:?}, of which {returned:?}");
    ensure!(!back.is_empty(), "no placed task returned home for its rare call: {placed:?}");
    placed_shells(cluster, &job)
}

/// A shell asks for its parent when it starts. It gets the home's answer, and stays where it is.
fn placed_shells(cluster: &Cluster, job: &Resting<'_>) -> Result<()> {
    let said = job.says(&once("third", "echo >next"), "ok")?;
    let xargs = said.lines().find_map(|line| line.strip_prefix("xargs ")).unwrap_or_default();
    let shells = said.lines().filter_map(|line| line.strip_prefix("shell ")?.split_once(' '));
    let shells: Vec<(&str, &str)> = shells.collect();
    let have_xargs = shells.iter().all(|(_, parent)| *parent == xargs);
    ensure!(shells.len() == 20 && have_xargs, "the shells printed: {said}");
    let (placed, returned) = (events(cluster, job, "placed")?, events(cluster, job, "needs-home")?);
    let has_stayed_away = |(pid, _): &(&str, &str)| {
        let id = Some(format!("{}.{pid}", job.job));
        placed.iter().any(|it| it.process == id) && returned.iter().all(|it| it.process != id)
    };
    ensure!(shells.iter().any(has_stayed_away), "no shell ran elsewhere: {placed:?}, {returned:?}");
    Ok(())
}

/// [`Resting::says`] repeats its command while it waits. This one takes effect only the first time.
fn once(flag: &str, line: &str) -> String {
    format!("{{ test -e {flag} || {{ :>{flag}; {line}; }}; }}")
}

/// A task that runs on the node where it was placed.
fn placed_task(cluster: &Cluster, job: &Resting<'_>) -> Result<Option<Process>> {
    let placed = events(cluster, job, "placed")?;
    let is_placed = |task: &Process| {
        let mut its = placed.iter().filter(|it| it.process.as_ref() == Some(&task.id));
        its.any(|it| it.to.as_ref() == Some(&task.node))
    };
    Ok(cluster.processes(1)?.into_iter().find(is_placed))
}

/// Holds four tasks at a time, until one of them runs where it was placed.
fn hold_placed_task(cluster: &Cluster, job: &Resting<'_>) -> Result<Process> {
    for round in 1..=5 {
        let all_held = format!("[ $(grep -cw {round} marks) = 4 ]");
        let wait = format!("timeout 9 sh -c 'until {all_held}; do sleep 1; done'");
        // Tasks must never see the link missing, so it is replaced by a rename.
        let line =
            format!("ln -s {round} new && mv -T new hold && {wait} && echo held{round} >>out");
        job.says(&line, &format!("held{round}"))?;
        if placed_task(cluster, job)?.is_none() {
            continue;
        }
        // The balancer must not take the task elsewhere before its node is killed.
        cluster.sh(1, "clusterctl balance pause")?;
        let moving = "clusterctl balance -o json | jq '[.items[].decisions[].moves] | any'";
        eventually("moves to finish", SOON, || {
            Ok((cluster.sh(1, moving)? == "false").then_some(()))
        })?;
        if let Some(task) = placed_task(cluster, job)? {
            return Ok(task);
        }
        cluster.sh(1, "clusterctl balance resume")?;
    }
    bail!("no task was placed in five rounds")
}

/// A placed task ends with its node, and is not executed again. It has used none of its inherited
/// files, so a listed program in its place would be.
fn killed(cluster: &mut Cluster) -> Result<()> {
    set_up(cluster)?;
    let script = "work() { n=0; until [ -e go ]; do n=$((n+1)); \
        perl /var/tmp/task.pl quiet$1$n; echo \"quiet$1$n status $?\"; done; }; \
        echo ready; for w in a b c d; do work $w & done; wait; sed 's/^/mark /' marks; echo ok";
    let job = Resting::start_with(cluster, "--balance", script)?;
    // By its fourth task the job has learned the program, and other nodes are prepared.
    job.says(":", "quieta4")?;
    let task = hold_placed_task(cluster, &job)?;
    let name = task.command.rsplit(' ').next().unwrap_or_default();
    let victim: usize = task.node.trim_start_matches("node").parse()?;
    // The job borrows the cluster, so the node is switched off through another connection.
    cluster.instance_again()?.kill(victim)?;
    let said = job.says(":>go; rm -f hold", "ok")?;
    let count = |prefix: &str| said.lines().filter(|line| line.starts_with(prefix)).count();
    ensure!(count(&format!("{name} status 137")) == 1, "{name} was not seen as killed: {said}");
    ensure!(count(&format!("mark {name} ")) == 1, "{name} did not start exactly once: {said}");
    drop(job);
    cluster.start(victim)?;
    cluster.sh(1, "clusterctl balance resume")?;
    forget_failures(cluster)
}
