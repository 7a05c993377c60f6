//! The cost of single file operations on holonfs, compared with a local file system and with NFS.

use anyhow::{ensure, Context, Result};

use super::report::{median, Bar, Report};
use super::{guests, nfs};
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
    let cluster = &*cluster;
    let [home, tree, nfs] = nfs::with_mount(cluster, &[2], || take_turns(cluster))?;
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

/// The named pipes of a `filecalls` are in this directory of the ordinary user, on this node.
type Pipes = (usize, &'static str);

/// The rounds of a job at home, of one that has moved to node2, and of an ordinary process on node2
/// in a directory of node1 that is mounted over NFS.
fn take_turns(cluster: &Cluster) -> Result<[Vec<f64>; 3]> {
    const SIDES: [Pipes; 3] = [(1, "calls-home"), (1, "calls-moved"), (2, "calls-nfs")];
    let [home, moved, over_nfs] = SIDES;
    for (node, dir) in SIDES.into_iter().chain([(1, over_nfs.1)]) {
        cluster
            .sh(node, &as_user(&format!("rm -rf {dir}; mkdir {dir}; mkfifo {dir}/{{in,out}}")))?;
    }
    let start = |pipes: Pipes| {
        let line = format!("cd {} && exec {PROGRAMS}/filecalls <>in 1<>out", pipes.1);
        let job = cluster.run(1, &format!("-- sh -c '{line}'"))?;
        answer(cluster, pipes, "true").map(|_| job)
    };
    let jobs = [start(home)?, start(moved)?];
    cluster.migrate(&cluster.find(1, jobs[1], "filecalls")?, 2)?;
    let (dir, input) = (over_nfs.1, format!("for _ in $(seq {ROUNDS}); do cat in; done"));
    let program = format!("cd {}/home/user/{dir} && {PROGRAMS}/filecalls", nfs::MOUNT);
    let process = cluster.begin(2, &as_user(&format!("cd {dir}; {input} | ({program}) 1<>out")))?;
    answer(cluster, over_nfs, "true")?;
    let mut all: [Vec<f64>; 3] = Default::default();
    for round in 0..ROUNDS {
        for (pipes, figures) in SIDES.into_iter().zip(&mut all) {
            let line = answer(cluster, pipes, "echo >in")?;
            let parsed = line.split_whitespace().map(str::parse).collect::<Result<Vec<f64>, _>>();
            let parsed = parsed.ok().filter(|it| it.len() == CALLS.len());
            let parsed = parsed.with_context(|| format!("filecalls printed: {line}"))?;
            figures.extend(parsed.into_iter().filter(|_| round > 0));
        }
    }
    process.finish()?;
    jobs.into_iter().try_for_each(|job| guests::end_job(cluster, job)).map(|()| all)
}

/// Runs a command beside the pipes, and returns the next line of the program's output.
fn answer(cluster: &Cluster, (node, dir): Pipes, command: &str) -> Result<String> {
    let read = "timeout 300 head -n 1 <&3";
    cluster.sh(node, &format!("cd /home/user/{dir} && exec 3<>out && {command} && {read}"))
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
