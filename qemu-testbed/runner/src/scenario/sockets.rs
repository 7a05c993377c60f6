//! Sockets keep working when their process moves, and a job has its home's network on every node.

use anyhow::{bail, ensure, Context, Result};

use super::cluster::{eventually, Cluster, SOON};
use super::counters::{self, until_changed, OFFERED};
use super::everyday::unpack;
use super::files::{play, play_with};
use super::links::between;
use super::{long, quick, Scenario};
use crate::switch::Faults;

pub(super) const ALL: &[Scenario] = &[
    quick("sockets-move", |cluster| play(cluster, QUICK)),
    long("sockets-cases", |cluster| play(cluster, "sockets.py")),
    long("sockets-forwarded", |cluster| play(cluster, "forwarded.py")),
    long("sockets-servers", |cluster| {
        servers(cluster, "servers.py tour redis nginx asyncio caddy node")
    }),
    long("sockets-databases", |cluster| servers(cluster, "servers.py tour postgres sqlite")),
    long("sockets-runtimes", |cluster| servers(cluster, "servers.py tour java pools")),
    long("sockets-clients", |cluster| servers(cluster, "servers.py clients")),
    long("sockets-drain", |cluster| drain(cluster, "servers.py drain")),
    long("sockets-node-killed", |cluster| node_killed(cluster, "killed ends")),
    long("sockets-source-killed", |cluster| source_killed(cluster, "killed")),
    long("sockets-target-killed", |cluster| target_killed(cluster, "killed")),
    quick("address-move", |cluster| play(cluster, "address.py streams_continue_on_every_node")),
    long("address-cases", |cluster| play(cluster, "address.py")),
    long("address-servers", |cluster| {
        servers(cluster, "servers.py --addr tour redis nginx postgres")
    }),
    long("address-all-servers", |cluster| {
        servers(cluster, "servers.py --addr tour asyncio caddy node sqlite")
    }),
    long("address-all-runtimes", |cluster| servers(cluster, "servers.py --addr tour java pools")),
    long("address-drain", |cluster| drain(cluster, "servers.py --addr drain")),
    long("address-node-killed", |cluster| node_killed(cluster, "--addr killed restarts")),
    long("address-late-peer", late_peer),
    long("address-cut-off", cut_off),
    long("address-source-killed", |cluster| source_killed(cluster, "--addr killed")),
    long("address-target-killed", |cluster| target_killed(cluster, "--addr killed")),
];

const QUICK: &str = "sockets.py connection_and_listener_survive_moves unix_paths_and_descriptors \
                     multipath_listener_accepts_plain_tcp mode_and_owner_reach_the_socket \
                     paths_through_own_descriptors";
const PACKAGES: &str = "nginx caddy nodejs curl git rsync postgresql-17 default-jre-headless";
/// `servers.py` creates this file when its servers are on node2, and waits until it is gone.
const WAITING: &str = "/var/tmp/servers-waiting";

fn servers(cluster: &mut Cluster, words: &str) -> Result<()> {
    unpack(cluster, PACKAGES)?;
    play(cluster, words)
}

fn drain(cluster: &mut Cluster, words: &str) -> Result<()> {
    unpack(cluster, PACKAGES)?;
    drain_under(cluster, words)
}

/// node2 is drained and powered off under the programs of a script.
pub(super) fn drain_under(cluster: &mut Cluster, words: &str) -> Result<()> {
    play_with(cluster, words, WAITING, |cluster| {
        let text = cluster.sh(1, "clusterctl drain node2 --timeout 9m")?;
        ensure!(text.contains("safe to power off: yes"), "drain ended with: {text}");
        power_off(cluster, 2)
    })?;
    cluster.start(2)?;
    cluster.sh(1, "clusterctl undrain node2").map(drop)
}

/// The clients of a server whose node fails see their connections end.
fn node_killed(cluster: &mut Cluster, words: &str) -> Result<()> {
    play_with(cluster, &format!("servers.py {words}"), WAITING, |cluster| power_off(cluster, 2))?;
    cluster.start(2)
}

