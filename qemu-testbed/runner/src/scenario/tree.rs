//! Process trees under signals, partial moves and drains.

use anyhow::{ensure, Result};

use crate::process::quote;
use crate::support::builds::{local_digest, DIGEST, FRESH};
use crate::support::cluster::{as_user, eventually, Cluster, PROGRAMS, SOON};
use crate::support::counters::{self, until_changed, STARTED};
use crate::support::module::skips;
use crate::support::resting::Resting;
use crate::support::scenario::{long, Scenario};

pub(crate) const ALL: &[Scenario] = &[
    long("tree-signals", signals),
    long("tree-scattered", scattered),
    long("tree-moved-on", moved_on),
    long("tree-kept-away", kept_away),
    long("tree-killed", killed),
    long("tree-stuck", stuck),
    long("tree-split", split),
    long("tree-numbers", numbers),
    long("tree-drain", drain),
];

/// A signal to the process group at home reaches the whole tree. A signal to the root reaches only
/// the root.
fn signals(cluster: &mut Cluster) -> Result<()> {
    let script =
        "trap 'echo head' USR1; trap : USR2; (trap 'echo failed' USR1; trap 'echo child' USR2; \
                  echo ready; while :; do sleep 9999 & wait; done) & while :; do wait; done";
    // In a balanced job, a proxy could pass on a signal that the surrogate has not.
    let job = Resting::start_with(cluster, "--no-balance", script)?;
    job.travel("2")?;
    let head = cluster.sh(1, "pgrep -ou user -f 'echo head'")?;
    job.says(&format!("kill -USR1 {head}"), "head")?;
    // The second stop is cancelled at once, and must not take effect after the return home.
    let stop = format!("kill -STOP -{head} && grep -q stopped /proc/{head}/status");
    eventually("a stop", SOON, || Ok(cluster.capture(1, &stop)?.status.success().then_some(())))?;
    job.says(&format!("{stop} && kill -CONT -{head} && kill -USR2 -{head}"), "child")?;
    job.travel("1 2")?;
    job.says(&format!(":>out; kill -USR2 -{head}"), "child")?;
    cluster.sh(1, &format!("kill -KILL -{head}"))?;
    cluster.ended(1, job.job, SOON)
}

/// A descendant moves separately, keeps its ID, and rejoins its tree when that moves.
fn scattered(cluster: &mut Cluster) -> Result<()> {
    let job = Resting::start(cluster, &format!("{PROGRAMS}/threaded selves | cat"))?;
    let (head, child) = (cluster.find(1, job.job, "sh")?, cluster.find(1, job.job, "threaded")?);
    cluster.migrate(&head, 2)?;
    cluster.sees_on(3, &child, 2)?;
    cluster.migrate(&child, 3)?;
    cluster.migrate(&head, 1)?;
    cluster.sees_on(3, &child, 1)?;
    job.finish().map(drop)
}

/// A script with a coprocess, a process substitution and `xargs -P` moves as a whole. Then its
/// children move on one by one, which turns the pipes between them into remote files. Each must
/// stay visible, and every wait and end-of-file must still arrive.
fn moved_on(cluster: &mut Cluster) -> Result<()> {
    let worker = "until [ -e go ]; do sleep 1; done; echo done $0";
    let script = format!(
        "coproc cat; exec 5> >(exec tee copy >/dev/null); tee=$!; \
         seq 3 | xargs -P 3 -n 1 dash -c '{worker}' >&5 & xargs=$!; \
         echo ready; until [ -e go ]; do sleep 1; done; \
         wait $xargs && exec 5>&- && wait $tee; \
         echo again >&${{COPROC[1]}}; read -r line <&${{COPROC[0]}}; \
         eval \"exec ${{COPROC[1]}}>&-\"; wait; echo ok $line $(sort copy)"
    );
    // In a balanced job, a call could take a child home, where its pipes are local again.
    let bash = format!("exec bash -c {}", quote(&script));
    let job = Resting::start_with(cluster, "--no-balance", &bash)?;
    let find = |words: &str| cluster.find(1, job.job, words);
    let workers = [1, 2, 3].map(|n| find(&format!("dash -c {worker} {n}")));
    let workers = workers.into_iter().collect::<Result<Vec<_>>>()?;
    let (xargs, tee, cat) = (find("xargs")?, find("tee")?, find("cat")?);
    job.travel("2")?;
    let moves = [(&tee, 3), (&workers[0], 1), (&cat, 1), (&xargs, 3), (&workers[1], 2), (&tee, 1)];
    for (process, node) in moves {
        cluster.migrate(process, node)?;
        for other in workers.iter().chain([&xargs, &tee, &cat]) {
            cluster.alive(1, other)?;
        }
    }
    let said = job.finish()?;
    ensure!(said.ends_with("ok again done 1 done 2 done 3"), "the script says: {said}");
    Ok(())
}

