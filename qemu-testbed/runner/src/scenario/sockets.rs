//! Sockets keep working when their process moves, and a job has its home's network on every node.

use anyhow::Result;

use crate::support::cluster::Cluster;
use crate::support::counters;
use crate::support::sample::{OTHER_THIRD, THIRD};
use crate::support::scenario::{long, quick, Scenario};
use crate::support::scripts::{play, play_with, script_on};
use crate::support::servers::{
    clients, power_off, servers, source_killed, target_killed, Form, WAITING,
};

pub(crate) const ALL: &[Scenario] = &[
    quick("sockets-move", |cluster| play(cluster, &format!("sockets/cases.py {QUICK}"))),
    long("sockets-cases-1", |cluster| rest(cluster, "1/2")),
    long("sockets-cases-2", |cluster| rest(cluster, "2/2")),
    long("sockets-passing", |cluster| play(cluster, "sockets/passing.py")),
    long("sockets-forwarded", |cluster| play(cluster, "sockets/forwarded.py")),
    long("speed-handover", handover),
    long("speed-proxy", |cluster| with_far_clients(cluster, round_trips)),
    long("sockets-servers", |cluster| Form::Tour.run(cluster)),
    long("sockets-clients", clients),
    long("sockets-java-starting", |cluster| servers(cluster, "support/servers.py starting")),
    long("sockets-drain", |cluster| Form::Drain.run(cluster)),
    long("sockets-lease-lost", |cluster| with_far_clients(cluster, lease_lost)),
    long("sockets-source-killed", |cluster| source_killed(cluster, "killed", THIRD)),
    long("sockets-target-killed", |cluster| target_killed(cluster, "killed", OTHER_THIRD)),
];

const QUICK: &str = "connection_and_listener_survive_moves unix_paths_and_descriptors \
                     multipath_listener_accepts_plain_tcp mode_and_owner_reach_the_socket \
                     paths_through_own_descriptors";

/// Runs a part of the cases that are not in the quick set.
fn rest(cluster: &Cluster, part: &str) -> Result<()> {
    play(cluster, &format!("sockets/cases.py --seed {} --rest {part} {QUICK}", cluster.seed()))
}

/// Runs a script whose clients are on node3. The script ends their agent.
fn with_far_clients(cluster: &mut Cluster, run: fn(&mut Cluster) -> Result<()>) -> Result<()> {
    let agent = cluster.begin(3, &script_on(cluster, 3, "speed/far_client.py")?)?;
    run(cluster)?;
    agent.finish().map(drop)
}

fn lease_lost(cluster: &mut Cluster) -> Result<()> {
    play_with(cluster, "speed/proxy.py lost", WAITING, |cluster| power_off(cluster, 2))?;
    cluster.start(2)
}

/// Tells the script how often programs on node2 have waited for a holder, whenever it asks.
fn round_trips(cluster: &mut Cluster) -> Result<()> {
    const FLAG: &str = "/var/tmp/count-waits";
    play_with(cluster, "speed/proxy.py", FLAG, |cluster| {
        let waits = counters::read(cluster, 2, "files/calls")?
            + counters::read(cluster, 2, "files/stream_waits")?;
        println!("waits of node2 so far: {waits}");
        cluster.sh(1, &format!("echo {waits} >{FLAG}.out && rm {FLAG}")).map(drop)
    })
}

/// Gives the script each node's number of requests whenever it asks.
fn handover(cluster: &mut Cluster) -> Result<()> {
    const FLAG: &str = "/var/tmp/count-calls";
    play_with(cluster, "sockets/handover.py", FLAG, |cluster| {
        let of = |node| counters::read(cluster, node, "files/calls").map(|it| it.to_string());
        let calls = (1..=cluster.len()).map(of).collect::<Result<Vec<_>>>()?.join(" ");
        println!("requests of each node so far: {calls}");
        cluster.sh(1, &format!("echo {calls} >{FLAG}.out && rm {FLAG}")).map(drop)
    })
}
