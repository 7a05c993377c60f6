//! The file tree: what programs do with files away from home, beside the same at home.

use anyhow::{ensure, Result};

use super::cluster::{as_user, eventually, Cluster, SOON};
use super::parts::{reload, SELFTEST};
use super::{counters, long, quick, Scenario};
use crate::process::quote;
use crate::switch::Faults;
use crate::{build, place};

pub(super) const ALL: &[Scenario] = &[
    quick("files-twins", |cluster| play(cluster, "twins.py 300 1 2")),
    quick("files-cases", |cluster| play(cluster, "cases.py")),
    long("files-long-twins", |cluster| play(cluster, "twins.py 1000 3 4 5 6 7 8")),
    long("files-compilers", compilers),
    quick("files-strangers", strangers),
    long("files-walkers", |cluster| play(cluster, "walkers.py")),
    long("files-quota", |cluster| play(cluster, "quota.py")),
    long("files-frozen", |cluster| play(cluster, "frozen.py")),
    long("files-attacker", attacker),
    long("files-cut-off", cut_off),
    long("files-home-killed", |cluster| home_lost(cluster, Loss::Killed)),
    long("files-home-paused", |cluster| home_lost(cluster, Loss::Paused)),
];

/// Where node1 gets the scripts of `qemu-testbed/scenario/files`.
const SCRIPTS: &str = "/var/tmp/files";

fn play(cluster: &Cluster, words: &str) -> Result<()> {
    cluster.sh(1, &format!("mkdir -p {SCRIPTS}"))?;
    for script in std::fs::read_dir(place::repo().join("qemu-testbed/scenario/files"))? {
        cluster.push(1, &script?.path(), SCRIPTS)?;
    }
    cluster.sh(1, &format!("chmod -R a+rX {SCRIPTS} && python3 -S {SCRIPTS}/{words}")).map(drop)
}

/// Compilers whose files are all in `/dev/shm` run elsewhere, and nothing is exported for that.
fn compilers(cluster: &mut Cluster) -> Result<()> {
    let placed =
        || Ok::<_, anyhow::Error>(cluster.events(1)?.iter().filter(|e| e.kind == "placed").count());
    let before = placed()?;
    let line = "mkdir /dev/shm/c && cd /dev/shm/c && export TMPDIR=$PWD && \
                echo 'int f(void) { return 1; }' >a.c && gcc -c a.c && \
                clusterctl run -- sh -ec 'for n in 1 2 3 4; do gcc -c a.c -o $n.o; done' && \
                for n in 1 2 3 4; do cmp a.o $n.o || exit; done && rm -r /dev/shm/c";
    cluster.sh(1, &as_user(line))?;
    ensure!(placed()? > before, "no compiler was placed");
    let exports = cluster.sh(1, "exportfs")?;
    ensure!(exports.is_empty(), "it exports {exports}");
    Ok(())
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

/// A node does not hear that a file changes. The changer goes on, and the node's copy is not used.
fn cut_off(cluster: &mut Cluster) -> Result<()> {
    let (job, dir) = visitor(cluster, 1)?;
    cluster.sh(1, "echo old >/home/user/word")?;
    let read = format!("setpriv --reuid user --regid user --init-groups cat {dir}/word");
    let reads = |cluster: &Cluster| {
        ensure!(cluster.sh(2, &read)? == "old", "node2 reads something else");
        counters::read(cluster, 2, "tree/reads")
    };
    ensure!(reads(cluster)? == reads(cluster)?, "node2 keeps no copy");
    let late = counters::read(cluster, 1, "tree/receipts_late")?;
    cluster.instance().link(1, 2, Faults { down: true, ..Faults::default() })?;
    cluster.sh(1, "echo new >/home/user/word")?;
    let meanwhile = cluster.sh(2, &format!("timeout 2 {read}; echo $?"))?;
    cluster.instance().link_clear()?;
    ensure!(meanwhile == "124", "node2 does not wait for its home: {meanwhile}");
    let waits = counters::read(cluster, 1, "tree/receipts_late")? - late;
    ensure!(waits > 0, "the changer did not wait for node2");
    ensure!(cluster.sh(2, &read)? == "new", "node2 has the old content");
    end(cluster, job)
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
