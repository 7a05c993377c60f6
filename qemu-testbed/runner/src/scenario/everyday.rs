//! Everyday programs, each moved with its shell in the middle of its work, beside the same at home.

use anyhow::{ensure, Result};

use super::cluster::Cluster;
use super::suite::{as_documented, Resting};
use super::{long, Scenario};
use crate::image::extras;

pub(super) const ALL: &[Scenario] =
    &[long("everyday", |cluster| all(cluster, IN_THE_IMAGE)), long("everyday-extras", with_extras)];

/// `feed` rests when more than a pipe holds was read; `sip` when the first byte has come.
const PRELUDE: &str = "rest() { echo ready >&2; until [ -e go ]; do sleep 1; done; }; \
    feed() { seq 40000; rest; seq 10000; }; sip() { head -c 1; rest; cat; }";

const IN_THE_IMAGE: &[(&str, &str)] = &[
    ("a bash script", "bash -c 'for i in 1 2 3; do echo $(seq 30000); done' | sip"),
    ("awk, perl", "feed | perl -pe 's/1/7/' | awk '{ s += $1 } END { print s }'"),
    ("`sort`, `gzip`, `less` in a pipeline", "feed | less | sort | gzip"),
    ("`xz -T2`, which uses Landlock", "feed | xz -1 -T2 --block-size=30000"),
    ("`tar` with `gzip`", "tar -cz -C /usr/include linux/netfilter asm-generic rdma sound | sip"),
    ("`find -exec`", "find /usr/include/rdma -type f -exec cat {} ';' | sip"),
    ("`xargs -P`", "seq 40001 40004 | xargs -P 3 -n 1 seq | sip | wc -c"),
    ("`make -j3`", "echo 'a b c d:; @seq 40000' >Makefile; make -j3 a b c d | sip | wc -c"),
    ("`openssl speed`", "openssl speed -seconds 20 -bytes 64 md5 2>&1 | sip | grep -c ^md5"),
    (
        "python with a thread pool",
        "python3 -c 'from concurrent.futures import *; p = ThreadPoolExecutor(4); \
      [print(*p.map(bytes, [9000] * 4)) for _ in (1, 2)]' | sip",
    ),
    (
        "python with a process pool",
        "python3 -c 'from concurrent.futures import *; p = ProcessPoolExecutor(2); \
      [print(*p.map(bytes, [9000] * 4)) for _ in (1, 2)]' | sip",
    ),
    (
        "python with sqlite",
        "python3 -c 'import sqlite3; d = sqlite3.connect(\"d\", autocommit=True); \
      [print(bytes(40000), *d.execute(it)) for it in (\"create table t(a)\", \
      \"insert into t values(1)\", \"select * from t\")]' | sip",
    ),
    (
        "python with asyncio",
        "python3 -c 'import asyncio; l = asyncio.new_event_loop(); print(bytes(40000))' | sip",
    ),
    ("`strace`", "strace -o /dev/null seq 40000 | sip"),
];

const PACKAGES: &str = "rsync zstd default-jre-headless";
const FETCHED: &[(&str, &str)] = &[
    ("`zstd -T2`", "seq 500000 | zstd -1 -T2 -B512KiB | sip"),
    (
        "`rsync` between two folders",
        "rsync -r --out-format=%900n /usr/include/linux/netfilter* copy | sip",
    ),
    (
        "a JVM with `-XX:-UsePerfData`",
        "/usr/lib/jvm/default-java/bin/keytool -J-XX:-UsePerfData -printcert -rfc \
      -file /etc/ssl/certs/ca-certificates.crt 2>&1 | sip",
    ),
];

fn with_extras(cluster: &mut Cluster) -> Result<()> {
    cluster.push(1, &extras::ensure(PACKAGES, None)?, "/var/tmp/extras")?;
    cluster
        .sh(1, "cd /var/tmp/extras && for deb in *.deb; do dpkg -x $deb /; done && rm -r $PWD")?;
    all(cluster, FETCHED)
}

fn all(cluster: &Cluster, programs: &[(&str, &str)]) -> Result<()> {
    as_documented(programs.iter().map(|(what, line)| (*what, one(cluster, line))))
}

/// "moves", or the names of the reasons why not.
fn one(cluster: &Cluster, line: &str) -> Result<String> {
    let script = format!("{PRELUDE}; {line} | cksum; echo ok");
    let at_home = Resting::start(cluster, &script)?.finish()?;
    ensure!(at_home.lines().count() == 3, "at home it says: {at_home}");
    let job = Resting::start(cluster, &script)?;
    let refusal = job.travel("2 1 3").err().map(|error| error.to_string());
    let moved = job.finish()?;
    ensure!(moved == at_home, "it says {moved}, and at home {at_home}");
    let Some(refusal) = refusal else { return Ok("moves".into()) };
    let named = refusal.split("(R").skip(1).filter_map(|rest| rest.split([' ', ')']).nth(1));
    let names: Vec<_> = named.collect();
    ensure!(!names.is_empty(), "{refusal}");
    Ok(format!("stays: {}", names.join(", ")))
}
