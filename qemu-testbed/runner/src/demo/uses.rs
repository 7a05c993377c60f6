//! The demo's use cases: migration, a drain, a node failure and a parallel build.

use std::time::Duration;

use anyhow::{Context, Result};

use super::story::{Begun, Story};
use crate::support::cluster::{eventually, Event, PROGRAMS, SOON};

/// How long a program may run under emulation, including its moves.
const RUN: Duration = Duration::from_secs(300);
/// The CPU time that the example build should take, in seconds.
const BUILD_S: u32 = 60;
/// Prints how many nodes are up.
const NODES_UP: &str = "clusterctl status -o json | jq .nodes_up";

/// Starts a job in the background, and returns its number.
fn start(story: &mut Story, node: usize, words: &str) -> Result<u32> {
    let text = story.user_types(node, &format!("clusterctl run -d {words}"))?;
    text.trim().parse().with_context(|| format!("`clusterctl run -d` printed {text:?}"))
}

/// Moves a process, and checks on another node that it has arrived with the same PID.
fn migrate(story: &mut Story, id: &str, to: usize) -> Result<()> {
    story.types(1, &format!("clusterctl migrate {id} --to node{to}"))?;
    let watcher = if to == 3 { 2 } else { 3 };
    let seen = story.cluster().process(watcher, id)?;
    let there = seen.is_some_and(|process| process.node == format!("node{to}"));
    story.verify(&format!("node{watcher} sees {id} on node{to}"), there)
}

/// Checks that a counter's file is complete, in order, and written under one PID.
fn counted(story: &mut Story, node: usize, file: &str, lines: u32) -> Result<()> {
    let check = format!(
        "awk 'NR == 1 {{ pid = $2 }} $1 != NR || $2 != pid {{ bad++ }} \
         END {{ print NR, bad + 0 }}' {file}"
    );
    let found = story.user_types(node, &check)?;
    let what = format!("{file} has {lines} lines, in order, all written under one PID");
    story.verify(&what, found.trim() == format!("{lines} 0"))
}

/// Every node sees the whole cluster, a counter visits all nodes, and a process with 200 MB moves
/// while it verifies its memory.
pub(super) fn moves(story: &mut Story) -> Result<()> {
    for node in 1..=story.cluster().len() {
        eventually(&format!("node{node} to report a healthy cluster"), SOON, || {
            let output = story.cluster().capture(node, "clusterctl status")?;
            Ok(output.status.success().then_some(()))
        })?;
    }
    story.types(1, "clusterctl status")?;
    for node in 1..=story.cluster().len() {
        let up = story.cluster().sh(node, NODES_UP)?;
        story.verify(&format!("node{node} sees three nodes up"), up == "3")?;
    }
    let counter = start(story, 1, &format!("-- {PROGRAMS}/counter counter.out 15000 300000"))?;
    let id = story.cluster().find(1, counter, "counter")?;
    story.types(2, "clusterctl ps")?;
    for to in [2, 3, 1] {
        migrate(story, &id, to)?;
    }
    story.cluster().ended(1, counter, RUN)?;
    counted(story, 1, "counter.out", 15_000)?;

    story.say("The next process keeps verifying and rewriting a pattern in 200 MB of memory.");
    let command = format!("-- sh -c 'exec {PROGRAMS}/pattern 200 12 >pattern.out'");
    let job = start(story, 1, &command)?;
    let id = story.cluster().find(1, job, "pattern")?;
    eventually("the first round", RUN, || {
        Ok(story.cluster().sh(1, "cat /home/user/pattern.out")?.contains("round 0").then_some(()))
    })?;
    migrate(story, &id, 2)?;
    story.types(1, "clusterctl ps")?;
    story.cluster().ended(1, job, RUN)?;
    let said = story.user_types(1, "tail -n 1 pattern.out")?;
    story.verify("all 200 MB had the expected content in every round", said.trim() == "ok")?;
    story.types(1, "clusterctl events | tail -n 4")?;
    Ok(())
}

