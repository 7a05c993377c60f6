//! The cost of single file operations on holonfs, compared with a local file system and with NFS.

use anyhow::{ensure, Context, Result};

use super::nfs;
use super::report::{median, Bar, Report};
use crate::support::cluster::{as_user, Cluster, PROGRAMS, SOON};

/// The rounds of single calls, of which the first is discarded.
const ROUNDS: usize = 6;
const LENT_ROUNDS: usize = 3;
const LENT: usize = 100_000;
/// What the program measures, in its order, and what the tree may take for it beside the home.
const CALLS: [(&str, Bar); 6] = [
    ("stat", Bar::AtMost(3.0)),
    ("missing name", Bar::AtMost(3.0)),
    ("open, read, close", Bar::AtMost(3.0)),
    ("list of 1,000", Bar::AtMost(3.0)),
    ("create, write, close", Bar::AtMost(10.0)),
    ("rename", Bar::Shown),
];

/// Single calls.
pub(super) fn calls(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let nfs = calls_over_nfs(cluster)?;
    let [home, tree] = calls_in_a_job(cluster)?;
    println!("{:22} {:>10} {:>10} {:>10}", "us", "at home", "holonfs", "NFS");
    for (place, (name, bar)) in CALLS.into_iter().enumerate() {
        let of = |side: &Vec<f64>| side.chunks(CALLS.len()).map(|all| all[place] / 1e3).collect();
        let [home, tree, nfs]: [Vec<f64>; 3] = [&home, &tree, &nfs].map(of);
        println!("{name:22} {:10.0} {:10.0} {:10.0}", median(&home), median(&tree), median(&nfs));
        report.ratio(&format!("{name}: holonfs to home"), &tree, &home, bar)?;
        report.ratio(&format!("{name}: holonfs to NFS"), &tree, &nfs, Bar::AtMost(1.0))?;
    }
    Ok(())
}

/// All rounds of an ordinary process on node2, in a directory of node1 that is mounted over NFS.
fn calls_over_nfs(cluster: &Cluster) -> Result<Vec<f64>> {
    cluster.sh(1, &as_user("rm -rf nfs-calls && mkdir nfs-calls"))?;
    let dir = format!("{}/home/user/nfs-calls", nfs::MOUNT);
    let line = as_user(&format!("cd {dir} && seq {ROUNDS} | {PROGRAMS}/filecalls | tail -n +2"));
    figures(&nfs::with_mount(cluster, &[2], || cluster.sh(2, &line))?)
}

/// Parses the output of all rounds, and leaves out the first.
fn figures(output: &str) -> Result<Vec<f64>> {
    let words = output.split_whitespace();
    ensure!(words.clone().count() == ROUNDS * CALLS.len(), "filecalls printed: {output}");
    words
        .skip(CALLS.len())
        .map(|word| word.parse().with_context(|| format!("filecalls printed {word}")))
        .collect()
}

/// All rounds of one process at home, and again after it has moved to node2.
fn calls_in_a_job(cluster: &Cluster) -> Result<[Vec<f64>; 2]> {
    cluster.sh(1, &as_user("rm -rf calls && mkdir calls && mkfifo calls/in calls/out"))?;
    let job = format!("-- sh -c 'cd calls && exec {PROGRAMS}/filecalls <>in 1<>out'");
    let job = cluster.run(1, &job)?;
    cluster.sh(1, "timeout 300 head -n 1 /home/user/calls/out")?;
    let rounds = || -> Result<Vec<f64>> {
        let line =
            format!("cd /home/user/calls; seq {ROUNDS} >in; timeout 300 head -n {ROUNDS} out");
        figures(&cluster.sh(1, &line)?)
    };
    let home = rounds()?;
    cluster.migrate(&cluster.find(1, job, "filecalls")?, 2)?;
    let moved = rounds()?;
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON).map(|()| [home, moved])
}

/// A program at home while another node has copies of very many files, and while it has none.
pub(super) fn lent(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let make = format!("import os; [os.mknod(str(n)) for n in range({LENT})]");
    cluster.sh(1, &format!("mkdir /tmp/lent && cd /tmp/lent && python3 -c '{make}'"))?;
    let mean = |node| -> Result<f64> {
        let line = format!("cd $(mktemp -d) && echo | {PROGRAMS}/filecalls && rm -r $PWD");
        let said = cluster.sh(node, &line)?;
        let each = said.split_whitespace().skip(1).map(|word| word.parse().map(f64::ln));
        Ok((each.sum::<Result<f64, _>>()? / CALLS.len() as f64).exp())
    };
    // Lending takes minutes, in which a host's speed changes: node3, which lends none, tells how.
    let rounds = || (0..LENT_ROUNDS).map(|_| Ok(mean(1)? / mean(3)?)).collect::<Result<Vec<f64>>>();
    let before = rounds()?;
    let job = cluster.run(1, "--cwd /tmp/lent -- sleep 77777")?;
    cluster.migrate(&cluster.find(1, job, "sleep")?, 2)?;
    let look = format!("seq 0 {} | xargs -P 8 -n 5000 du -c | grep -c total", LENT - 1);
    cluster.sh(2, &as_user(&format!("cd /proc/$(pgrep -fx 'sleep 77777')/cwd && {look}")))?;
    let grants: usize = cluster.sh(1, "cat /proc/sys/holon/tree/grants")?.parse()?;
    ensure!(grants >= LENT, "only {grants} copies were lent");
    let with = [rounds()?, rounds()?].concat();
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON)?;
    cluster.sh(1, "rm -r /tmp/lent")?;
    let without = [before, rounds()?].concat();
    report.ratio("calls at home: with copies lent to without", &with, &without, Bar::AtMost(1.05))
}
