//! A build with many headers on three nodes: by the tree, by NFS, by distcc and by icecream, beside
//! one node alone.

use std::time::Instant;

use anyhow::{ensure, Result};

use super::files::choose;
use super::report::{Bar, Report};
use crate::image::extras;
use crate::instance::control::Files;
use crate::scenario::cluster::{as_user, eventually, Cluster, SOON};

/// Of Ninja's source: each includes some hundred headers.
const OBJECTS: &str = "clparser.o debug_flags.o depfile_parser.o edit_distance.o eval_env.o \
                       json.o lexer.o line_printer.o metrics.o parser.o string_piece_util.o \
                       version.o";
const DIR: &str = "/home/user/extras";

/// Each side builds twice: the second time its nodes have all that they can keep.
pub(super) fn run(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let extras = extras::ensure("distcc icecc", Some("ninja-build"))?;
    for node in 1..=cluster.len() {
        cluster.push(node, &extras, DIR)?;
        let unpack = "for deb in *.deb; do dpkg -x $deb /; done";
        cluster.sh(node, &format!("cd {DIR} && {unpack} && ldconfig && chown -R user ."))?;
    }
    let mut builds = Builds { cluster, digest: None };
    let alone = builds.twice("one node", "make -j2")?;
    let mut by = |files: Files| {
        choose(cluster, files)?;
        builds.twice(files.word(), "clusterctl run -- make -j6")
    };
    let (tree, nfs) = (by(Files::Tree)?, by(Files::Nfs)?);
    let mut compare = |name: &str, peer: [f64; 2], bar: f64| {
        ["first", "second"].iter().zip(tree).zip(peer).try_for_each(|((time, ours), peer)| {
            let what = format!("{time} build: tree to {name}");
            report.ratio(&what, &[ours], &[peer], Bar::AtMost(bar))
        })
    };
    compare("NFS", nfs, 0.7)?;
    compare("one node", alone, 0.65)?;
    compare("distcc", builds.by_distcc()?, 1.0)?;
    compare("icecream", builds.by_icecream()?, 1.0)
}

struct Builds<'a> {
    cluster: &'a Cluster,
    /// Of the code that the first build made.
    digest: Option<String>,
}

impl Builds<'_> {
    fn twice(&mut self, name: &str, make: &str) -> Result<[f64; 2]> {
        Ok([self.once(name, make)?, self.once(name, make)?])
    }

    fn once(&mut self, name: &str, make: &str) -> Result<f64> {
        let cluster = self.cluster;
        let there = |line: &str| cluster.sh(1, &as_user(&format!("cd {DIR}/src/src && {line}")));
        let (before, began) = (self.work()?, Instant::now());
        there(&format!("{make} {OBJECTS}"))?;
        let took = began.elapsed().as_secs_f64();
        print!("{name:9} {took:6.1} s;");
        for (now, before) in self.work()?.iter().zip(before) {
            let (busy, calls) = (1.0 - (now.0 - before.0) / took, now.1 - before.1);
            print!("  busy {:3.0} %, {calls:5} calls home", busy.max(0.0) * 100.0);
        }
        println!();
        let digest = there("size *.o | sha256sum && rm *.o")?;
        ensure!(*self.digest.get_or_insert(digest.clone()) == digest, "{name} builds other code");
        Ok(took)
    }

    /// Of each node so far: idle seconds, and calls of the tree.
    fn work(&self) -> Result<Vec<(f64, u64)>> {
        let of = |node| {
            let line = "cut -d ' ' -f 2 /proc/uptime /proc/sys/holon/tree/calls";
            let said = self.cluster.sh(node, line)?;
            let (idle, calls) = said.split_once('\n').unwrap_or_default();
            Ok((idle.parse()?, calls.parse()?))
        };
        (1..=self.cluster.len()).map(of).collect()
    }

    fn by_distcc(&mut self) -> Result<[f64; 2]> {
        for node in [2, 3] {
            let line = "distccd --daemon --user nobody --enable-tcp-insecure --allow 10.77.0.1";
            self.cluster.sh(node, &format!("{line} --listen 10.77.0.{node}"))?;
        }
        let hosts = "DISTCC_FALLBACK=0 DISTCC_HOSTS='10.77.0.2/2 10.77.0.3/2 localhost/2'";
        self.twice("distcc", &format!("{hosts} make -j6 CXX='distcc g++'"))
    }

    /// Its first build packs the compiler and sends it along.
    fn by_icecream(&mut self) -> Result<[f64; 2]> {
        let cluster = self.cluster;
        cluster.sh(1, "icecc-scheduler -d -u nobody -l /tmp/icecc.log -vv")?;
        for node in 1..=cluster.len() {
            cluster.sh(node, "iceccd -d -u nobody -m 2 -s 10.77.0.1 -b /var/tmp/icecc")?;
        }
        eventually("icecream's nodes to meet", SOON, || {
            let count = cluster.sh(1, "ss -Ht state established 'sport = :8765' | wc -l")?;
            Ok((count.parse() == Ok(cluster.len())).then_some(()))
        })?;
        self.twice("icecream", "make -j6 CXX='icecc g++'")
    }
}
