//! Scenarios for holonfs: file operations on other nodes must give the same results as at home.

use std::ops::Range;
use std::time::Duration;

use anyhow::{ensure, Result};
use holon_simkit::Rng;

use super::cluster::{as_user, eventually, Cluster, SOON};
use super::parts::{reload, SELFTEST};
use super::{counters, long, quick, soak, Scenario};
use crate::process::quote;
use crate::switch::Faults;
use crate::{build, place};

pub(super) const ALL: &[Scenario] = &[
    quick("files-twins", short_twins),
    long("files-cases", |cluster| play(cluster, "cases.py")),
    long("files-coherence", |cluster| unprotected(cluster, || play(cluster, "coherence.py"))),
    long("files-shortcuts", |cluster| play(cluster, "shortcuts.py")),
    long("files-events", |cluster| play(cluster, "events.py")),
    long("files-locks", |cluster| play(cluster, "locks.py")),
    long("files-shared-memory", |cluster| play(cluster, "shared_memory.py")),
    long("files-process-state", |cluster| play(cluster, "process_state.py")),
    long("files-long-twins", |cluster| play(cluster, &twins(cluster, 1000, 2..8))),
    long("files-twins-faults", twins_with_faults),
    quick("files-strangers", strangers),
    long("files-walkers", |cluster| play(cluster, "walkers.py")),
    long("files-quota", |cluster| play(cluster, "quota.py")),
    long("files-frozen", frozen),
    long("balance-files", balanced),
    long("files-attacker", attacker),
    long("files-cut-off", cut_off),
    long("files-revoked", revoked),
    long("files-home-killed", |cluster| home_lost(cluster, Loss::Killed)),
    long("files-home-paused", |cluster| home_lost(cluster, Loss::Paused)),
];

/// A little more than a term at the testbed's time scale.
const OUTAGE: Duration = Duration::from_secs(5);

/// Where a node gets the scripts of `qemu-testbed/scenario/files`.
const SCRIPTS: &str = "/var/tmp/files";

/// Copies the scripts to node1, and returns the command that runs one of them.
fn script(cluster: &Cluster, words: &str) -> Result<String> {
    script_on(cluster, 1, words)
}

pub(super) fn script_on(cluster: &Cluster, node: usize, words: &str) -> Result<String> {
    cluster.push(node, &place::repo().join("qemu-testbed/scenario/files"), "/var/tmp")?;
    let soak = if soak::is_on() { "SOAK=1 " } else { "" };
    Ok(format!("chmod -R a+rX {SCRIPTS} && {soak}python3 -S {SCRIPTS}/{words}"))
}

pub(super) fn play(cluster: &Cluster, words: &str) -> Result<()> {
    cluster.sh(1, &script(cluster, words)?).map(drop)
}

/// Turns node2's `fs.protected_*` settings off meanwhile, so that only the home's can deny access.
fn unprotected(cluster: &Cluster, act: impl FnOnce() -> Result<()>) -> Result<()> {
    let usual = cluster.sh(2, "cd /proc/sys && grep . fs/protected_* | tr : = | xargs")?;
    cluster.sh(2, "echo 0 | tee /proc/sys/fs/protected_*")?;
    let result = act();
    result.and(cluster.sh(2, &format!("sysctl -qw {usual}")).map(drop))
}

/// The cases and the twins in balanced jobs, where every result must be the home's.
fn balanced(cluster: &mut Cluster) -> Result<()> {
    for words in ["cases.py", "coherence.py", &twins(cluster, 300, 0..2)] {
        let line = format!("export BALANCED=1; {}", script(cluster, words)?);
        unprotected(cluster, || cluster.sh(1, &line).map(drop))?;
    }
    Ok(())
}

/// Runs a script, and calls `act` repeatedly while the script keeps the file `flag` on node1.
pub(super) fn play_with(
    cluster: &mut Cluster,
    words: &str,
    flag: &str,
    act: impl FnMut(&mut Cluster) -> Result<()>,
) -> Result<()> {
    play_on(cluster, 1, words, flag, act)
}

/// Like [`play_with`], on any node.
pub(super) fn play_on(
    cluster: &mut Cluster,
    node: usize,
    words: &str,
    flag: &str,
    mut act: impl FnMut(&mut Cluster) -> Result<()>,
) -> Result<()> {
    const ENDED: &str = "/var/tmp/script-ended";
    cluster.sh(node, &format!("rm -f {flag} {ENDED}"))?;
    let line = format!("trap ':>{ENDED}' EXIT; {}", script_on(cluster, node, words)?);
    let running = cluster.begin(node, &line)?;
    // Waiting in the guest costs far less of its CPU time than an ssh session for each check.
    let wait = format!("until [ -e {ENDED} -o -e {flag} ]; do sleep 0.5; done; [ ! -e {ENDED} ]");
    let mut acts = 0;
    while cluster.capture(node, &wait)?.status.success() {
        act(cluster)?;
        acts += 1;
    }
    let output = running.finish()?;
    ensure!(output.status.success(), "{words}: {}", String::from_utf8_lossy(&output.stderr));
    ensure!(acts > 0, "{words} never created {flag}");
    Ok(())
}

