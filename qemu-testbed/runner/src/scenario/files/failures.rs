//! holonfs under forged requests, cut links and the loss of the home.

use anyhow::{ensure, Result};

use crate::build;
use crate::process::quote;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::counters;
use crate::support::files::{as_visitor, end_visitor, visitor};
use crate::support::module::{build_selftest, reload, SELFTEST};
use crate::support::scenario::{long, Scenario};
use crate::switch::Faults;

pub(crate) const ALL: &[Scenario] = &[
    long("files-attacker", attacker).prepared_by(build_selftest),
    long("files-cut-off", cut_off),
    long("files-revoked", revoked),
    long("files-home-killed", home_killed),
];

/// The self-test module forges requests for `..`, for another job's handle, and for a file that it
/// has not opened.
fn attacker(cluster: &mut Cluster) -> Result<()> {
    cluster.push(2, &build::selftest_module()?, SELFTEST)?;
    reload(cluster, 2, &format!("insmod {SELFTEST}"))?;
    let (job, dir) = visitor(cluster, 1)?;
    // This gives the first job handles that the second does not have.
    cluster
        .sh(2, &as_visitor(cluster, &format!("ls -l {}/usr/sbin", dir.replace("cwd", "root")))?)?;
    let (other, _) = visitor(cluster, 1)?;
    let said = cluster.sh(2, "dd if=/proc/sys/holon/tree/forged count=1 status=none")?;
    ensure!(said == "ok", "{said}");
    [job, other].into_iter().try_for_each(|job| end_visitor(cluster, job))?;
    reload(cluster, 2, "modprobe holon")
}

/// A node that is cut off stops using its cache, and a writer at home waits until it is back.
fn cut_off(cluster: &mut Cluster) -> Result<()> {
    let (job, dir) = visitor(cluster, 1)?;
    cluster.sh(1, "echo old >/home/user/word")?;
    let read = as_visitor(cluster, &format!("exec cat {dir}/word"))?;
    let reads = |cluster: &Cluster| {
        ensure!(cluster.sh(2, &read)? == "old", "node2 reads something else");
        counters::read(cluster, 2, "tree/reads")
    };
    ensure!(reads(cluster)? == reads(cluster)?, "node2 keeps no copy");
    cluster.instance().link(1, 2, Faults { down: true, ..Faults::default() })?;
    let mut writer = cluster.begin(1, "echo new >/home/user/word")?;
    let blocks =
        || Ok((cluster.sh(2, &format!("timeout 1 {read}; echo $?"))? == "124").then_some(()));
    let blocked = eventually("node2 to wait for its home", SOON, blocks);
    let has_returned = writer.has_ended()?;
    cluster.instance().link_clear()?;
    blocked?;
    ensure!(!has_returned, "the writer returned while node2 could have had the file mapped");
    ensure!(writer.finish()?.status.success(), "the write failed");
    ensure!(cluster.sh(2, &read)? == "new", "node2 has the old content");
    end_visitor(cluster, job)
}

/// A node with dirty pages does not answer a recall. It is fenced, and overwrites nothing later.
fn revoked(cluster: &mut Cluster) -> Result<()> {
    const TIMEOUT: &str = "holon.tree.recall_timeout_ms";
    let program = "import mmap, os\n\
                   while not os.path.exists('fenced.go'): pass\n\
                   m = mmap.mmap(os.open('fenced', os.O_RDWR), 0)\n\
                   while True: m[0] = 97";
    cluster.sh(1, &as_user("rm -f fenced.go; printf .. >fenced"))?;
    // The busy program has to stay at home until it is moved, and then on node2.
    let job = cluster.run(1, &format!("--no-balance -- python3 -IS -c {}", quote(program)))?;
    cluster.migrate(&cluster.find(1, job, "python3")?, 2)?;
    cluster.sh(1, &as_user(": >fenced.go"))?;
    let content = |cluster: &Cluster| cluster.sh(1, "cat /home/user/fenced");
    eventually("the first store", SOON, || Ok((content(cluster)? == "a.").then_some(())))?;
    let before = counters::read(cluster, 1, "tree/views_revoked")?;
    let usual = cluster.sh(1, &format!("sysctl -n {TIMEOUT} && sysctl -qw {TIMEOUT}=1100"))?;
    cluster.instance().link(1, 2, Faults { down: true, ..Faults::default() })?;
    let written = cluster.sh(1, "printf XY 1<>/home/user/fenced");
    cluster.instance().link_clear()?;
    cluster.sh(1, &format!("sysctl -qw {TIMEOUT}={usual}"))?;
    written?;
    let count = counters::read(cluster, 1, "tree/views_revoked")? - before;
    ensure!(count == 1, "{count} views were revoked");
    // Its loop ends only by a signal.
    cluster.ended(1, job, SOON)?;
    ensure!(content(cluster)? == "XY", "a late page overwrote the newer write");
    cluster.sh(1, "rm /home/user/fenced /home/user/fenced.go").map(drop)
}

/// After the loss of the home, cached reads, new requests and blocked requests fail with `EIO`.
fn home_killed(cluster: &mut Cluster) -> Result<()> {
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
    cluster.kill(3)?;
    for (call, mut caller) in calls.iter().zip(callers) {
        eventually(&format!("`{call}` to fail"), SOON, || Ok(caller.has_ended()?.then_some(())))?;
        let said = String::from_utf8_lossy(&caller.finish()?.stderr).into_owned();
        ensure!(said.contains("Input/output error"), "`{call}` says: {said}");
    }
    cluster.start(3)
}
