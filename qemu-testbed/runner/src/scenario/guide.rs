//! Runs the examples of the guide that no other scenario has, as the guide shows them.
//! A test in `support/guide.rs` finds those that are missing.

use anyhow::{ensure, Result};

use crate::process::quote;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::joining::{self, is_healthy};
use crate::support::outsider::{self, OUTSIDER};
use crate::support::packages;
use crate::support::scenario::{long, Scenario};

pub(super) const ALL: &[Scenario] = &[
    long("job-guide", jobs),
    long("service-guide", service),
    long("join-set-address", set_address),
];

/// Waits while the file `hold` exists, and writes its variables to a file.
const SIMULATE: &str = "#!/bin/sh\nwhile [ -e hold ]; do sleep 1; done\n\
                        echo \"result$MODE$TOKEN\" >result\necho done\n";
const SHOP: &str = r#"name = "shop"
command = ["sleep", "100000"]
volume = ["shop"]
on = "node1"
env.LANG = "C"
"#;

/// Runs a command as the user, in `~/sim` on a node.
fn user(cluster: &Cluster, node: usize, line: &str) -> Result<String> {
    cluster.sh(node, &as_user(&format!("cd ~/sim || exit; {line}")))
}

fn has_result(cluster: &Cluster, node: usize, expected: &str) -> Result<()> {
    let result = user(cluster, node, "cat result && rm result")?;
    ensure!(result == expected, "the job has written {result:?} instead of {expected:?}");
    Ok(())
}

fn jobs(cluster: &mut Cluster) -> Result<()> {
    let script = quote(SIMULATE);
    let create = format!("mkdir sim && printf %s {script} >sim/simulate && chmod +x sim/simulate");
    [1, OUTSIDER].into_iter().try_for_each(|node| cluster.sh(node, &as_user(&create)).map(drop))?;
    results(cluster)?;
    conflict(cluster)?;
    server(cluster)?;
    borrow(cluster)?;
    login_shell(cluster)?;
    let idle = "busctl get-property org.freedesktop.login1 /org/freedesktop/login1 \
                org.freedesktop.login1.Manager IdleHint";
    let hint = cluster.sh(1, idle)?;
    ensure!(hint == "b true" || hint == "b false", "logind reports {hint:?}");
    let remove = "rm -rf ~user/sim ~user/.local/state/holon";
    [1, OUTSIDER].into_iter().try_for_each(|node| cluster.sh(node, remove).map(drop))
}

/// Each kind of job leaves its result in the directory in which it was started.
fn results(cluster: &Cluster) -> Result<()> {
    user(cluster, 1, "clusterctl run --env MODE=fast -- ./simulate")?;
    has_result(cluster, 1, "resultfast")?;
    user(cluster, 1, "TOKEN=secret clusterctl run --env TOKEN -- ./simulate")?;
    has_result(cluster, 1, "resultsecret")?;
    for start in [
        "clusterctl run --name sim --checkpoint-every 5m -- ./simulate",
        "clusterctl run -d --name sim --checkpoint-every 5m -- ./simulate",
        "clusterctl run -d --name sim --hold-output -- ./simulate",
    ] {
        user(cluster, 1, start)?;
        let log = user(cluster, OUTSIDER, "clusterctl job logs -f sim")?;
        ensure!(log == "done", "`{start}` has printed {log:?}");
        user(cluster, 1, "clusterctl job wait sim")?;
        has_result(cluster, 1, "result")?;
    }
    Ok(())
}

/// The user gives up results that conflict with a change of their own.
fn conflict(cluster: &Cluster) -> Result<()> {
    let job = user(cluster, 1, ": >hold; clusterctl run -d --portable --name sim -- ./simulate")?;
    user(cluster, 1, "clusterctl job move sim --to node2 --dry-run")?;
    user(cluster, 1, "clusterctl job move sim --to node2 && echo mine >result")?;
    // The job may end before this command has.
    user(cluster, 1, "clusterctl job exec sim rm /home/user/sim/hold; :")?;
    let status = user(cluster, 1, "timeout 120 clusterctl job wait sim >&2; echo $?")?;
    ensure!(status == "125", "despite the conflict, `job wait` has exited with {status}");
    let is_kept = || -> Result<bool> {
        Ok(user(cluster, 1, "clusterctl files list")?.contains(&format!("job-{job} ")))
    };
    ensure!(is_kept()?, "the results of job {job} are not listed");
    user(cluster, 1, &format!("clusterctl files free job-{job} --only-copy && rm hold"))?;
    eventually("the results to be deleted", SOON, || Ok((!is_kept()?).then_some(())))?;
    has_result(cluster, 1, "mine")
}

/// A server moves and stays reachable at home, and `events -w` and a trace show it.
fn server(cluster: &Cluster) -> Result<()> {
    let job = user(cluster, 1, "clusterctl run -d --name cache -- redis-server --port 7000")?;
    let ping = || user(cluster, 1, "redis-cli -p 7000 ping");
    eventually("Redis to answer", SOON, || Ok(ping().ok()))?;
    let line = format!(
        "exec 3< <(exec timeout 120 clusterctl events -w) && watcher=$! && \
         clusterctl migrate cache --to node2 && grep -q ' {job}\\.[0-9]* node1 -> node2' <&3; \
         status=$?; kill $watcher; exit $status"
    );
    user(cluster, 1, &line)?;
    ensure!(ping()? == "PONG", "Redis does not answer after the move");
    let trace = format!("clusterctl job trace {job} --duration 2s");
    user(cluster, 1, &format!("{trace} && grep -q redis-server job-{job}.trace.json"))?;
    user(cluster, 1, "clusterctl job kill -s KILL cache")?;
    cluster.ended(1, job.parse()?, SOON)
}

