//! What an ordinary user tries, and must not gain; what the machine's other users must not notice.

mod confinement;
mod encryption;

use anyhow::{ensure, Result};

use crate::support::cluster::{as_account, eventually, refused, Cluster, SOON};
use crate::support::counting;
use crate::support::scenario::{long, quick, Scenario};

/// In the order in which they run.
pub(crate) const ALL: &[Scenario] = &[
    quick("trust-callers", callers),
    long("trust-names", names),
    long("trust-limits", limits),
    long("trust-leave", leave),
    long("trust-confinement", confinement::run),
    long("trust-encryption", encryption::run),
];

/// The guests' ordinary user, whose number is 1000.
const USER: &str = "user";
/// One who has another number on the second node, and is not known on the third.
const STRANGER: &str = "stranger";

/// Tells how many processes it may have, up to a hundred.
const FORKS: &str = "\
import os, signal
own = []
try:
    while len(own) < 100:
        child = os.fork()
        if child == 0:
            signal.pause()
        own.append(child)
except OSError:
    pass
for child in own:
    os.kill(child, signal.SIGKILL)
print(len(own))
";

/// Who may call, and that a job has no more rights than its caller.
fn callers(cluster: &mut Cluster) -> Result<()> {
    let socket = cluster.sh(1, "stat -c '%a %U:%G' /run/holon/holond.sock")?;
    ensure!(socket == "660 root:holon", "the socket is {socket}");
    let stranger = "setpriv --reuid 65534 --clear-groups clusterctl status";
    refused(cluster, 1, stranger, "members of the group holon")?;
    let id = cluster.sh(1, &as_account(USER, "clusterctl run -- id -u"))?;
    ensure!(id == "1000", "the user's job runs as {id}");
    refused(cluster, 1, &as_account(USER, "clusterctl run --uid root -- id"), "only root may")?;
    refused(cluster, 1, &as_account(USER, "clusterctl drain node2"), "only root may")?;

    let rights = "grep -e ^Groups -e ^CapBnd -e ^NoNewPrivs /proc/self/status";
    let few = "setpriv --bounding-set=-sys_chroot,-chown --reuid=1000 --regid=1000 \
               --groups=1000,787 --no-new-privs sh -c";
    let own = cluster.sh(1, &format!("cd /; {few} '{rights}'"))?;
    let of_job = cluster.sh(1, &format!("cd /; {few} 'clusterctl run -- {rights}'"))?;
    ensure!(own == of_job, "a caller has\n{own}\nand its job\n{of_job}");

    let run = "clusterctl run -- true";
    refused(cluster, 1, &format!("unshare -m {}", as_account(USER, run)), "mount namespace")?;
    refused(cluster, 1, "unshare -fp clusterctl undrain node2", "pid namespace")?;
    let filtered = "systemd-run -q --pipe --wait -p SystemCallFilter=~@reboot";
    refused(cluster, 1, &format!("{filtered} {run}"), "seccomp")?;
    // From within a job its namespaces are no reason.
    cluster.sh(1, &as_account(USER, &format!("clusterctl run -- {run}")))?;

    let others: u32 = cluster.sh(1, "clusterctl run -d -- sleep 1000")?.parse()?;
    let seen =
        |node: usize| cluster.sh(node, &as_account(USER, "clusterctl ps; clusterctl job list"));
    ensure!(seen(1)?.contains("sleep 1000"), "without hidepid all see all");
    cluster.sh(1, "mount -o remount,hidepid=2 /proc")?;
    let hidden = seen(1);
    cluster.sh(1, "mount -o remount,hidepid=0 /proc")?;
    ensure!(!hidden?.contains("sleep 1000"), "hidepid hides nothing");
    refused(
        cluster,
        1,
        &as_account(USER, &format!("clusterctl job kill {others}")),
        "the job belongs to root",
    )?;
    cluster.sh(1, &format!("clusterctl job kill {others}"))?;
    cluster.ended(1, others, SOON)
}

