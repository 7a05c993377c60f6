//! A node is emptied and switched off; nobody notices.

use anyhow::{ensure, Result};

use super::cluster::{Cluster, PROGRAMS};
use super::counting;

/// node2 has a body and keeps another's unfetched memory; after the drain it is powered off.
pub(crate) fn drain(cluster: &mut Cluster) -> Result<()> {
    let job = cluster.run(1, &format!("-- {}", counting::command("/home/user/drain.out")))?;
    let bystander =
        cluster.run(3, &format!("-- {}", counting::idle_command("/home/user/by.out")))?;
    let id = cluster.find(1, job, "counter")?;
    cluster.migrate(&id, 2)?;
    let (odd_job, odd) = odd_name(cluster)?;

    let text = cluster.sh(1, "clusterctl drain node2 2>/root/drain.progress")?;
    ensure!(text.contains("safe to power off: yes"), "drain ended with: {text}");
    let progress = cluster.sh(1, "cat /root/drain.progress")?;
    ensure!(progress.contains(&id), "the progress does not name {id}: {progress}");
    let process = cluster.process(3, &id)?;
    ensure!(process.is_some_and(|p| p.node != "node2"), "{id} is still on node2");
    let process = cluster.process(3, &odd)?;
    ensure!(process.is_some_and(|p| p.node != "node2"), "{odd}, of an odd name, was overlooked");

    let refused = cluster.capture(1, &format!("clusterctl migrate {id} --to node2"))?;
    ensure!(!refused.status.success(), "a drained node took a process");
    cluster.kill(2)?;
    cluster.sees_up(1, 2)?;
    counting::finished(cluster, 1, job, "/home/user/drain.out")?;
    counting::finished(cluster, 1, odd_job, "/home/user/odd.out")?;
    counting::finished(cluster, 3, bystander, "/home/user/by.out")?;
    cluster.start(2)?;
    cluster.sh(1, "clusterctl undrain node2")?;
    Ok(())
}

/// A process on node2 whose name, cut at 15 bytes within a character, is no text.
fn odd_name(cluster: &Cluster) -> Result<(u32, String)> {
    let program = "/home/user/проверка-журнала";
    cluster.sh(1, &format!("cp {PROGRAMS}/counter {program}"))?;
    let words = format!("-- {}", counting::command_of(program, "/home/user/odd.out"));
    let job = cluster.run(1, &words)?;
    let id = cluster.find(1, job, "проверка-журнала")?;
    cluster.migrate(&id, 2)?;
    Ok((job, id))
}