/// Builds a project on one node, and then on all nodes while one of them fails. Both builds must
/// produce the same files.
pub(super) fn build(story: &mut Story) -> Result<()> {
    const DIGEST: &str = "cd build && sha256sum $(sort targets) | sha256sum";
    let fresh = "rm -rf build && cp -a project build";
    story.user_types(1, &format!("{PROGRAMS}/project project {BUILD_S}"))?;
    story.user_types(1, fresh)?;
    story.user_types(1, "cd build && time make -j2 $(cat targets) >/dev/null")?;
    let alone = story.user_types(1, DIGEST)?;
    story.user_types(1, fresh)?;

    let nodes = story.cluster().len();
    let before = ran(story, nodes)?;
    story.say(
        "Now the same build on all nodes. node3 is powered off as soon as a compiler runs there.",
    );
    let line = "cd build && time clusterctl run -- make -j6 $(cat targets) >/dev/null";
    let build = story.user_begins(1, line)?;
    eventually("a compiler on node3", SOON, || {
        let mut all = story.cluster().processes(2)?.into_iter();
        Ok(all.find(|process| process.node == "node3"))
    })?;
    let there = story.types(2, "clusterctl ps | grep -w node3")?;
    story.cluster().kill(3)?;
    story.say("node3 has been powered off.");
    story.ends(build)?;
    let together = story.user_types(1, DIGEST)?;
    story.verify("compilers were running on node3 when it failed", there.contains("node3"))?;
    let count = ran(story, nodes)?[1].saturating_sub(before[1]);
    story.verify(&format!("node2 ran compilers ({count})"), count > 0)?;
    let again = story.types(1, "clusterctl events | grep -w placed-again")?;
    story.verify(
        "events show that the lost compilers were restarted on other nodes",
        !again.is_empty(),
    )?;
    story
        .verify("the object files are identical to those of the local build", alone == together)?;
    comes_back(story, 3)
}

/// How many programs have been placed on each node, according to the events of node1.
fn ran(story: &mut Story, nodes: usize) -> Result<Vec<usize>> {
    let events = story.cluster().events(1)?;
    let count = |node: usize| {
        let name = format!("node{node}");
        let there = |e: &&Event| e.kind == "placed" && e.to.as_deref() == Some(name.as_str());
        events.iter().filter(there).count()
    };
    Ok((1..=nodes).map(count).collect())
}

/// Boots a node again and checks that it has rejoined.
fn comes_back(story: &mut Story, node: usize) -> Result<()> {
    story.say(&format!("node{node} is started again."));
    story.cluster().start(node)?;
    let seen = story.types(1, NODES_UP)?;
    story.verify("three nodes are up", seen.trim() == "3")
}

/// Starts a server on node2, and a client outside its job that increments a counter over one
/// connection until the file `stop` exists. Returns the server's job and the client.
fn serve(story: &mut Story) -> Result<(u32, Begun)> {
    let job = start(story, 1, "-- redis-server --port 7000 --save ''")?;
    eventually("the server to listen", SOON, || {
        Ok(story.cluster().capture(1, "redis-cli -p 7000 ping")?.status.success().then_some(()))
    })?;
    let requests = "until [ -e stop ]; do echo incr n; sleep 0.1; done";
    let client =
        story.user_begins(1, &format!("{requests} | socat - TCP:localhost:7000 >replies"))?;
    let id = story.cluster().find(1, job, "redis-server")?;
    migrate(story, &id, 2).map(|()| (job, client))
}

/// Checks that the client of [`serve`] has seen every value of the counter, up to now.
fn was_served(story: &mut Story, (job, client): (u32, Begun)) -> Result<()> {
    story.user_types(1, "touch stop")?;
    story.ends(client)?;
    let check =
        "seq $(redis-cli -p 7000 get n) | sed 's/.*/:&\\r/' | cmp - replies && wc -l <replies";
    let count = story.user_types(1, check)?;
    let what = format!("the client got all {} replies, in order, on one connection", count.trim());
    story.verify(&what, count.trim() != "0")?;
    story.user_types(1, &format!("rm stop; clusterctl job kill {job}")).map(drop)
}