/// Somebody with the same name or number elsewhere is somebody else.
fn names(cluster: &mut Cluster) -> Result<()> {
    let add = |uid: u32| format!("useradd -m -u {uid} -G holon {STRANGER}");
    cluster.sh(1, &add(1100))?;
    cluster.sh(2, &add(1101))?;
    let other = format!("user {STRANGER} has ID 1100 on node1 but 1101 on node2");
    let line = as_account(STRANGER, "clusterctl run --on node2 -- id");
    refused(cluster, 1, &line, &other)?;
    let line = as_account(STRANGER, "clusterctl run --on node3 -- id");
    refused(cluster, 1, &line, &format!("node3 has no user {STRANGER}"))?;

    let file = format!("/home/{STRANGER}/count.out");
    let count = format!("clusterctl run -d -- {}", counting::idle_command(&file));
    let job = cluster.sh(1, &as_account(STRANGER, &count))?.parse()?;
    let id = cluster.find(1, job, "counter")?;
    refused(
        cluster,
        1,
        &as_account(STRANGER, &format!("clusterctl migrate {id} --to node2")),
        &other,
    )?;
    cluster.sees_on(2, &id, 1)?;
    // Nor does the other one of that number own it.
    cluster.sh(3, &format!("useradd -m -u 1100 -G holon other{STRANGER}"))?;
    let kill = as_account(&format!("other{STRANGER}"), &format!("clusterctl job kill {job}"));
    refused(cluster, 3, &kill, &format!("the job belongs to {STRANGER}"))?;
    counting::finished(cluster, 1, job, &file)?;

    // What may run anywhere, by its name, runs at home.
    let compile = "cp /usr/bin/sleep cc1; for i in 1 2 3 4 5 6; do ./cc1 3 & done; wait";
    let line = as_account(STRANGER, &format!("clusterctl run -d -- sh -c \"{compile}\""));
    let job: u32 = cluster.sh(1, &line)?.parse()?;
    cluster.ended(1, job, SOON)?;
    let placed = cluster.events(1)?.into_iter().filter(|event| event.kind == "placed");
    let own = format!("{job}.");
    let placed: Vec<_> =
        placed.filter_map(|event| event.process).filter(|id| id.starts_with(&own)).collect();
    ensure!(placed.is_empty(), "{placed:?} ran elsewhere");
    for node in 1..=cluster.len() {
        cluster.sh(node, &format!("userdel -rf {STRANGER}; userdel -rf other{STRANGER}; true"))?;
    }
    Ok(())
}

/// A job is within what its user may use, wherever it runs.
fn limits(cluster: &mut Cluster) -> Result<()> {
    for node in 1..=2 {
        cluster.sh(node, "systemctl set-property --runtime user-1000.slice TasksMax=40")?;
    }
    cluster.sh(1, &format!("cat >/home/{USER}/forks.py <<'END'\n{FORKS}END"))?;
    let forked: u32 =
        cluster.sh(1, &as_account(USER, "clusterctl run -- python3 forks.py"))?.parse()?;
    ensure!((10..40).contains(&forked), "of 40 tasks it had {forked}");
    let job = cluster.sh(1, &as_account(USER, "clusterctl run -d -- sleep 1000"))?.parse()?;
    let id = cluster.find(1, job, "sleep")?;
    cluster.migrate(&id, 2)?;
    let place = "cat /proc/$(pgrep -x sleep | tail -n 1)/cgroup";
    let there = cluster.sh(2, place)?;
    let wanted = "/user-1000.slice/holon-jobs-1000.scope/holon-job-";
    ensure!(there.contains(wanted), "on node2 it is in {there}");
    let controllers = "cat /sys/fs/cgroup/user.slice/cgroup.controllers";
    let enabled = cluster.sh(2, controllers)?;
    ensure!(!enabled.contains("cpuset"), "a job has the kernel control processors: {enabled}");
    cluster.sh(1, "systemctl restart holond")?;
    cluster.sees_up(1, cluster.len())?;
    cluster.sh(1, &as_account(USER, &format!("clusterctl job kill {job}")))?;
    cluster.ended(1, job, SOON)?;
    for node in 1..=2 {
        cluster.sh(node, "systemctl revert user-1000.slice")?;
        eventually("its cgroup to go", SOON, || {
            let left = cluster.sh(node, "find /sys/fs/cgroup -name 'holon-job-*'; true")?;
            Ok(left.is_empty().then_some(()))
        })?;
    }
    Ok(())
}

/// A job outlives its home's daemon, and `holond leave` refuses to remove Holon while it runs.
fn leave(cluster: &mut Cluster) -> Result<()> {
    let (file, run) = ("/root/leave.out", "clusterctl run -d --");
    let job: u32 = cluster.sh(1, &format!("{run} {}", counting::idle_command(file)))?.parse()?;
    let id = cluster.find(1, job, "counter")?;
    cluster.migrate(&id, 2)?;
    cluster.sh(1, "systemctl stop holond")?;
    let said = cluster.sh(1, "journalctl --sync; journalctl -u holond -n 20 -o cat")?;
    let alone = format!("still running without holond: job {job} of root");
    ensure!(said.contains(&alone), "the journal says: {said}");
    cluster.sh(1, "systemctl start holond")?;
    cluster.sees_up(1, cluster.len())?;
    refused(
        cluster,
        1,
        "holond leave",
        &format!("jobs are still running here: job {job} of root"),
    )?;
    counting::finished(cluster, 1, job, file)?;

    cluster.sh(1, "holond leave && ! test -e /dev/holon && systemctl start holond")?;
    for node in 1..=cluster.len() {
        cluster.sees_up(node, cluster.len())?;
    }
    Ok(())
}
