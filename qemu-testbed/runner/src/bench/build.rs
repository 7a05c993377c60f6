//! A C++ build with many headers on three nodes. Holon is compared with compilers on a plain NFS
//! mount, with distcc, with icecream, and with one node alone.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{ensure, Result};

use super::report::{Bar, Report};
use super::{nfs, pace};
use crate::image::extras;
use crate::process::quote;
use crate::scenario::cluster::{as_user, eventually, Cluster, SOON};

/// Of Ninja's source: each includes some hundred headers.
const OBJECTS: &str = "clparser.o debug_flags.o depfile_parser.o edit_distance.o eval_env.o \
                       json.o lexer.o line_printer.o metrics.o parser.o string_piece_util.o \
                       version.o";
const DIR: &str = "/home/user/extras";
const IN_A_JOB: &str = "clusterctl run -- make -j6";

/// Each side builds twice: the second time its nodes have all that they can keep.
pub(super) fn run(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let extras = extras::ensure("distcc icecc", Some("ninja-build"))?;
    let mut builds = Builds { cluster, extras, digest: None, pace: None };
    let tree = builds.by_tree()?;
    let mut compare = |name: &str, [first, second]: [f64; 2], bar: f64| {
        let times = ["first build", "second in that job", "in another job"];
        times.iter().zip(tree).zip([first, second, second]).try_for_each(|((time, ours), peer)| {
            report.ratio(&format!("{time}: Holon to {name}"), &[ours], &[peer], Bar::AtMost(bar))
        })
    };
    compare("NFS", builds.by_nfs()?, 0.7)?;
    compare("one node", builds.alone()?, 0.65)?;
    compare("distcc", builds.by_distcc()?, 1.0)?;
    compare("icecream", builds.by_icecream()?, 1.0)
}

/// Makes a shell line run as the ordinary user, in the source directory.
fn in_sources(line: &str) -> String {
    as_user(&format!("cd {DIR}/src/src && {line}"))
}

struct Builds<'a> {
    cluster: &'a mut Cluster,
    extras: PathBuf,
    /// Of the code that the first build made.
    digest: Option<String>,
    /// The host's during that build.
    pace: Option<f64>,
}

impl Builds<'_> {
    /// New guests, so that no side finds what the one before it has read or left.
    fn renew(&mut self) -> Result<()> {
        for node in 1..=self.cluster.len() {
            self.cluster.kill(node)?;
            self.cluster.start(node)?;
            self.cluster.push(node, &self.extras, DIR)?;
            let unpack = "for deb in *.deb; do dpkg -x $deb /; done";
            let line = format!("cd {DIR} && {unpack} && ldconfig && chown -R user .");
            self.cluster.sh(node, &line)?;
        }
        Ok(())
    }

    fn alone(&mut self) -> Result<[f64; 2]> {
        self.renew()?;
        self.twice("one node", "make -j2")
    }

    /// Twice from a shell that is a job, and once more in a new job: copies end with their job.
    fn by_tree(&mut self) -> Result<[f64; 3]> {
        self.renew()?;
        self.cluster.sh(1, &as_user("mkfifo orders status"))?;
        let shell = format!("-- sh -c 'exec <>orders 1<>status && cd {DIR}/src/src && exec sh'");
        let job = self.cluster.run(1, &shell)?;
        let order = format!(
            "echo 'make -j6 {OBJECTS} </dev/null >/dev/null; echo $?' >/home/user/orders && \
             test \"$(timeout 3000 head -n 1 /home/user/status)\" = 0"
        );
        let (first, second) = (self.once("Holon", &order)?, self.once("Holon", &order)?);
        self.cluster.sh(1, &format!("clusterctl job kill {job}"))?;
        self.cluster.ended(1, job, SOON)?;
        Ok([first, second, self.once("new job", &format!("{IN_A_JOB} {OBJECTS}"))?])
    }

    /// Every node runs two compilers in the root of node1, so that sources, headers and the
    /// compiler itself come over NFS, as they come over holonfs in a job. A worker claims its next
    /// object by creating a directory, which is atomic on NFS.
    fn by_nfs(&mut self) -> Result<[f64; 2]> {
        self.renew()?;
        let (cluster, root) = (Cluster::of(self.cluster.instance().again()?)?, nfs::MOUNT);
        let claim = quote("if mkdir claims/$0 2>/dev/null; then make $0; fi");
        let workers = format!("cd {DIR}/src/src && echo {OBJECTS} | xargs -n 1 -P 2 sh -c {claim}");
        let remote = format!("chroot --userspec user:user {root} sh -c {}", quote(&workers));
        let build = |cluster: &Cluster| {
            cluster.sh(1, &in_sources("rm -rf claims && mkdir claims"))?;
            let lines = [(1, &as_user(&workers)), (2, &remote), (3, &remote)];
            let running = lines.map(|(node, line)| cluster.begin(node, line));
            running.into_iter().try_for_each(|node| {
                let output = node?.finish()?;
                ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
                Ok(())
            })
        };
        nfs::with_mount(&cluster, &[2, 3], || {
            let local = format!("mount --bind /dev {root}/dev && mount -t tmpfs tmpfs {root}/tmp");
            [2, 3].into_iter().try_for_each(|node| cluster.sh(node, &local).map(drop))?;
            Ok([self.measure("NFS", build)?, self.measure("NFS", build)?])
        })
    }

    fn twice(&mut self, name: &str, make: &str) -> Result<[f64; 2]> {
        let line = format!("{make} {OBJECTS}");
        Ok([self.once(name, &line)?, self.once(name, &line)?])
    }

    fn once(&mut self, name: &str, line: &str) -> Result<f64> {
        self.measure(name, |cluster| cluster.sh(1, &in_sources(line)).map(drop))
    }

    /// Times one build, checks its result and removes it.
    fn measure(&mut self, name: &str, build: impl Fn(&Cluster) -> Result<()>) -> Result<f64> {
        let cluster = &*self.cluster;
        let (before, began) = (self.work()?, Instant::now());
        let (built, pace) = pace::during(|| build(cluster));
        let took = built.map(|()| began.elapsed().as_secs_f64())?;
        let even = took * pace / *self.pace.get_or_insert(pace);
        print!("{name:9} {took:6.1} s, {even:6.1} s at the first one's pace;");
        for (now, before) in self.work()?.iter().zip(before) {
            let (busy, calls) = (1.0 - (now.0 - before.0) / took, now.1 - before.1);
            print!("  busy {:3.0} %, {calls:5} calls home", busy.max(0.0) * 100.0);
        }
        println!();
        let digest = cluster.sh(1, &in_sources("size *.o | sha256sum && rm *.o"))?;
        ensure!(*self.digest.get_or_insert(digest.clone()) == digest, "{name} builds other code");
        Ok(even)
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
        self.renew()?;
        for node in [2, 3] {
            let line = "distccd --daemon --user nobody --enable-tcp-insecure --allow 10.77.0.1";
            self.cluster.sh(node, &format!("{line} --listen 10.77.0.{node}"))?;
        }
        let hosts = "DISTCC_FALLBACK=0 DISTCC_HOSTS='10.77.0.2/2 10.77.0.3/2 localhost/2'";
        self.twice("distcc", &format!("{hosts} make -j6 CXX='distcc g++'"))
    }

    /// Its first build packs the compiler and sends it along.
    fn by_icecream(&mut self) -> Result<[f64; 2]> {
        self.renew()?;
        let cluster = &*self.cluster;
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