/// Drains node2 and powers it off. A computation and a server that ran there continue elsewhere,
/// and so does a portable job that was started there.
pub(super) fn drain(story: &mut Story) -> Result<()> {
    let server = serve(story)?;
    let count = "seq 60 >numbers; until [ -e stop ]; do sleep 2; done; wc -l <numbers";
    let portable =
        start(story, 2, &format!("--portable --name count --cwd /tmp -- sh -c '{count}'"))?;
    let job = start(story, 1, &format!("-- {PROGRAMS}/counter drain.out 8000 300000"))?;
    let id = story.cluster().find(1, job, "counter")?;
    migrate(story, &id, 2)?;
    let text = story.types(1, "clusterctl drain node2; echo \"exit status $?\"")?;
    story.verify("the drain reports that node2 can be powered off", text.ends_with("status 0"))?;
    let seen = story.cluster().process(3, &id)?;
    let left = seen.is_some_and(|process| process.node != "node2");
    story.verify(&format!("{id} has left node2"), left)?;
    story.say("node2 is powered off.");
    story.cluster().kill(2)?;
    story.cluster().sees_up(1, 2)?;
    story.types(3, "clusterctl status; echo \"exit status $?\"")?;
    story.cluster().ended(1, job, RUN)?;
    counted(story, 1, "drain.out", 8000)?;
    was_served(story, server)?;
    story.user_types(1, "cd /tmp && clusterctl job exec count -- touch stop")?;
    let log = story.user_types(1, "clusterctl job wait count && clusterctl job logs count")?;
    let what = format!("job {portable} has outlived its first home, with its file in /tmp");
    story.verify(&what, log.trim() == "60")?;
    comes_back(story, 2)?;
    story.types(1, "clusterctl uncordon node2")?;
    Ok(())
}

/// node3 fails. One job loses a process, one is unaffected, and one is restarted on another node.
pub(super) fn death(story: &mut Story) -> Result<()> {
    let lost = format!("{PROGRAMS}/counter lost.out 100000 300000; echo $? >lost.status");
    let lost = start(story, 1, &format!("-- sh -c '{lost}'"))?;
    let id = story.cluster().find(1, lost, "counter lost")?;
    migrate(story, &id, 3)?;
    let other = start(story, 1, &format!("-- {PROGRAMS}/counter other.out 8000 300000"))?;
    let again = format!("--on node3 --restart exec -- {PROGRAMS}/counter again.out 10000 300000");
    let again = start(story, 1, &again)?;
    story.cluster().find(1, again, "counter again")?;
    story.types(2, "clusterctl ps")?;

    story.say("node3 is powered off without a shutdown.");
    story.cluster().kill(3)?;
    story.cluster().sees_up(1, 2)?;
    story.types(2, "clusterctl status; echo \"exit status $?\"")?;
    let elsewhere = eventually("the job to run again elsewhere", SOON, || {
        let mut all = story.cluster().processes(1)?.into_iter();
        Ok(all.find(|process| process.job == again && process.node != "node3"))
    })?;
    let home = if elsewhere.node == "node1" { 1 } else { 2 };
    let what = format!("job {again} was restarted on {}", elsewhere.node);
    story.verify(&what, true)?;
    story.cluster().ended(1, lost, SOON)?;
    let status = story.user_types(1, "cat lost.status")?;
    story.verify(
        "the parent of the lost process got exit status 245, which means that its node was lost",
        status.trim() == "245",
    )?;
    let events = story.cluster().events(1)?;
    let named = events
        .iter()
        .any(|event| event.process.as_deref() == Some(&id) && event.kind.contains("lost"));
    story.verify(&format!("an event reports {id} as lost"), named)?;
    story.cluster().ended(1, other, RUN)?;
    counted(story, 1, "other.out", 8000)?;
    story.cluster().ended(1, again, RUN)?;
    counted(story, home, "again.out", 10_000)?;
    comes_back(story, 3)
}