/// The arguments for some of the eight games that belong to the run's seed.
fn twins(cluster: &Cluster, turns: u32, games: Range<u64>) -> String {
    let seeds = games.map(|game| cluster.seed().wrapping_mul(8).wrapping_add(game).to_string());
    format!("twins.py {turns} {}", seeds.collect::<Vec<_>>().join(" "))
}

/// The last actor is placed as its job's first exec, usually before the job's record is replicated.
fn short_twins(cluster: &mut Cluster) -> Result<()> {
    let refusals = |cluster: &Cluster| -> Result<Vec<String>> {
        let count = "journalctl -b -t holond | grep -c 'no record of the job' || true";
        [2, 3].into_iter().map(|node| cluster.sh(node, count)).collect()
    };
    let before = refusals(cluster)?;
    play(cluster, &twins(cluster, 300, 0..2))?;
    ensure!(refusals(cluster)? == before, "a node has refused a program of a new job");
    Ok(())
}

/// Links are cut and nodes are paused for longer than a lease's term, but not for a whole session.
fn twins_with_faults(cluster: &mut Cluster) -> Result<()> {
    let mut rng = Rng::new(cluster.seed());
    let words = twins(cluster, 600, 0..2);
    play_with(cluster, &words, "/var/tmp/twins-spread", |cluster| {
        let (node, is_pause) = (2 + rng.index(2), rng.one_in(2));
        match is_pause {
            true => cluster.instance().pause(node)?,
            false => {
                cluster.instance().link(1, node, Faults { down: true, ..Faults::default() })?
            }
        }
        std::thread::sleep(OUTAGE);
        match is_pause {
            true => cluster.instance().resume(node)?,
            false => cluster.instance().link_clear()?,
        }
        // The link has to recover, or two outages would add up to a lost session.
        std::thread::sleep(2 * OUTAGE);
        Ok(())
    })
}

/// While a job's page cannot be written at home, `sync` on its node still returns.
fn frozen(cluster: &mut Cluster) -> Result<()> {
    const STALLED: &str = "/var/tmp/frozen-stalled";
    play_with(cluster, "frozen.py", STALLED, |cluster| {
        cluster.sh(2, "sync")?;
        cluster.sh(1, &format!("rm {STALLED}")).map(drop)
    })
}

/// A job of the user's with a process on node2, and a path there to the user's directory in its
/// tree: who goes by that outlives the job, and can be watched.
fn visitor(cluster: &Cluster, home: usize) -> Result<(u32, String)> {
    let job = cluster.run(home, "-- sleep 77777")?;
    cluster.migrate(&cluster.find(home, job, "sleep")?, 2)?;
    Ok((job, format!("/proc/{}/cwd", cluster.sh(2, "pgrep -fx 'sleep 77777'")?)))
}

fn end(cluster: &Cluster, job: u32) -> Result<()> {
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON)
}

/// A node that asks with root's numbers in a user's job gets nothing, nor one that names no job.
fn strangers(cluster: &mut Cluster) -> Result<()> {
    let (job, dir) = visitor(cluster, 1)?;
    cluster.sh(2, &as_user(&format!("echo a >{dir}/own && rm {dir}/own")))?;
    let root = dir.replace("cwd", "root");
    for (command, path) in [("cat", "etc/shadow"), ("mkdir", "tmp/roots"), ("ls", "root")] {
        let said = cluster.sh(2, &format!("! {command} {root}/{path} 2>&1"))?;
        ensure!(said.contains("Permission denied"), "{command} {path}: {said}");
    }
    end(cluster, job)?;
    let said = cluster.sh(2, "! mount -t holonfs 0:999999 /mnt 2>&1")?;
    ensure!(said.contains("No such process"), "the tree of no job: {said}");
    Ok(())
}

/// A node's module asks for `..`, by another job's handle, and for what it has not opened.
fn attacker(cluster: &mut Cluster) -> Result<()> {
    cluster.push(2, &build::selftest_module()?, SELFTEST)?;
    reload(cluster, 2, &format!("insmod {SELFTEST}"))?;
    let (job, dir) = visitor(cluster, 1)?;
    // More handles than the other one gets.
    cluster.sh(2, &as_user(&format!("ls -l {}/usr/sbin", dir.replace("cwd", "root"))))?;
    let (other, _) = visitor(cluster, 1)?;
    let said = cluster.sh(2, "dd if=/proc/sys/holon/tree/forged count=1 status=none")?;
    ensure!(said == "ok", "{said}");
    [job, other].into_iter().try_for_each(|job| end(cluster, job))?;
    reload(cluster, 2, "modprobe holon")
}

