//! The home of a job moves, and the job does not notice.

mod carried;
mod displaced;
mod failures;
mod files;
mod libraries;
mod refusals;
mod speed;
mod upgrade;

use anyhow::{ensure, Result};

use crate::support::cluster::Cluster;
use crate::support::homes::{move_and_return, Project, Worker, SERVER};
use crate::support::nfs::with_nfs;
use crate::support::scenario::{long, quick, Scenario};
use crate::support::scripts::{self, script_on};
use crate::support::upgrades::build_other_release;

pub(crate) const ALL: &[Scenario] = &[
    long("home-move", move_and_return),
    long("home-displaced-return", |cluster| with_nfs(cluster, SERVER, displaced::round_trip)),
    long("home-displaced-limits", displaced::limits),
    long("home-displaced-interrupted", displaced::interrupted),
    long("home-displaced-power-cut", |cluster| with_nfs(cluster, SERVER, displaced::power_cut)),
    long("home-refused", |cluster| with_nfs(cluster, SERVER, refusals::all)),
    long("home-files", |cluster| with_nfs(cluster, SERVER, files::all)),
    long("home-libraries", |cluster| with_nfs(cluster, SERVER, libraries::all)),
    long("home-state", |cluster| {
        scripts::play(cluster, "home/state.py move checkpoint rollback drain contested")
    }),
    long("home-terminal", |cluster| play(cluster, "job_control streams output refused pager")),
    long("home-address", |cluster| play(cluster, "address")),
    long("home-objects", |cluster| objects(cluster, "move,carry,checkpoint")),
    long("home-objects-ordinary", |cluster| objects(cluster, "ordinary,drain,refusals")),
    long("home-sockets-saved", |cluster| {
        scripts::play(cluster, "home/sockets.py move checkpoint rollback address")
    }),
    long("home-sockets-refused", |cluster| {
        scripts::play(cluster, "home/sockets.py outside refusals one_home netlink rights")
    }),
    long("home-upgrade", upgrade::each_node).prepared_by(build_other_release),
    long("home-drain", |cluster| with_nfs(cluster, SERVER, drain)),
    long("home-daemon-killed", |cluster| with_nfs(cluster, SERVER, failures::daemons)),
    long("home-node-killed", |cluster| with_nfs(cluster, SERVER, failures::nodes)),
    long("carry-results", carried::results),
    quick("carry-conflict", carried::conflict),
    long("carry-directory", carried::directory),
    long("carry-kept", carried::kept),
    long("carry-full-disk", carried::full_disk),
    long("carry-interrupted", carried::interrupted),
    long("carry-power-cut", carried::power_cut),
    long("speed-drain", speed::run),
];

/// Runs cases of `portable.py`.
fn play(cluster: &mut Cluster, cases: &str) -> Result<()> {
    with_nfs(cluster, SERVER, |cluster| {
        let line = script_on(cluster, SERVER, &format!("home/portable.py {cases}"))?;
        cluster.sh(SERVER, &line).map(|said| println!("{said}"))
    })
}

fn objects(cluster: &mut Cluster, ways: &str) -> Result<()> {
    let line = script_on(cluster, 1, &format!("home/objects.py {ways}"))?;
    cluster.sh(1, &line).map(|said| println!("{said}"))
}

/// node1 is drained and powered off under a worker, a parallel build and an ordinary job with
/// sockets, which were all started there.
fn drain(cluster: &mut Cluster) -> Result<()> {
    // Beside a build, the other nodes can need minutes to store node1's installation, and the
    // half-closed connections would expire meanwhile. These jobs make them store it in advance.
    let mut keepers = Vec::new();
    for node in [2, 3] {
        let job = cluster.run(1, "--portable --cwd / -- sleep 9000")?;
        cluster.sh(1, &format!("clusterctl job move {job} --to node{node}"))?;
        keepers.push(job);
    }
    // Linux drops a closed socket with unsent data after five minutes, which a slow drain outlasts.
    cluster.sh(1, "echo 100 >/proc/sys/net/ipv4/tcp_orphan_retries")?;
    let worker = Worker::start(cluster, "", "")?;
    // The build must still be running in the drain, and some of the sockets have timeouts.
    let project = Project::shared(cluster)?;
    let job: u32 = cluster.sh(1, &script_on(cluster, 1, "home/sockets.py begin")?)?.parse()?;
    let plan = cluster.sh(2, "clusterctl drain node1 --carry --dry-run")?;
    let phrases = ["expected: safe to power off: yes", "ports that would be on"];
    ensure!(phrases.iter().all(|it| plan.contains(it)), "{plan}");
    let build = project.build(cluster, "--portable")?;
    let result = cluster.json(2, "drain node1 --carry")?;
    let mut outcomes = result["jobs"].as_array().into_iter().flatten();
    let has_port =
        outcomes.any(|it| it["job"] == job && it["ports"].to_string().contains("\"udp 127.0.0.1:"));
    ensure!(result["safe"] == true && has_port, "the drain has reported {result}");
    cluster.kill(1)?;
    cluster.sees_up(2, 2)?;
    cluster.sh(2, &script_on(cluster, 2, &format!("home/sockets.py finish {job}"))?)?;
    worker.finish(cluster)?;
    build.finish(cluster)?;
    cluster.start(1)?;
    for job in keepers {
        cluster.sh(2, &format!("clusterctl job kill {job}"))?;
    }
    cluster.sh(2, "clusterctl uncordon node1").map(drop)
}
