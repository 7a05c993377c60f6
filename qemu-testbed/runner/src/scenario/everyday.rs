//! Everyday programs, each moved with its shell in the middle of its work, beside the same at home.

mod balanced;
mod moments;

use anyhow::{ensure, Result};

use super::cluster::Cluster;
use super::suite::{as_documented, Resting};
use super::{long, Scenario};
use crate::image::extras;

pub(super) const ALL: &[Scenario] = &[
    long("everyday", |cluster| all(cluster, IN_THE_IMAGE)),
    long("everyday-extras", with_extras),
    long("everyday-moments-1", |cluster| moments::part(cluster, IN_THE_IMAGE, 0)),
    long("everyday-moments-2", |cluster| moments::part(cluster, IN_THE_IMAGE, 1)),
    long("everyday-moments-3", |cluster| moments::part(cluster, IN_THE_IMAGE, 2)),
    long("everyday-moments-4", |cluster| moments::part(cluster, IN_THE_IMAGE, 3)),
    long("everyday-moments-5", |cluster| moments::part(cluster, IN_THE_IMAGE, 4)),
    long("balance-everyday", |cluster| balanced::all(cluster, IN_THE_IMAGE)),
];

/// `feed` pauses once more than a pipe's capacity has been read, and `sip` after the first byte.
/// `must` marks the programs that a row is about. A program that ends by the clock instead of
/// waiting for these runs for `$seconds`, which the caller sets.
const PRELUDE: &str = "rest() { echo ready >&2; until [ -e go ]; do sleep 1; done; }; \
    feed() { seq 40000; rest; seq 10000; }; sip() { head -c 1; rest; cat; }; \
    must() { \"$@\" || echo failed: $1 ended with $? >>bad; }; :>bad";

const IN_THE_IMAGE: &[(&str, &str)] = &[
    ("a bash script", "must bash -c 'for i in 1 2 3; do echo $(seq 30000); done' | sip"),
    ("awk, perl", "feed | must perl -pe 's/1/7/' | must awk '{ s += $1 } END { print s }'"),
    ("`sort`, `gzip`, `less` in a pipeline", "feed | must less | must sort | must gzip"),
    ("`xz -T1`", "feed | must xz -1 -T1"),
    ("`xz -T2`", "feed | must xz -1 -T2 --block-size=30000"),
    (
        "`tar` with `gzip`",
        "must tar -cz -C /usr/include linux/netfilter asm-generic rdma sound | sip",
    ),
    ("`find -exec`", "must find /usr/include/rdma -type f -exec cat {} ';' | sip"),
    ("`xargs -P`", "seq 40001 40004 | must xargs -P 3 -n 1 seq | sip | wc -c"),
    ("`make -j3`", "echo 'a b c d:; @seq 40000' >Makefile; must make -j3 a b c d | sip | wc -c"),
    (
        "`openssl speed`",
        "must openssl speed -seconds $seconds -bytes 64 md5 2>&1 | sip | grep -c ^md5",
    ),
    (
        "python with a thread pool",
        "must python3 -c 'from concurrent.futures import *; p = ThreadPoolExecutor(4); \
      [print(*p.map(bytes, [9000] * 4)) for _ in (1, 2)]' | sip",
    ),
    (
        "python with a process pool",
        "must python3 -c 'from concurrent.futures import *; p = ProcessPoolExecutor(2); \
      [print(*p.map(bytes, [9000] * 4)) for _ in (1, 2)]' | sip",
    ),
    (
        "python with `spawn` and `forkserver` pools",
        "must python3 -c 'import multiprocessing as m; \
      pools = [m.get_context(it).Pool(1) for it in (\"spawn\", \"forkserver\")]; \
      [print(*it.map(bytes, [9000] * 4)) for it in pools]; [it.terminate() for it in pools]' | sip",
    ),
    (
        "python with sqlite",
        "must python3 -c 'import sqlite3; d = sqlite3.connect(\"d\", autocommit=True); \
      [print(bytes(40000), *d.execute(it)) for it in (\"create table t(a)\", \
      \"insert into t values(1)\", \"select * from t\")]' | sip",
    ),
    (
        "python with asyncio",
        "must python3 -c 'import asyncio; l = asyncio.new_event_loop(); print(bytes(40000))' | sip",
    ),
    ("`strace`", "must strace -o /dev/null seq 40000 | sip"),
];