fn borrow(cluster: &Cluster) -> Result<()> {
    outsider::authorize(cluster, (OUTSIDER, "user"), 1, "lab", "")?;
    for line in [
        "clusterctl --via user@lab run -d --portable --name sim -- ./simulate",
        "clusterctl --via user@lab job wait sim",
        "clusterctl --via user@lab job fetch sim",
    ] {
        user(cluster, OUTSIDER, line)?;
    }
    has_result(cluster, OUTSIDER, "result")?;
    [1, OUTSIDER].into_iter().try_for_each(|node| outsider::revoke(cluster, node))
}

/// Unlike root, a user can change only between shells that `/etc/shells` lists.
fn login_shell(cluster: &Cluster) -> Result<()> {
    let hash = cluster.sh(1, "getent shadow user | cut -d : -f 2")?;
    cluster.sh(1, "echo user:testbed | chpasswd -c SHA256")?;
    for change in ["chsh -s /usr/lib/holon/bash", "chsh -s /bin/bash"] {
        let entry = user(cluster, 1, &format!("echo testbed | {change} && getent passwd user"))?;
        let shell = entry.rsplit(':').next();
        ensure!(shell == change.rsplit(' ').next(), "after `{change}`, the account is {entry}");
    }
    cluster.sh(1, &format!("usermod -p {} user", quote(&hash))).map(drop)
}

/// A service is changed, and its volume goes back to a backup.
fn service(cluster: &mut Cluster) -> Result<()> {
    (1..=2).try_for_each(|node| packages::unpack_on(cluster, node, "drbd-utils"))?;
    cluster.sh(1, &format!("printf %s {} >shop.toml", quote(SHOP)))?;
    for line in [
        "clusterctl volume create shop --mirror node1,node2 --size 20M",
        "umask 077; echo DB_PASSWORD=s3cr3t >shop.env",
        "clusterctl service apply -f shop.toml --env-file shop.env",
        "clusterctl service apply shop --memory 64M --unset env.LANG",
        "clusterctl service show shop --file >shop.toml",
    ] {
        cluster.sh(1, line)?;
    }
    let file = cluster.sh(1, "cat shop.toml && rm shop.toml shop.env")?;
    let is_changed = file.contains("memory") && !file.contains("LANG");
    ensure!(is_changed && !file.contains("s3cr3t"), "the service has these settings: {file}");
    let whole = cluster.sh(1, "clusterctl service show shop --file --secrets")?;
    ensure!(whole.contains("s3cr3t"), "after the update, the password is missing: {whole}");
    restore_backup(cluster)?;
    cluster.sh(1, "clusterctl service remove shop && clusterctl volume remove shop")?;
    let remove = "rm -rf /backup /var/lib/holon-volumes/shop.img";
    (1..=2).try_for_each(|node| cluster.sh(node, remove).map(drop))
}

fn restore_backup(cluster: &Cluster) -> Result<()> {
    let inside = |line: &str| cluster.sh(1, &format!("clusterctl job exec shop sh -ec '{line}'"));
    let write = |word| inside(&format!("cd /vol/shop; echo {word} >note; sync note ."));
    let is_whole = || {
        eventually("both copies to be current", 2 * SOON, || {
            Ok((cluster.json(2, "volume list")?["items"][0]["state"] == "ok").then_some(()))
        })
    };
    write("old")?;
    is_whole()?;
    let standby = if cluster.json(1, "job show shop")?["home"] == "node1" { 2 } else { 1 };
    cluster.sh(standby, "mkdir -p /backup && clusterctl volume backup shop /backup/shop.img")?;
    write("new")?;
    is_whole()?;
    let restore = "clusterctl service stop shop && \
                   device=$(clusterctl volume mount shop --device) && \
                   dd if=/backup/shop.img of=$device bs=1M conv=fsync && \
                   clusterctl volume unmount shop && clusterctl service start shop";
    cluster.sh(standby, restore)?;
    let note = inside("cat /vol/shop/note")?;
    ensure!(note == "old", "after the restore, the volume has {note:?}");
    is_whole()
}

/// All nodes get new addresses, each in a subnet of its own, where no broadcast finds the others.
fn set_address(cluster: &mut Cluster) -> Result<()> {
    joining::unconfigure(cluster)?;
    joining::form(cluster, false)?;
    // A node that still had its old address would learn the new ones from its peers' packets.
    (1..=3).try_for_each(|node| cluster.sh(node, "ip -4 addr flush dev eth1").map(drop))?;
    for node in 1..=3 {
        let route = "ip route add 198.51.100.0/24 dev eth1";
        cluster.sh(node, &format!("ip addr add 198.51.100.{node}/32 dev eth1 && {route}"))?;
    }
    cluster.sees_up(1, 1)?;
    let tell = || {
        cluster.sh(1, "holond set-address node2=198.51.100.2 node3=198.51.100.3")?;
        (1..=3).try_for_each(|node| is_healthy(cluster, node, 3))
    };
    // The guide says to repeat the command if nodes are still down.
    tell().or_else(|_| tell())?;
    // Nobody has edited a nodes.toml, or told node1 its own address.
    let is_listed = "cd /var/lib/holon && \
                     for n in 1 2 3; do grep -qF 198.51.100.$n: nodes.json || exit; done";
    for node in 1..=3 {
        let what = format!("the new addresses in the list of node{node}");
        eventually(&what, 2 * SOON, || Ok(cluster.sh(node, is_listed).ok()))?;
    }
    for node in 1..=3 {
        cluster.sh(
            node,
            &format!("ip -4 addr flush dev eth1 && ip addr add 10.77.0.{node}/24 dev eth1"),
        )?;
    }
    joining::restore(cluster)
}
