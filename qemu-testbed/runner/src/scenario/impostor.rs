//! An ordinary user of a node cannot send messages in that node's name.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{Cluster, PROGRAMS};
use crate::support::module::{AWAIT_INITS, UNLOAD};
use crate::support::network::{await_count, refused_datagrams, sessions, PORT};

const DATAGRAMS: u64 = 500;
const EACCES: i32 = 13;
const EPERM: i32 = 1;

/// The errno of each operation that `impostor.c` attempts, or 0 if it has succeeded.
struct Tries {
    port: i32,
    beside: i32,
    say: i32,
    learn: i32,
}

/// An unprivileged user of node2 tries to send to node1 in the name of node2.
fn impostor(cluster: &Cluster, [from, to, device]: [&str; 3]) -> Result<Tries> {
    let user = "setpriv --reuid 1000 --regid 1000 --clear-groups --no-new-privs";
    let line = format!("{user} {PROGRAMS}/impostor {from} {to} {PORT} {device} {DATAGRAMS}");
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

/// Without encryption, the privileged port tells a node from its users. They cannot bind it even
/// while the module is unloaded.
pub(crate) fn unencrypted(cluster: &mut Cluster) -> Result<()> {
    let way = ["10.77.0.2", "10.77.0.1", "eth1"];
    let (before, refused) = (sessions(cluster)?, refused_datagrams(cluster)?);
    let tries = impostor(cluster, way)?;
    ensure!((tries.port, tries.beside) == (EACCES, EACCES), "a user has the module's port");
    ensure!(tries.learn == EACCES, "a user reads the incarnation: {}", tries.learn);
    ensure!(tries.say == 0, "nothing was said: {}", tries.say);
    await_count("refused datagrams of a user", DATAGRAMS / 2, || {
        Ok(refused_datagrams(cluster)? - refused)
    })?;
    ensure!(sessions(cluster)? == before, "a user's datagrams changed a session");
    cluster.sh(2, &format!("{AWAIT_INITS}; systemctl stop holond && {UNLOAD}"))?;
    let tries = impostor(cluster, way);
    cluster.sh(2, "systemctl start holond")?;
    let tries = tries?;
    ensure!((tries.port, tries.beside) == (EACCES, EACCES), "a user is the node without a module");
    (1..=cluster.len()).try_for_each(|node| cluster.sees_up(node, cluster.len()))
}

/// The tunnel carries neither a user's packets nor forwarded ones, and a user cannot send through
/// it after the module is unloaded either.
pub(crate) fn encrypted(cluster: &mut Cluster) -> Result<()> {
    let way = ["10.213.77.2", "10.213.77.1", "holon0"];
    let (before, refused) = (sessions(cluster)?, refused_datagrams(cluster)?);
    let tries = impostor(cluster, way)?;
    ensure!((tries.port, tries.beside) == (EACCES, EACCES), "a user has the module's port");
    ensure!(tries.say == EPERM, "a user sends through the tunnel: {}", tries.say);
    let forwarded = forward(cluster)?;
    ensure!(
        forwarded < DATAGRAMS / 2,
        "{forwarded} packets left, of {DATAGRAMS} that were forwarded"
    );
    ensure!(refused_datagrams(cluster)? == refused, "node1 heard a user of node2");
    ensure!(sessions(cluster)? == before, "a user's datagrams changed a session");
    cluster.sh(2, &format!("{AWAIT_INITS}; systemctl stop holond && {UNLOAD}"))?;
    let tries = impostor(cluster, way);
    cluster.sh(2, "systemctl start holond")?;
    let tries = tries?;
    // The errno varies, because the address may have disappeared with the tunnel.
    ensure!(tries.port != 0 && tries.say != 0, "a user is the node without a module");
    (1..=cluster.len()).try_for_each(|node| cluster.sees_up(node, cluster.len()))
}

/// Sends datagrams from another network namespace of node2, as a container would. Returns how many
/// packets have left through the tunnel meanwhile.
fn forward(cluster: &Cluster) -> Result<u64> {
    let sent = "cat /sys/class/net/holon0/statistics/tx_packets";
    let make = "ip netns add far && ip link add toward type veth peer name far0 netns far && \
                ip address add 10.99.0.1/24 dev toward && ip link set toward up && \
                ip -n far address add 10.99.0.2/24 dev far0 && ip -n far link set far0 up && \
                ip -n far route add default via 10.99.0.1 && sysctl -qw net.ipv4.ip_forward=1";
    cluster.sh(2, make)?;
    let before: u64 = cluster.sh(2, sent)?.parse()?;
    let garbage =
        format!("ip netns exec far {PROGRAMS}/garbage udp 10.213.77.1 {PORT} {DATAGRAMS}");
    let said = cluster.sh(2, &garbage);
    let after: u64 = cluster.sh(2, sent)?.parse()?;
    cluster.sh(2, "sysctl -qw net.ipv4.ip_forward=0 && ip link del toward && ip netns del far")?;
    said?;
    Ok(after - before)
}
