//! A job's own IP address moves with its sockets, and is released when its node fails.

use anyhow::{ensure, Result};

use crate::support::cluster::{eventually, exit, Cluster, SOON};
use crate::support::network::{between, without_loss};
use crate::support::sample::{OTHER_THIRD, THIRD};
use crate::support::scenario::{long, quick, Scenario};
use crate::support::scripts::{play, play_with};
use crate::support::servers::{
    await_lost_jobs, node_killed, source_killed, target_killed, Form, WAITING,
};
use crate::switch::Faults;

pub(crate) const ALL: &[Scenario] = &[
    quick("address-move", |cluster| play(cluster, &format!("address/cases.py {QUICK}"))),
    long("speed-address", busy),
    long("address-cases", |cluster| {
        play(cluster, &format!("address/cases.py --except {QUICK} {BUSY}"))
    }),
    long("address-servers", |cluster| Form::AddressTour.run(cluster)),
    long("address-drain", |cluster| Form::AddressDrain.run(cluster)),
    long("address-node-killed", |cluster| node_killed(cluster, "--addr killed restarts")),
    long("address-late-peer", late_peer),
    long("address-cut-off", cut_off),
    long("address-source-killed", |cluster| source_killed(cluster, "--addr killed", OTHER_THIRD)),
    long("address-target-killed", |cluster| target_killed(cluster, "--addr killed", THIRD)),
];

const QUICK: &str = "streams_continue_on_every_node";
const BUSY: &str = "no_packet_is_lost a_busy_server_moves connections_keep_their_own_options \
                    a_checkpoint_leaves_datagrams_readable a_queue_with_syn_cookies_stays";

fn busy(cluster: &mut Cluster) -> Result<()> {
    without_loss(cluster, || play(cluster, &format!("address/cases.py {BUSY}")))
}

/// The clients get their reset even if a third node is late to report the job's losses.
fn late_peer(cluster: &mut Cluster) -> Result<()> {
    let began = cluster.sh(1, "date +%s")?;
    let waits = format!("journalctl -u holond -S @{began} | grep -q 'to report its losses'");
    play_with(cluster, "support/servers.py --addr killed ends", WAITING, |cluster| {
        cluster.sh(3, "systemctl kill --kill-whom=main -s STOP holond")?;
        cluster.kill(2)?;
        eventually("the home to wait for node3", SOON * 2, || {
            Ok(cluster.capture(1, &waits)?.status.success().then_some(()))
        })?;
        cluster.sh(3, "systemctl kill --kill-whom=main -s CONT holond")?;
        cluster.sh(1, &format!("rm {WAITING}")).map(drop)
    })?;
    await_lost_jobs(cluster)?;
    cluster.start(2)
}

/// A node that is cut off from a job's home gives its address up, even without its daemon.
fn cut_off(cluster: &mut Cluster) -> Result<()> {
    const CONNECT: &str = "python3 -Sc \"import errno, socket; s = socket.socket(); \
                           print(errno.errorcode[s.connect_ex(('10.77.0.69', 9))])\"";
    let answers = |cluster: &Cluster| anyhow::Ok(cluster.sh(3, CONNECT)? == "ECONNREFUSED");
    let job = cluster.run(1, "--addr 10.77.0.69/24 -- sleep 100000")?;
    cluster.migrate(&cluster.find(1, job, "sleep")?, 2)?;
    ensure!(answers(cluster)?, "node2 does not answer for the address");
    cluster.sh(2, "systemctl kill --kill-whom=main -s STOP holond")?;
    between(cluster, 1, 2, Faults { down: true, ..Faults::default() })?;
    let waited = cluster.capture(1, &format!("clusterctl job wait {job}"))?;
    ensure!(waited.status.code() == Some(exit::NODE_LOST), "`job wait` gave {waited:?}");
    // The home answers until the job has ended.
    eventually("silence at the address", SOON * 6, || {
        cluster.sh(3, "ip neigh flush to 10.77.0.69")?;
        Ok((!answers(cluster)?).then_some(()))
    })?;
    cluster.sh(2, "systemctl kill --kill-whom=main -s CONT holond")?;
    cluster.instance().link_clear()?;
    cluster.sees_up(1, 3)
}
