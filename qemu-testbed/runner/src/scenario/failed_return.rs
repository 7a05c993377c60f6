//! A process survives its return home under conditions that could break the restore.

use anyhow::Result;

use crate::support::cluster::{Cluster, PROGRAMS};
use crate::support::counting::{self, finished};

/// Moves a process whose resource limits leave no room for a surrogate or a restore helper, and one
/// whose executable was replaced.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    tight(cluster)?;
    replaced(cluster)
}

fn tight(cluster: &Cluster) -> Result<()> {
    let tight = counting::command_of(&format!("{PROGRAMS}/tight-static"), "/home/user/tight.out");
    let job = cluster.run(1, &format!("-- {tight}"))?;
    let id = cluster.find(1, job, "tight-static")?;
    for to in [2, 1, 3, 1] {
        cluster.migrate(&id, to)?;
    }
    finished(cluster, 1, job, "/home/user/tight.out")
}

/// Its executable has been replaced, as an upgrade does. It moves with the old file.
fn replaced(cluster: &Cluster) -> Result<()> {
    cluster.sh(1, &format!("cp {PROGRAMS}/counter /home/user/old"))?;
    let command = counting::command_of("/home/user/old", "/home/user/old.out");
    let job = cluster.run(1, &format!("-- {command}"))?;
    let id = cluster.find(1, job, "old")?;
    cluster.migrate(&id, 2)?;
    cluster.sh(1, "cd /home/user && cp /bin/true new && mv new old")?;
    [1, 3, 2].into_iter().try_for_each(|node| cluster.migrate(&id, node))?;
    finished(cluster, 1, job, "/home/user/old.out")
}
