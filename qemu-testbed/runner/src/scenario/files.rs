//! Scenarios for holonfs: file operations on other nodes must give the same results as at home.

pub(super) mod cache;
pub(super) mod failures;

use std::time::Duration;

use anyhow::{ensure, Result};
use holon_simkit::Rng;

use crate::support::cluster::Cluster;
use crate::support::files::{as_visitor, end_visitor, twins, unprotected, visitor};
use crate::support::sample::HALF;
use crate::support::scenario::{long, quick, Scenario};
use crate::support::scripts::{play, play_with};
use crate::switch::Faults;

pub(crate) const ALL: &[Scenario] = &[
    long("files-twins", short_twins),
    long("files-cases", |cluster| cases(cluster, "cases.py")),
    long("files-coherence", |cluster| unprotected(cluster, || cases(cluster, "coherence.py"))),
    long("files-shortcuts", |cluster| play(cluster, "files/shortcuts.py")),
    long("files-events", |cluster| play(cluster, "files/events.py")),
    long("files-locks", |cluster| play(cluster, "files/locks.py")),
    long("files-shared-memory", |cluster| play(cluster, "files/shared_memory.py")),
    long("files-process-state", |cluster| cases(cluster, "process_state.py")),
    long("files-long-twins", |cluster| play(cluster, &twins(cluster, 1000, 2..8))),
    long("files-twins-faults", twins_with_faults),
    quick("files-strangers", strangers),
    long("files-walkers", |cluster| play(cluster, "files/walkers.py")),
    long("files-quota", |cluster| play(cluster, "files/quota.py")),
    long("files-frozen", frozen),
];

/// A little longer than a lease, at the testbed's time scale.
const OUTAGE: Duration = Duration::from_secs(5);

/// Runs all cases of a script away from home. The seed chooses those that first run at home.
fn cases(cluster: &Cluster, script: &str) -> Result<()> {
    play(cluster, &format!("files/{script} --seed {}", cluster.seed()))
}

/// The last actor is placed as its job's first exec, usually before the job's record is replicated.
fn short_twins(cluster: &mut Cluster) -> Result<()> {
    let refusals = |cluster: &Cluster| -> Result<Vec<String>> {
        let count = "journalctl -b -t holond | grep -c 'no record of the job' || true";
        [2, 3].into_iter().map(|node| cluster.sh(node, count)).collect()
    };
    let before = refusals(cluster)?;
    // One game is on the disk, and the other on tmpfs.
    play(cluster, &twins(cluster, 300, HALF.of(cluster.seed(), 0..2)))?;
    ensure!(refusals(cluster)? == before, "a node has refused a program of a new job");
    Ok(())
}

/// Links are cut and nodes are paused for longer than a lease's term, but not for a whole session.
fn twins_with_faults(cluster: &mut Cluster) -> Result<()> {
    let mut rng = Rng::new(cluster.seed());
    let words = format!("{} --moved", twins(cluster, 600, 0..2));
    play_with(cluster, &words, "/var/tmp/twins-spread", |cluster| {
        let (node, is_pause) = (2 + rng.index(2), rng.one_in(2));
        match is_pause {
            true => cluster.instance().pause(node)?,
            false => {
                cluster.instance().link(1, node, Faults { down: true, ..Faults::default() })?
            }
        }
        std::thread::sleep(OUTAGE);
        match is_pause {
            true => cluster.instance().resume(node)?,
            false => cluster.instance().link_clear()?,
        }
        // The link has to recover, or two outages would add up to a lost session.
        std::thread::sleep(2 * OUTAGE);
        Ok(())
    })
}

/// While a job's page cannot be written at home, `sync` on its node still returns.
fn frozen(cluster: &mut Cluster) -> Result<()> {
    const STALLED: &str = "/var/tmp/frozen-stalled";
    play_with(cluster, "files/frozen.py", STALLED, |cluster| {
        cluster.sh(2, "sync")?;
        cluster.sh(1, &format!("rm {STALLED}")).map(drop)
    })
}

/// The home rejects requests with root's credentials in a user's job. A mount for an unknown job
/// fails too.
fn strangers(cluster: &mut Cluster) -> Result<()> {
    let (job, dir) = visitor(cluster, 1)?;
    cluster.sh(2, &as_visitor(cluster, &format!("echo a >{dir}/own && rm {dir}/own"))?)?;
    let root = dir.replace("cwd", "root");
    for (command, path) in [("cat", "etc/shadow"), ("mkdir", "tmp/roots"), ("ls", "root")] {
        let said = cluster.sh(2, &format!("! {command} {root}/{path} 2>&1"))?;
        ensure!(said.contains("Permission denied"), "{command} {path}: {said}");
    }
    end_visitor(cluster, job)?;
    let said = cluster.sh(2, "! mount -t holonfs 0:999999 /mnt 2>&1")?;
    ensure!(said.contains("No such process"), "the tree of no job: {said}");
    Ok(())
}
