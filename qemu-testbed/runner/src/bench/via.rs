//! A run with `--via` after a small edit, beside rsync, ssh and rsync again.

use anyhow::Result;

use super::guests::{on_all, run, timed};
use super::report::{Bar, Report};
use super::series::Series;
use super::{options, profile};
use crate::support::cluster::{as_user, Cluster};
use crate::support::outsider::authorize;
use crate::support::packages::unpack_on;

/// 100 directories, each with 100 files of about 1 KiB.
const CREATE: &str = "mkdir empty project && cd project && mkdir $(seq 100) && \
    awk 'BEGIN { for (d = 1; d <= 100; d++) for (f = 1; f <= 100; f++) { \
    path = d \"/\" f \".c\"; printf \"%1000s\\n\", path > path; close(path) } }'";
const VIA: &str = "clusterctl --via lab run -- cp 1/1.c result";
const RSYNC: &str = "rsync -a --delete ./ lab:project/ && \
    ssh -n lab 'cd project && cp 1/1.c result' && rsync -a --delete lab:project/ ./";
/// Each of these does a larger part of what [`VIA`] does.
const PARTS: [(&str, &str); 4] = [
    ("a login", "ssh -n lab true"),
    ("a request", "clusterctl --via lab version"),
    ("a job without files", "cd ../empty && clusterctl --via lab run -- true"),
    ("a job without changes", "clusterctl --via lab run -- true"),
];

/// The client is node1, where `--via` does not use the daemon.
pub(super) fn one_change(cluster: &mut Cluster, report: &mut Report) -> Result<()> {
    let cluster = &*cluster;
    for node in [1, 2] {
        unpack_on(cluster, node, "rsync")?;
    }
    authorize(cluster, (1, "user"), 2, "lab", "--borrow")?;
    // rsync needs a shell, so both sides use the key without its forced command.
    let key = run(cluster, "cat .ssh/key-lab.pub")?;
    cluster.sh(2, &as_user(&format!("echo '{}' >.ssh/authorized_keys", key.trim())))?;
    run(cluster, CREATE)?;

    let seconds = |line: &str| timed(cluster, &format!("cd project && {line}")).map(|it| it.figure);
    println!("  first run: --via {:.1} s, rsync {:.1} s", seconds(VIA)?, seconds(RSYNC)?);
    // Otherwise the first round would compete with the write-back of all files.
    on_all(cluster, |_| "sync".into())?;
    let measure = |line: &str| -> Result<[f64; 1]> {
        run(cluster, "cd project && rm result && echo edit >>1/1.c")?;
        let taken = profile::during(cluster, "--via", || seconds(line))?;
        run(cluster, "cd project && cmp 1/1.c result")?;
        Ok([taken * 1000.0])
    };
    let (mut ours, mut peer) = (Series::new("--via", ["ms"]), Series::peer("rsync", ["ms"]));
    for _ in 0..options::rounds() {
        ours.take(|| measure(VIA));
        peer.take(|| measure(RSYNC));
    }
    let what = "one changed file among 10,000: --via to rsync, ssh and rsync";
    ours.compare(report, what, &peer, 0, Bar::AtMost(1.0));
    for (part, line) in PARTS {
        println!("  {part}: {:.0} ms", seconds(line)?.min(seconds(line)?) * 1000.0);
    }
    Ok(())
}
