//! The demo's use cases: migration, a drain, a node failure and a parallel build.
//!
//! Guests differ in speed by a factor of fifty, so every program runs until it is told to end.

use anyhow::{Context, Result};

use super::story::{Begun, Story};
use crate::support::builds::Trap;
use crate::support::cluster::{eventually, Event, PROGRAMS, SOON};
use crate::support::counting;
use crate::support::pattern::Pattern;

/// The CPU time that the example build should take, in seconds.
const BUILD_S: u32 = 60;
/// The output of the program that verifies its memory.
const PATTERN: &str = "/home/user/pattern.out";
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

/// Ends a counter that is still counting, and checks that its file in the user's home directory is
/// complete, in order, and written under one PID.
fn counted(story: &mut Story, node: usize, job: u32, file: &str) -> Result<()> {
    counting::finished(story.cluster(), node, job, &format!("/home/user/{file}"))?;
    let pids = story.user_types(node, &format!("cut -d ' ' -f 2 {file} | uniq -c"))?;
    let what = format!("{file} has all its lines, in order, written under one PID");
    story.verify(&what, pids.lines().count() == 1)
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
    let counter = start(story, 1, &format!("-- {}", counting::command("counter.out")))?;
    let id = story.cluster().find(1, counter, "counter")?;
    story.types(2, "clusterctl ps")?;
    for to in [2, 3, 1] {
        migrate(story, &id, to)?;
    }
    counted(story, 1, counter, "counter.out")?;

    story.say("The next process keeps verifying and rewriting a pattern in 200 MB of memory.");
    let job = start(story, 1, &Pattern::command(200, PATTERN))?;
    let pattern = Pattern::of(story.cluster(), job, PATTERN)?;
    migrate(story, &pattern.id, 2)?;
    story.types(1, "clusterctl ps")?;
    pattern.goes_on(story.cluster())?;
    pattern.is_right(story.cluster())?;
    story.user_types(1, &format!("tail -n 2 {PATTERN}"))?;
    story.verify("all 200 MB had the expected content in every round", true)?;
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
        "Now the same build on all nodes. One compiler is held up on node3, which then fails.",
    );
    let line = "cd build && time clusterctl run -- make -j6 $(cat targets) >/dev/null";
    let trap = Trap::set(story.cluster(), 3)?;
    let build = story.user_begins(1, line)?;
    trap.has_caught_a_compiler()?;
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
        story.user_begins(1, &format!("{requests} | socat -t 60 - TCP:localhost:7000 >replies"))?;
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
    let job = start(story, 1, &format!("-- {}", counting::command("drain.out")))?;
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
    counted(story, 1, job, "drain.out")?;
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
    let lost = format!("{}; echo $? >lost.status", counting::idle_command("lost.out"));
    let lost = start(story, 1, &format!("-- sh -c '{lost}'"))?;
    let id = story.cluster().find(1, lost, "counter lost")?;
    migrate(story, &id, 3)?;
    let other = start(story, 1, &format!("-- {}", counting::idle_command("other.out")))?;
    let again = format!("--on node3 --restart exec -- {}", counting::idle_command("again.out"));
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
    story.verify("the parent of the lost process saw it as killed", status.trim() == "137")?;
    let waited = story.user_types(1, &format!("clusterctl job wait {lost} 2>&1; echo $?"))?;
    let is_named = waited.contains(&id) && waited.trim().ends_with("245");
    story.verify("its job has ended with status 245, and names the process", is_named)?;
    let events = story.cluster().events(1)?;
    let named = events
        .iter()
        .any(|event| event.process.as_deref() == Some(&id) && event.kind.contains("lost"));
    story.verify(&format!("an event reports {id} as lost"), named)?;
    counted(story, 1, other, "other.out")?;
    counted(story, home, again, "again.out")?;
    comes_back(story, 3)
}
