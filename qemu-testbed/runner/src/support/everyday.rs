//! Command lines of everyday programs, and helpers to move and locate them.

use anyhow::{ensure, Result};

use super::cluster::Cluster;
use super::sample::Share;

/// `feed` pauses once more than a pipe's capacity has been read, and `sip` after the first byte.
/// `must` marks the programs that a row is about. A program that ends by the clock instead of
/// waiting for these runs for `$seconds`, which the caller sets.
pub(crate) const PRELUDE: &str = "rest() { echo ready >&2; until [ -e go ]; do sleep 1; done; }; \
    feed() { seq 40000; rest; seq 10000; }; sip() { head -c 1; rest; cat; }; \
    must() { \"$@\" || echo failed: $1 ended with $? >>bad; }; :>bad";

pub(crate) const IN_THE_IMAGE: &[(&str, &str)] = &[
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

/// The ways in which scenarios run the programs of the image. The seed gives each program one.
#[derive(Clone, Copy)]
pub(crate) enum Form {
    Paused,
    AtRandomMoments,
    Balanced,
}

impl Form {
    pub(crate) fn programs(self, cluster: &Cluster) -> Vec<(&'static str, &'static str)> {
        Share::new(self as usize, 3).of(cluster.seed(), IN_THE_IMAGE).copied().collect()
    }
}

/// Those programs of a row that the job does not run on this node.
pub(crate) fn not_on<'a>(
    cluster: &Cluster,
    job: u32,
    line: &'a str,
    node: usize,
) -> Result<Vec<&'a str>> {
    let (mut all, node) = (cluster.processes(1)?, format!("node{node}"));
    all.retain(|it| it.job == job && it.node == node && it.state != "zombie");
    let wanted = line.split("must ").skip(1).map(program);
    Ok(wanted.filter(|name| !all.iter().any(|it| program(&it.command) == *name)).collect())
}

/// Asks for a move of a job that may be in any state, and returns whether it has moved. A refusal
/// with a named reason or a timeout is acceptable, but a failed capture or restore is not.
pub(crate) fn try_move(cluster: &Cluster, job: u32, node: u64) -> Result<bool> {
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