/// The clients get their reset even if a third node is late to confirm that it has no process of
/// the job.
fn late_peer(cluster: &mut Cluster) -> Result<()> {
    const WAITS: &str = "journalctl -u holond -n 9 | grep -q 'waiting for its processes'";
    play_with(cluster, "servers.py --addr killed ends", WAITING, |cluster| {
        cluster.sh(3, "systemctl kill --kill-whom=main -s STOP holond")?;
        cluster.kill(2)?;
        eventually("the home to wait for node3", SOON * 2, || {
            Ok(cluster.capture(1, WAITS)?.status.success().then_some(()))
        })?;
        cluster.sh(3, "systemctl kill --kill-whom=main -s CONT holond")?;
        cluster.sh(1, &format!("rm {WAITING}")).map(drop)
    })?;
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
    cluster.sh(1, &format!("! clusterctl job wait {job}"))?;
    // The home answers until the job has ended.
    eventually("silence at the address", SOON * 6, || {
        cluster.sh(3, "ip neigh flush to 10.77.0.69")?;
        Ok((!answers(cluster)?).then_some(()))
    })?;
    cluster.sh(2, "systemctl kill --kill-whom=main -s CONT holond")?;
    cluster.instance().link_clear()?;
    cluster.sees_up(1, 3)
}

/// How far a move has got.
#[derive(Clone, Copy, PartialEq)]
enum Step {
    Preparing,
    Frozen,
    Fetching,
}

fn source_killed(cluster: &mut Cluster, mode: &str) -> Result<()> {
    killed_in_move(cluster, 2, Step::Preparing, &format!("{mode} ends"))?;
    killed_in_move(cluster, 2, Step::Frozen, &format!("{mode} ends"))?;
    // It may have fetched all the pages that it uses.
    killed_in_move(cluster, 2, Step::Fetching, &format!("{mode} ends survives"))
}

fn target_killed(cluster: &mut Cluster, mode: &str) -> Result<()> {
    killed_in_move(cluster, 3, Step::Preparing, &format!("{mode} survives"))?;
    killed_in_move(cluster, 3, Step::Frozen, &format!("{mode} survives"))?;
    killed_in_move(cluster, 3, Step::Fetching, &format!("{mode} ends"))
}

/// A node fails while a server moves from node2 to node3. A slow link prolongs each step.
fn killed_in_move(cluster: &mut Cluster, victim: usize, step: Step, words: &str) -> Result<()> {
    play_with(cluster, &format!("servers.py {words}"), WAITING, |cluster| {
        let mut all = cluster.processes(1)?.into_iter();
        let id = all.find(|it| it.command.contains("redis-server")).context("no server")?.id;
        cluster.fetched(1, &id)?;
        let pid = cluster.sh(2, "pgrep -x redis-server")?;
        let offered = until_changed(OFFERED, counters::read(cluster, 3, OFFERED)?);
        between(cluster, 2, 3, Faults { delay_ms: 200, ..Faults::default() })?;
        let moving = cluster.begin(2, &format!("clusterctl migrate {id} --to node3"))?;
        cluster.sh(3, &offered)?;
        if step == Step::Frozen {
            // Built-in commands only: starting a program can take longer than the freeze lasts.
            let wait = format!(
                "client=$(pgrep -nx clusterctl); while kill -0 $client; do \
                 [[ $(</proc/{pid}/stack) = *park_run* ]] && exit; done; false"
            );
            if !cluster.capture(2, &format!("bash -c '{wait}'"))?.status.success() {
                bail!("the move has ended before its freeze was seen: {:?}", moving.finish()?);
            }
            // The freeze image takes several round trips, and must not arrive before the failure.
            between(cluster, 2, 3, Faults { delay_ms: 3000, ..Faults::default() })?;
        }
        if step == Step::Fetching {
            ensure!(moving.finish()?.status.success(), "the move has failed");
        }
        power_off(cluster, victim)
    })?;
    cluster.start(victim)
}

fn power_off(cluster: &mut Cluster, node: usize) -> Result<()> {
    cluster.kill(node)?;
    cluster.instance().link_clear()?;
    cluster.sees_up(1, 2)?;
    cluster.sh(1, &format!("rm {WAITING}")).map(drop)
}
