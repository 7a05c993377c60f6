//! Who may speak on the wire between nodes, and who is heard under load.

use std::time::Duration;

use anyhow::{ensure, Context, Result};

use super::cluster::{Cluster, PROGRAMS, SOON};
use super::{counters, hostile, long, quick, Scenario};

/// In the order in which they run.
pub(super) const ALL: &[Scenario] =
    &[quick("impostor", in_clear), long("busy-node-is-heard", busy_node_is_heard)];

/// The module's port. It is root's, as is the next.
pub(super) const PORT: u16 = 288;
/// What an impostor says.
const SAID: u64 = 500;
const EACCES: i32 = 13;
const EPERM: i32 = 1;

/// What a user of a node was let do: the errno of each try.
struct Tries {
    port: i32,
    beside: i32,
    say: i32,
    learn: i32,
}

/// A user of node2 who is nobody special tries to speak to node1 as node2.
fn impostor(cluster: &Cluster, [from, to, device]: [&str; 3]) -> Result<Tries> {
    let user = "setpriv --reuid 1000 --regid 1000 --clear-groups --no-new-privs";
    let line = format!("{user} {PROGRAMS}/impostor {from} {to} {PORT} {device} {SAID}");
    let said = cluster.sh(2, &line)?;
    let errno = |word: &str| -> Result<i32> {
        let line = said.lines().find_map(|line| line.strip_prefix(word)?.strip_prefix(' '));
        Ok(line.with_context(|| format!("no {word}: {said}"))?.parse()?)
    };
    Ok(Tries {
        port: errno("port")?,
        beside: errno("port-beside")?,
        say: errno("say")?,
        learn: errno("learn")?,
    })
}

/// What node1 has of sessions: how often one began and ended.
fn sessions(cluster: &Cluster) -> Result<[u64; 2]> {
    let of = |name: &str| counters::read(cluster, 1, &format!("stats/{name}"));
    Ok([of("peer_up")?, of("peer_down")?])
}

/// In clear the port is what tells a node from its users, whether the module is there or not.
fn in_clear(cluster: &mut Cluster) -> Result<()> {
    let way = ["10.77.0.2", "10.77.0.1", "eth1"];
    let (before, refused) = (sessions(cluster)?, hostile::refused_datagrams(cluster)?);
    let tries = impostor(cluster, way)?;
    ensure!((tries.port, tries.beside) == (EACCES, EACCES), "a user has the module's port");
    ensure!(tries.learn == EACCES, "a user reads the incarnation: {}", tries.learn);
    ensure!(tries.say == 0, "nothing was said: {}", tries.say);
    let refused = hostile::refused_datagrams(cluster)? - refused;
    ensure!(refused >= SAID / 2, "of {SAID} datagrams of a user's {refused} were refused");
    ensure!(sessions(cluster)? == before, "a user's datagrams changed a session");
    cluster.sh(2, "systemctl stop holond && rmmod holon")?;
    let tries = impostor(cluster, way);
    cluster.sh(2, "systemctl start holond")?;
    let tries = tries?;
    ensure!((tries.port, tries.beside) == (EACCES, EACCES), "a user is the node without a module");
    (1..=cluster.len()).try_for_each(|node| cluster.sees_up(node, cluster.len()))
}

/// Through the tunnel nobody sends but root: no user, and nothing that is forwarded. Without the
/// module there is no tunnel.
pub(super) fn sealed(cluster: &mut Cluster) -> Result<()> {
    let way = ["10.213.77.2", "10.213.77.1", "holon0"];
    let (before, refused) = (sessions(cluster)?, hostile::refused_datagrams(cluster)?);
    let tries = impostor(cluster, way)?;
    ensure!((tries.port, tries.beside) == (EACCES, EACCES), "a user has the module's port");
    ensure!(tries.say == EPERM, "a user sends through the tunnel: {}", tries.say);
    let forwarded = forward(cluster)?;
    ensure!(forwarded < SAID / 2, "{forwarded} packets left, of {SAID} that were forwarded");
    ensure!(hostile::refused_datagrams(cluster)? == refused, "node1 heard a user of node2");
    ensure!(sessions(cluster)? == before, "a user's datagrams changed a session");
    cluster.sh(2, "systemctl stop holond && rmmod holon")?;
    let tries = impostor(cluster, way);
    cluster.sh(2, "systemctl start holond")?;
    let tries = tries?;
    // The address may be gone with the tunnel: then that is the error.
    ensure!(tries.port != 0 && tries.say != 0, "a user is the node without a module");
    (1..=cluster.len()).try_for_each(|node| cluster.sees_up(node, cluster.len()))
}

