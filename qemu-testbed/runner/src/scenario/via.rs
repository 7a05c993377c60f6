//! Borrows the cluster over ssh, with keys from `clusterctl key add`.

use anyhow::{ensure, Result};

use crate::place;
use crate::support::cluster::exit::{DENIED, REFUSED, RUN_FAILED};
use crate::support::cluster::{as_user, Cluster, SOON};
use crate::support::outsider::{self, authorize, OUTSIDER};
use crate::support::scenario::{long, quick, Scenario};

pub(super) const ALL: &[Scenario] = &[
    quick("via-streams", streams),
    long("via-keys", keys),
    long("via-jobs", jobs),
    long("via-build", build),
];

const CLIENT: (usize, &str) = (OUTSIDER, "user");
const PS: &str = "clusterctl --via lab ps";
/// Exit statuses.
const TERMINATED: i32 = 143;
const SSH_FAILED: i32 = 255;

fn streams(cluster: &mut Cluster) -> Result<()> {
    authorize(cluster, CLIENT, 1, "lab", "")?;
    play(cluster, "~", "streams")
}

/// The account has Holon's login shell, through which sshd starts `clusterctl serve`.
fn jobs(cluster: &mut Cluster) -> Result<()> {
    cluster.sh(1, "usermod -s /usr/lib/holon/bash user")?;
    authorize(cluster, CLIENT, 1, "lab", "")?;
    stays_in_a_drain(cluster)?;
    play(cluster, "~", "interrupt terminal share unread detached restore lingering withheld")?;
    cluster.sh(1, "usermod -s /bin/bash user").map(drop)
}

fn stays_in_a_drain(cluster: &Cluster) -> Result<()> {
    client(cluster, "clusterctl --via lab run -d --name stays -- sleep 100000", 0)?;
    for flag in ["--carry", "--no-carry"] {
        let plan = cluster.sh(1, &format!("clusterctl drain node1 --dry-run {flag} 2>&1"))?;
        ensure!(plan.contains("stays: it was started with --via"), "{flag}: {plan}");
    }
    exits(cluster, 1, "clusterctl job kill stays && clusterctl job wait stays", TERMINATED)
}

/// A machine that has only the client gets the bytes of a local build.
fn build(cluster: &mut Cluster) -> Result<()> {
    outsider::laptop(cluster)?;
    // The nodes lack this directory, and the user cannot create it there.
    cluster.sh(OUTSIDER, "install -d -o user /laptop")?;
    authorize(cluster, CLIENT, 1, "lab", "")?;
    play(cluster, "/laptop", "build moved refusals broken")?;
    cluster.sh(1, "! test -e /laptop")?;
    outsider::rejoin(cluster)
}

fn play(cluster: &Cluster, dir: &str, cases: &str) -> Result<()> {
    run_cases(cluster, dir, cases)?;
    clean(cluster)
}

fn run_cases(cluster: &Cluster, dir: &str, cases: &str) -> Result<()> {
    const SCRIPT: &str = "/var/tmp/via.py";
    cluster.push(OUTSIDER, &place::repo().join("qemu-testbed/scenario/via/cases.py"), SCRIPT)?;
    let run = as_user(&format!("python3 -S {SCRIPT} {dir} {cases}"));
    cluster.sh(OUTSIDER, &format!("chmod a+r {SCRIPT} && {run}")).map(drop)
}

fn clean(cluster: &Cluster) -> Result<()> {
    let line = "rm -rf ~user/.local/state/holon ~user/borrowed ~user/empty";
    [1, OUTSIDER]
        .into_iter()
        .try_for_each(|node| cluster.sh(node, line).and_then(|_| outsider::revoke(cluster, node)))
}

/// A key gives its role and nothing else, until it is removed.
fn keys(cluster: &mut Cluster) -> Result<()> {
    authorize(cluster, CLIENT, 1, "lab", "")?;
    let key = cluster.sh(OUTSIDER, "cat ~user/.ssh/key-lab.pub")?;
    let add = format!("echo {key} | clusterctl key add -");
    exits(cluster, 1, &add, REFUSED)?;
    client(cluster, "ssh -n lab touch intruder", DENIED)?;
    client(cluster, "ssh -n -W node1:22 lab", SSH_FAILED)?;
    run_cases(cluster, "~", "policy")?;
    does_not_run(cluster, "--uid root", "cannot run a job as another user")?;
    let job = cluster.run_as_root(1, "-- sleep 100000")?;
    client(cluster, &format!("clusterctl --via lab job kill {job}"), DENIED)?;
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON)?;

    for role in ["--lend", "--store 1G"] {
        cluster.sh(1, &format!("{add} --user user {role}"))?;
        client(cluster, PS, DENIED)?;
        does_not_run(cluster, "", "this key may not borrow")?;
    }
    cluster.sh(1, "! test -e ~user/intruder")?;
    let list = cluster.json(1, "key list --user user")?;
    ensure!(list["items"][0]["quota_bytes"] == 1_u64 << 30, "{list}");
    cluster.sh(1, &as_user("clusterctl key remove lab"))?;
    client(cluster, "ssh -n lab true", SSH_FAILED)?;

    cluster.sh(1, &format!("{add} --user user --lock"))?;
    stays_locked(cluster, &key)?;
    let files = "/etc/ssh/holon-keys /etc/ssh/sshd_config.d/holon-user.conf";
    cluster.sh(1, &format!("rm -r {files} && systemctl restart ssh"))?;
    clean(cluster)
}

/// A job can neither lift the restrictions of its key, nor keep the key after its removal.
fn stays_locked(cluster: &Cluster, key: &str) -> Result<()> {
    let write = format!("sh -c 'echo {key} >~/.ssh/authorized_keys'");
    client(cluster, &format!("clusterctl --via lab run -- {write}"), 0)?;
    client(cluster, "ssh -n lab true", DENIED)?;
    exits(cluster, 1, &as_user("clusterctl key remove lab"), DENIED)?;
    cluster.sh(1, "clusterctl key remove lab --user user")?;
    client(cluster, "ssh -n lab true", SSH_FAILED)
}

fn does_not_run(cluster: &Cluster, options: &str, why: &str) -> Result<()> {
    let line = format!("clusterctl --via lab run {options} -- touch ~/intruder");
    cluster.fails(OUTSIDER, &as_client(&line), RUN_FAILED, why)
}

fn client(cluster: &Cluster, line: &str, status: i32) -> Result<()> {
    exits(cluster, OUTSIDER, &as_client(line), status)
}

fn as_client(line: &str) -> String {
    as_user(&format!("mkdir -p empty && cd empty && {line}"))
}

fn exits(cluster: &Cluster, node: usize, line: &str, status: i32) -> Result<()> {
    let output = cluster.capture(node, line)?;
    ensure!(output.status.code() == Some(status), "`{line}` should exit with {status}: {output:?}");
    Ok(())
}