/// A node that is cut off stops using its cache, and a writer at home waits until it is back.
fn cut_off(cluster: &mut Cluster) -> Result<()> {
    let (job, dir) = visitor(cluster, 1)?;
    cluster.sh(1, "echo old >/home/user/word")?;
    let read = format!("setpriv --reuid user --regid user --init-groups cat {dir}/word");
    let reads = |cluster: &Cluster| {
        ensure!(cluster.sh(2, &read)? == "old", "node2 reads something else");
        counters::read(cluster, 2, "tree/reads")
    };
    ensure!(reads(cluster)? == reads(cluster)?, "node2 keeps no copy");
    cluster.instance().link(1, 2, Faults { down: true, ..Faults::default() })?;
    let mut writer = cluster.begin(1, "echo new >/home/user/word")?;
    let blocks =
        || Ok((cluster.sh(2, &format!("timeout 1 {read}; echo $?"))? == "124").then_some(()));
    let blocked = eventually("node2 to wait for its home", SOON, blocks);
    let has_returned = writer.has_ended()?;
    cluster.instance().link_clear()?;
    blocked?;
    ensure!(!has_returned, "the writer returned while node2 could have had the file mapped");
    ensure!(writer.finish()?.status.success(), "the write failed");
    ensure!(cluster.sh(2, &read)? == "new", "node2 has the old content");
    end(cluster, job)
}

/// A node with dirty pages does not answer a recall. It is fenced, and overwrites nothing later.
fn revoked(cluster: &mut Cluster) -> Result<()> {
    const TIMEOUT: &str = "holon.tree.recall_timeout_ms";
    let program = "import mmap, os\n\
                   while not os.path.exists('fenced.go'): pass\n\
                   m = mmap.mmap(os.open('fenced', os.O_RDWR), 0)\n\
                   while True: m[0] = 97";
    cluster.sh(1, &as_user("rm -f fenced.go; printf .. >fenced"))?;
    let job = cluster.run(1, &format!("-- python3 -IS -c {}", quote(program)))?;
    cluster.migrate(&cluster.find(1, job, "python3")?, 2)?;
    cluster.sh(1, &as_user(": >fenced.go"))?;
    let content = |cluster: &Cluster| cluster.sh(1, "cat /home/user/fenced");
    eventually("the first store", SOON, || Ok((content(cluster)? == "a.").then_some(())))?;
    let before = counters::read(cluster, 1, "tree/views_revoked")?;
    let usual = cluster.sh(1, &format!("sysctl -n {TIMEOUT} && sysctl -qw {TIMEOUT}=1100"))?;
    cluster.instance().link(1, 2, Faults { down: true, ..Faults::default() })?;
    let written = cluster.sh(1, "printf XY 1<>/home/user/fenced");
    cluster.instance().link_clear()?;
    cluster.sh(1, &format!("sysctl -qw {TIMEOUT}={usual}"))?;
    written?;
    let count = counters::read(cluster, 1, "tree/views_revoked")? - before;
    ensure!(count == 1, "{count} views were revoked");
    // Its loop ends only by a signal.
    cluster.ended(1, job, SOON)?;
    ensure!(content(cluster)? == "XY", "a late page overwrote the newer write");
    cluster.sh(1, "rm /home/user/fenced /home/user/fenced.go").map(drop)
}

#[derive(PartialEq)]
enum Loss {
    Killed,
    Paused,
}

/// Calls that use copies, that go home, and that wait there, all end with `EIO`.
fn home_lost(cluster: &mut Cluster, loss: Loss) -> Result<()> {
    let (_, dir) = visitor(cluster, 3)?;
    cluster.sh(3, &as_user("echo a >kept && mkfifo pipe"))?;
    let calls = ["read -r x <kept", "echo a >>log", "cat pipe", "flock kept flock kept true"];
    let begin = |(number, call)| {
        let line = format!(": >began{number} && while {call}; do :; done");
        let line = format!("env -C {dir} bash -c {}", quote(&line));
        cluster.begin(2, &as_user(&line))
    };
    let callers = calls.iter().enumerate().map(begin).collect::<Result<Vec<_>>>()?;
    eventually("all to have begun", SOON, || {
        let begun = "ls /home/user/began[0-3] | wc -l; grep -c -e '-> FLOCK' /proc/locks; true";
        Ok((cluster.sh(3, begun)? == "4\n1").then_some(()))
    })?;
    match loss {
        Loss::Killed => cluster.kill(3)?,
        Loss::Paused => cluster.instance().pause(3)?,
    }
    for (call, mut caller) in calls.iter().zip(callers) {
        eventually(&format!("`{call}` to fail"), SOON, || Ok(caller.has_ended()?.then_some(())))?;
        let said = String::from_utf8_lossy(&caller.finish()?.stderr).into_owned();
        ensure!(said.contains("Input/output error"), "`{call}` says: {said}");
    }
    if loss == Loss::Paused {
        cluster.kill(3)?;
    }
    cluster.start(3)
}