/// Datagrams from another network namespace of node2, as a container's; how many packets left
/// through the tunnel meanwhile.
fn forward(cluster: &Cluster) -> Result<u64> {
    let sent = "cat /sys/class/net/holon0/statistics/tx_packets";
    let make = "ip netns add far && ip link add toward type veth peer name far0 netns far && \
                ip address add 10.99.0.1/24 dev toward && ip link set toward up && \
                ip -n far address add 10.99.0.2/24 dev far0 && ip -n far link set far0 up && \
                ip -n far route add default via 10.99.0.1 && sysctl -qw net.ipv4.ip_forward=1";
    cluster.sh(2, make)?;
    let before: u64 = cluster.sh(2, sent)?.parse()?;
    let garbage = format!("ip netns exec far {PROGRAMS}/garbage udp 10.213.77.1 {PORT} {SAID}");
    let said = cluster.sh(2, &garbage);
    let after: u64 = cluster.sh(2, sent)?.parse()?;
    cluster.sh(2, "sysctl -qw net.ipv4.ip_forward=0 && ip link del toward && ip netns del far")?;
    said?;
    Ok(after - before)
}

/// Programs that write to a pipe of another node, when nothing else runs.
const WRITERS: usize = 6;
/// Programs that keep them from running.
const BURNERS: usize = 64;
/// Three times the silence after which a node is taken for dead, in the testbed's time scale.
const LOADED: Duration = Duration::from_secs(3 * 4 * 4);

/// What programs hold in the module while they don't get on can't make a node look dead.
fn busy_node_is_heard(cluster: &mut Cluster) -> Result<()> {
    // The pipes are not read until all writers have moved, or the first would slow down the rest.
    let pipeline = "yes | { until [ -e /run/heard.go ]; do sleep 2; done; cat >/dev/null; }";
    let mut jobs = Vec::new();
    for _ in 0..WRITERS {
        let job = cluster.run(1, &format!("-- sh -c '{pipeline}'"))?;
        let id = cluster.find(1, job, "yes")?;
        cluster.migrate(&id, 2)?;
        jobs.push(job);
    }
    cluster.sh(1, "touch /run/heard.go")?;
    jobs.iter().try_for_each(|job| cluster.find(1, *job, "cat").map(drop))?;
    cluster.sh(1, "rm /run/heard.go")?;
    let before = sessions(cluster)?;
    // In one cgroup, or each group would get its share.
    let load = format!(
        "set -e; touch /run/burn; for pid in $(pgrep -x yes); do \
           chrt -i -p 0 $pid; \
           group=/sys/fs/cgroup$(cut -d: -f3 /proc/$pid/cgroup); \
           sh -c 'echo $$ >$0/cgroup.procs; for n in $(seq {each}); do \
                    while test -e /run/burn; do :; done & done; wait' \
             $group </dev/null >/dev/null 2>&1 & \
         done; sleep {time}; rm /run/burn; wait",
        each = BURNERS / WRITERS,
        time = LOADED.as_secs(),
    );
    let loaded = cluster.sh(2, &load);
    let after = sessions(cluster)?;
    for job in jobs {
        cluster.sh(1, &format!("clusterctl job kill {job} -s KILL; true"))?;
        cluster.ended(1, job, SOON)?;
    }
    loaded?;
    ensure!(after == before, "node1's sessions: {before:?} before the load, {after:?} after");
    (1..=cluster.len()).try_for_each(|node| cluster.sees_up(node, cluster.len()))
}