const PACKAGES: &str = "rsync zstd default-jre-headless";
const FETCHED: &[(&str, &str)] = &[
    ("`zstd -T2`", "seq 500000 | must zstd -1 -T2 -B512KiB | sip"),
    (
        "`rsync` between two folders",
        "must rsync -r --out-format=%900n /usr/include/linux/netfilter* copy | sip",
    ),
    (
        "a JVM",
        "must /usr/lib/jvm/default-java/bin/keytool -printcert -rfc \
      -file /etc/ssl/certs/ca-certificates.crt 2>&1 | sip",
    ),
];

/// Unpacks Debian packages on node1. Jobs that start there see their files on every node.
pub(super) fn unpack(cluster: &Cluster, packages: &str) -> Result<()> {
    const EACH: &str = "for deb in *.deb; do dpkg -x $deb /; done";
    // Several scenarios of a cluster need the same packages.
    let done = format!("'/run/unpacked {packages}'");
    if cluster.capture(1, &format!("test -e {done}"))?.status.success() {
        return Ok(());
    }
    cluster.push(1, &extras::quick_to_unpack(packages)?, "/var/tmp/extras")?;
    cluster.sh(1, &format!("cd /var/tmp/extras && {EACH} && rm -r $PWD && :>{done}")).map(drop)
}

fn with_extras(cluster: &mut Cluster) -> Result<()> {
    unpack(cluster, PACKAGES)?;
    all(cluster, FETCHED)
}

fn all(cluster: &Cluster, programs: &[(&str, &str)]) -> Result<()> {
    as_documented(programs.iter().map(|(what, line)| (*what, one(cluster, line))))
}

/// "moves", or the names of the reasons why not.
fn one(cluster: &Cluster, line: &str) -> Result<String> {
    let script =
        |seconds: u32| format!("seconds={seconds}; {PRELUDE}; {line} | cksum; cat bad; echo ok");
    let at_home = Resting::start(cluster, &script(1))?.finish()?;
    ensure!(at_home.lines().count() == 3, "at home it says: {at_home}");
    let job = Resting::start(cluster, &script(30))?;
    let refusal = job.travel("2 1 3").err().map(|error| error.to_string());
    if refusal.is_none() {
        are_on_node3(cluster, job.job, line)?;
    }
    let moved = job.finish()?;
    ensure!(moved == at_home, "it says {moved}, and at home {at_home}");
    let Some(refusal) = refusal else { return Ok("moves".into()) };
    let named = refusal.split("(R").skip(1).filter_map(|rest| rest.split([' ', ')']).nth(1));
    let names: Vec<_> = named.collect();
    ensure!(!names.is_empty(), "{refusal}");
    Ok(format!("stays: {}", names.join(", ")))
}

fn are_on_node3(cluster: &Cluster, job: u32, line: &str) -> Result<()> {
    let missing = not_on(cluster, job, line, 3)?;
    ensure!(missing.is_empty(), "{missing:?} do not run on node3: {:?}", cluster.processes(1)?);
    Ok(())
}

/// Those programs of a row that the job does not run on this node.
fn not_on<'a>(cluster: &Cluster, job: u32, line: &'a str, node: usize) -> Result<Vec<&'a str>> {
    let (mut all, node) = (cluster.processes(1)?, format!("node{node}"));
    all.retain(|it| it.job == job && it.node == node && it.state != "zombie");
    let wanted = line.split("must ").skip(1).map(program);
    Ok(wanted.filter(|name| !all.iter().any(|it| program(&it.command) == *name)).collect())
}

/// Asks for a move of a job that may be in any state, and returns whether it has moved. A refusal
/// with a named reason or a timeout is acceptable, but a failed capture or restore is not.
fn try_move(cluster: &Cluster, job: u32, node: u64) -> Result<bool> {
    const REFUSED_OR_TIMED_OUT: [Option<i32>; 2] = [Some(5), Some(6)];
    const FORBIDDEN: [&str; 3] = ["(restore-failed)", "(capture-failed)", "(bad-image)"];
    let output = cluster.capture(1, &format!("clusterctl migrate {job} --to node{node}"))?;
    let (status, said) = (output.status, String::from_utf8_lossy(&output.stderr));
    let is_acceptable = REFUSED_OR_TIMED_OUT.contains(&status.code())
        && !FORBIDDEN.iter().any(|name| said.contains(name));
    ensure!(status.success() || is_acceptable, "a move to node{node} ended with {status}: {said}");
    Ok(status.success())
}

/// The name of a command's program. `ps` puts it in brackets if the command line is remote.
fn program(command: &str) -> &str {
    let first = command.split(' ').next().unwrap_or_default();
    first.rsplit('/').next().unwrap_or_default().trim_matches(['[', ']'])
}
