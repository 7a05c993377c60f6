//! A node is emptied and switched off; nobody notices.

use anyhow::{ensure, Result};

use super::cluster::{eventually, Cluster, PROGRAMS, SOON};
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

/// A drain outlives its client and both daemons, and can be watched, cancelled, resumed and forced.
pub(crate) fn operation(cluster: &mut Cluster) -> Result<()> {
    let stubborn = cluster.run(2, "-- sh -c 'trap \"\" TERM; exec sleep 1000'")?;
    let restartable = cluster.run(2, "--restart exec -- sleep 1000")?;
    let says = |cluster: &Cluster, words: &str, status: i32, text: &str| {
        let output = cluster.capture(3, &format!("clusterctl {words} 2>&1"))?;
        let said = String::from_utf8_lossy(&output.stdout);
        ensure!(output.status.code() == Some(status) && said.contains(text), "{words}: {output:?}");
        Ok(())
    };
    says(cluster, "drain node2 --dry-run", 0, "expected: safe to power off: no, because 2 jobs")?;
    says(cluster, "drain node2 --dry-run --force", 0, "expected: safe to power off: yes")?;
    ensure!(!cluster.sh(1, "clusterctl node list")?.contains("cordoned"), "a dry run has cordoned");

    let client =
        cluster.begin(1, "clusterctl drain node2 --deadline 20m 2>/root/drain.progress")?;
    eventually("the drain to wait", SOON, || {
        Ok(cluster
            .capture(1, "grep -q 'trying again' /root/drain.progress")?
            .status
            .success()
            .then_some(()))
    })?;
    let watcher = cluster.begin(3, "clusterctl drain node2 --watch")?;
    (1..=2).try_for_each(|node| cluster.sh(node, "systemctl restart holond").map(drop))?;
    ensure!(client.finish()?.status.code() == Some(8), "the client has not noticed the restart");
    cluster.sees_up(3, 3)?;
    says(cluster, "drain node2 --force", 5, "is in progress")?;
    says(cluster, "drain node2 --cancel", 0, "is cancelled")?;
    let watched = watcher.finish()?;
    ensure!(watched.status.code() == Some(10), "the watcher has ended with {watched:?}");
    says(cluster, "node list", 0, "cordoned")?;

    says(cluster, "drain node2 -d --deadline 5s --force", 0, "is being drained")?;
    says(cluster, "drain node2 --watch", 0, &format!("job {restartable} (user) is restarted"))?;
    says(cluster, &format!("job wait {stubborn}"), 137, "")?;
    eventually("the restart", SOON, || {
        let job = cluster.json(1, &format!("job show {restartable}"))?;
        Ok((job["state"] == "running" && job["home"] != "node2").then_some(()))
    })?;
    says(cluster, "uncordon node2", 0, "accepts work again")?;
    cluster.sh(1, &format!("clusterctl job kill {restartable}"))?;
    cluster.ended(1, restartable, SOON)
}
