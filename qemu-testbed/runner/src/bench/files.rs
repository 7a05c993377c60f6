//! Files away from home: single calls and a build, by the tree and by NFS, beside the same at home.

use std::time::Instant;

use anyhow::{ensure, Context, Result};

use super::report::{median, Bar, Report};
use crate::instance::control::Files;
use crate::scenario::builds::{local_digest, DIGEST, FRESH};
use crate::scenario::cluster::{as_user, Cluster, PROGRAMS, SOON};

const ROUNDS: usize = 3;
/// What the program measures, in its order, and what the tree may take for it beside the home.
const CALLS: [(&str, Bar); 6] = [
    ("stat", Bar::AtMost(3.0)),
    ("missing name", Bar::AtMost(3.0)),
    ("open, read, close", Bar::AtMost(3.0)),
    ("list of 1,000", Bar::AtMost(3.0)),
    ("create, write, close", Bar::Shown),
    ("rename", Bar::Shown),
];

/// Single calls.
pub(super) fn calls(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let [_, nfs] = calls_by(cluster, Files::Nfs)?;
    let [home, tree] = calls_by(cluster, Files::Tree)?;
    println!("{:22} {:>10} {:>10} {:>10}", "us", "at home", "tree", "NFS");
    for (place, (name, bar)) in CALLS.into_iter().enumerate() {
        let of = |side: &Vec<f64>| side.chunks(CALLS.len()).map(|all| all[place] / 1e3).collect();
        let [home, tree, nfs]: [Vec<f64>; 3] = [&home, &tree, &nfs].map(of);
        println!("{name:22} {:10.0} {:10.0} {:10.0}", median(&home), median(&tree), median(&nfs));
        report.ratio(&format!("{name}: tree to home"), &tree, &home, bar)?;
        report.ratio(&format!("{name}: tree to NFS"), &tree, &nfs, Bar::AtMost(1.0))?;
    }
    Ok(())
}

/// All rounds of one process at home, and then moved.
fn calls_by(cluster: &Cluster, files: Files) -> Result<[Vec<f64>; 2]> {
    choose(cluster, files)?;
    cluster.sh(1, &as_user("rm -rf calls && mkdir calls && mkfifo calls/in calls/out"))?;
    let job = format!("-- sh -c 'cd calls && exec {PROGRAMS}/filecalls <>in 1<>out'");
    let job = cluster.run(1, &job)?;
    cluster.sh(1, "timeout 300 head -n 1 /home/user/calls/out")?;
    let rounds = || -> Result<Vec<f64>> {
        let line =
            format!("cd /home/user/calls; seq {ROUNDS} >in; timeout 300 head -n {ROUNDS} out");
        let said = cluster.sh(1, &line)?;
        ensure!(said.split_whitespace().count() == ROUNDS * CALLS.len(), "it says {said}");
        said.split_whitespace().map(|word| word.parse().context("no figure")).collect()
    };
    let home = rounds()?;
    cluster.migrate(&cluster.find(1, job, "filecalls")?, 2)?;
    let moved = rounds()?;
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON).map(|()| [home, moved])
}

/// The example project on all nodes.
pub(super) fn build(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let wanted = local_digest(cluster)?;
    let time = |make: &str| -> Result<f64> {
        cluster.sh(1, &as_user(FRESH))?;
        let began = Instant::now();
        cluster.sh(1, &as_user(&format!("cd build && {make} $(cat targets)")))?;
        let took = began.elapsed().as_secs_f64();
        ensure!(cluster.sh(1, &as_user(DIGEST))? == wanted, "`{make}` builds other bytes");
        Ok(took)
    };
    let twice = |files| -> Result<[f64; 2]> {
        choose(cluster, files)?;
        Ok([time("clusterctl run -- make -j6")?, time("clusterctl run -- make -j6")?])
    };
    let (alone, tree, nfs) = (time("make -j2")?, twice(Files::Tree)?, twice(Files::Nfs)?);
    println!("seconds: one node {alone:.1}; first and second time: tree {tree:.1?}, NFS {nfs:.1?}");
    for (time, tree, nfs) in [("first", tree[0], nfs[0]), ("second", tree[1], nfs[1])] {
        report.ratio(&format!("{time} build: tree to NFS"), &[tree], &[nfs], Bar::AtMost(0.7))?;
        let what = format!("{time} build: tree to one node");
        report.ratio(&what, &[tree], &[alone], Bar::AtMost(0.65))?;
    }
    Ok(())
}

fn choose(cluster: &Cluster, files: Files) -> Result<()> {
    let (wanted, toml) = (format!("files = \"{}\"", files.word()), "/etc/holon/nodes.toml");
    let line = format!(
        "grep -q '^{wanted}' {toml} || \
         {{ sed -i 's/^files = .*/{wanted}/' {toml} && systemctl restart holond; }}"
    );
    (1..=cluster.len()).try_for_each(|node| cluster.sh(node, &line).map(drop))?;
    (1..=cluster.len()).try_for_each(|node| cluster.sees_up(node, cluster.len()))
}