/// A descendant that has opened a uevent socket elsewhere keeps its tree, and is named with that
/// reason.
fn kept_away(cluster: &mut Cluster) -> Result<()> {
    let script = "perl -e '$| = 1; print qq(ready\\n); sleep 1 until -e q(begin); \
                  socket(S, 16, 3, 15) or die; print qq(open\\n); sleep 1 until -e q(go)' \
                  && echo ok";
    // A balanced process would go home to create the socket.
    let job = Resting::start_with(cluster, "--no-balance", script)?;
    let (head, child) = (cluster.find(1, job.job, "sh")?, cluster.find(1, job.job, "perl")?);
    cluster.migrate(&child, 3)?;
    job.says(":>begin", "open")?;
    cluster.fetched(1, &child)?;
    for words in [format!("explain {head}"), format!("migrate {head} --to node2")] {
        let said = cluster.sh(1, &format!("clusterctl {words} 2>&1; :"))?;
        ensure!(said.contains("R08 socket") && said.contains("from node3"), "{words}: {said}");
    }
    let events = cluster.events(1)?;
    let count = events.iter().filter(|it| it.process.as_ref() == Some(&child)).count();
    ensure!(count < 10, "{count} events about {child}");
    job.finish().map(drop)
}

/// A tree's process group is killed at moments throughout a move away and back. No process survives
/// or stays stopped. The delays count from the start of the hand-off, because creating the job's
/// namespaces on the target can take longer than all of them.
fn killed(cluster: &mut Cluster) -> Result<()> {
    for delay in ["0", "0.2", "0.5", "0.9", "1.4", "2.1"] {
        let job = Resting::start(cluster, &format!("{PROGRAMS}/threaded waits | cat"))?;
        let moves =
            format!("for to in node2 node1; do clusterctl migrate {} --to $to; done", job.job);
        let head = "head=$(pgrep -ou user -f 'threaded waits')";
        let started = until_changed(STARTED, counters::read(cluster, 1, STARTED)?);
        let kill = format!("{started} && sleep {delay} && kill -KILL -$head");
        cluster.sh(1, &format!("{head}; {moves} & {kill} && wait"))?;
        cluster.ended(1, job.job, SOON)?;
    }
    Ok(())
}

/// A thread that waits for its `vfork` child cannot be stopped, and the error names it.
fn stuck(cluster: &mut Cluster) -> Result<()> {
    let job = Resting::start(cluster, &format!("exec {PROGRAMS}/threaded stuck"))?;
    let said = job.travel("2").err().map(|error| error.to_string()).unwrap_or_default();
    ensure!(said.contains("(threaded) waits in kernel_clone"), "the refusal: {said}");
    job.finish().map(drop)
}

/// A shell command that waits for the file `begin`.
const BEGIN: &str = "until [ -e begin ]; do sleep 1; done";

/// If part of a tree cannot be frozen, a drain moves the rest and lists the processes that stay.
fn split(cluster: &mut Cluster) -> Result<()> {
    let script = format!(
        "echo ready; {BEGIN}; sleep 9999 & free=$!; {PROGRAMS}/threaded stuck >own & \
         until grep -qs ready own; do sleep 1; done; echo set; wait $!; kill $free; cat own"
    );
    // In a balanced job, a call could take the tree home before it is stuck.
    let job = Resting::start_with(cluster, "--no-balance", &script)?;
    let head = cluster.find(1, job.job, "sh")?;
    job.travel("2")?;
    job.says(":>begin", "set")?;
    let free = cluster.find(1, job.job, "sleep 9999")?;
    let stays = cluster.sh(1, "clusterctl drain node2 -o json | jq -r '.stays[].process'");
    cluster.sh(1, "clusterctl undrain node2")?;
    let (stays, all) = (stays?, cluster.processes(1)?);
    cluster.sees_on(1, &head, 2)?;
    ensure!(cluster.alive(1, &free)?.node != "node2", "{free} could have left: {all:?}");
    for left in all.iter().filter(|it| it.job == job.job && it.node == "node2") {
        ensure!(stays.lines().any(|id| id == left.id), "{left:?} is not among {stays}");
    }
    job.finish().map(drop)
}

