//! Services that move with their volume and their connections.

use anyhow::{ensure, Context, Result};

use crate::process::quote;
use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::network::without_loss;
use crate::support::packages::unpack_on;
use crate::support::postgres::{self, Client};
use crate::support::{joining, soak};

/// Follows `docs/guide/services.md`: a new cluster, a drain, and with `--soak` a power cut.
/// `service-fault-daemon` has the same power cut, with a database that is faster to set up.
pub(super) fn postgresql(cluster: &mut Cluster) -> Result<()> {
    postgres::install(cluster)?;
    joining::unconfigure(cluster)?;
    joining::form(cluster, true)?;
    start_and_drain(cluster).with_context(|| describe(cluster, "postgresql"))?;
    if soak::is_on() {
        let home = postgres::home(cluster)?;
        postgres::during(cluster, Client::Watchful, |cluster| cluster.kill(home))
            .with_context(|| describe(cluster, "postgresql"))?;
        cluster.boot(home)?;
    }
    eventually("the mirror to be in sync", 3 * SOON, || {
        Ok((cluster.json(3, "volume list")?["items"][0]["state"] == "ok").then_some(()))
    })?;
    remove(cluster, "postgresql")?;
    joining::restore(cluster)
}

fn start_and_drain(cluster: &mut Cluster) -> Result<()> {
    let home = postgres::start(cluster)?;
    ensure!(!postgres::drain(cluster, home)?.is_broken, "the drain has broken a connection");
    Ok(())
}

/// Unsynced, mapped, locked and deleted files survive moves, a refusal and a failed mount.
pub(super) fn handover(cluster: &mut Cluster) -> Result<()> {
    (1..=2).try_for_each(|node| unpack_on(cluster, node, "drbd-utils"))?;
    cluster.sh(1, "clusterctl volume create counter --mirror node1,node2 --size 64M")?;
    let program = quote(include_str!("../../../scenario/failover/counter.py"));
    let options = "--restart always --on node1 --uid user --volume counter \
        --scratch /run/counter --addr 10.77.0.121/24";
    cluster.sh(1, &format!("clusterctl run --name counter {options} -- python3 -Sc {program}"))?;
    move_counter(cluster).with_context(|| describe(cluster, "counter"))?;
    remove(cluster, "counter")
}

fn move_counter(cluster: &Cluster) -> Result<()> {
    const CLIENT: &str = "until exec 3<>/dev/tcp/10.77.0.121/7000; do sleep 1; done; \
        ask() { printf x >&3 && read -r -t 60 reply <&3 && echo $reply; }; \
        to() { clusterctl job move counter --to $1 >&2; }";
    // It ends with its shell.
    const TRAFFIC: &str = "while kill -0 $$; do echo >/dev/udp/10.77.0.121/9; \
        read -t 0.02 -u 4; done 4<> <(:) &>/dev/null 3>&- &";
    let client = |steps: &str| cluster.sh(3, &format!("timeout 240 bash -c '{CLIENT}; {steps}'"));
    let moves = "ask && ! to node3 && ask && to node2 && ask && to node1 && ask";
    let replies = without_loss(cluster, || client(&format!("{TRAFFIC} {moves}")))?;
    ensure!(replies == "1 0\n2 0\n3 0\n4 0", "the counts and runs are {replies:?}");

    // node2 cannot promote its copy, which shows only when node1 has given the volume up.
    cluster.sh(2, "mount --bind /bin/false /usr/sbin/drbdsetup")?;
    let failed = client("ask && ! to node2");
    cluster.sh(2, "umount -l /usr/sbin/drbdsetup").and(failed)?;
    let reply = client("ask")?;
    ensure!(reply.starts_with("6 ") && reply != "6 0", "after the restart it replies {reply:?}");
    Ok(())
}

fn describe(cluster: &Cluster, name: &str) -> String {
    let show = format!("clusterctl job show {name}; clusterctl job logs {name} | tail -n 25");
    cluster.sh(3, &format!("exec 2>&1; {show}; clusterctl volume list; :")).unwrap_or_default()
}

fn remove(cluster: &Cluster, name: &str) -> Result<()> {
    let stop = format!("clusterctl job kill {name}; clusterctl job wait {name}");
    cluster.sh(3, &format!("{stop}; clusterctl volume remove {name}"))?;
    let delete = format!("rm -f /var/lib/holon-volumes/{name}.img");
    (1..=2).try_for_each(|node| cluster.sh(node, &delete).map(drop))
}