/// When a job returns to a node, that node allocates its PIDs from a new range.
fn numbers(cluster: &mut Cluster) -> Result<()> {
    let script = format!(
        "(until [ -e again ]; do sleep 1; done; true & echo second $!; wait) & echo child $!; \
         echo ready; {BEGIN}; sleep 9999 & echo first $!; \
         until [ -e go ]; do sleep 1; done; kill $!; echo ok"
    );
    let job = Resting::start(cluster, &script)?;
    let number = |first: &str, word: &str| -> Result<u32> {
        let said = job.says(first, word)?;
        Ok(said.lines().find_map(|it| it.strip_prefix(word)).unwrap_or_default().trim().parse()?)
    };
    let child = format!("{}.{}", job.job, number(":", "child")?);
    job.travel("2")?;
    let first = number(":>begin", "first")?;
    let drained = cluster.sh(1, "clusterctl drain node2");
    cluster.sh(1, "clusterctl undrain node2")?;
    drained?;
    cluster.migrate(&child, 2)?;
    let second = number(":>again", "second")?;
    ensure!(first.abs_diff(second) > 2000, "node2 gave out {second} while {first} lives");
    job.finish().map(drop)
}

/// A script, its orphan, an encoder with threads and a build leave a node, which is switched off.
fn drain(cluster: &mut Cluster) -> Result<()> {
    let wanted = local_digest(cluster)?;
    // From another node, this copy takes minutes under emulation.
    cluster.sh(1, &as_user(FRESH))?;
    let count = "i=0; until [ -e go ]; do i=$(expr $i + 1); echo $i; sleep 0.5; done";
    let counted = format!("{count} >list; seq $i | cmp - list");
    // xz makes a Landlock sandbox.
    let xz_stays = skips(cluster, &[1], "landlock", "that xz moves")?;
    let (encode, decode) = if xz_stays { ("gzip -1", "zcat") } else { ("xz -1 -T2", "xzcat") };
    let scripts = [
        format!(
            "echo ready; {BEGIN}; mkdir own; ( (cd own; {counted} && :>../done) &); echo left; \
             {counted} && :>own/go && until [ -e done ]; do sleep 1; done && echo ok"
        ),
        format!(
            "echo ready; {count} | tee list | {encode} >z; {decode} <z | cmp list - && echo ok"
        ),
        format!(
            "echo ready; {BEGIN}; \
                 (cd; cd build; make -sj4 $(cat targets)) && cd && {DIGEST} && echo ok"
        ),
    ];
    // A balanced job places compilers only from its home, and may return before the drain.
    let jobs = scripts.iter().map(|it| Resting::start_with(cluster, "--no-balance", it));
    let jobs = jobs.collect::<Result<Vec<_>>>()?;
    jobs.iter().try_for_each(|job| job.travel("2"))?;
    jobs[0].says(":>begin", "left")?;
    jobs[2].says(":>begin", "ready")?;
    eventually("a compiler elsewhere", SOON * 3, || {
        Ok(cluster.processes(1)?.into_iter().find(|it| it.job == jobs[2].job && it.node != "node2"))
    })?;
    let said = cluster.sh(1, "clusterctl drain node2 --timeout 15m 2>&1")?;
    ensure!(said.contains("safe to power off: yes") && said.contains("make -sj4"), "{said}");
    cluster.instance_again()?.kill(2)?;
    cluster.sees_up(1, 2)?;
    let said = jobs.into_iter().map(Resting::finish).collect::<Result<Vec<_>>>()?;
    ensure!(said[2].contains(&wanted), "the build's bytes differ from a local one's: {}", said[2]);
    cluster.start(2)?;
    cluster.sh(1, "clusterctl undrain node2").map(drop)
}
