//! Jobs continue from the checkpoints that the cluster stores.

use anyhow::{ensure, Result};

use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::ledger::{has_saved_work, is_protected, reaches, Ledger};
use crate::support::nfs::{with_nfs, SHARED};

/// A job loses its home to a power cut. While that node is off, another job is rolled back.
pub(crate) fn power_cut(cluster: &mut Cluster) -> Result<()> {
    let ledger = Ledger::new(cluster, 1, "power-cut", 160)?;
    // A node that has just been set up may not have its nodes.toml on disk yet.
    cluster.sh(1, "sync")?;
    let job = start(cluster, 1, &ledger, "--checkpoint-every 5s")?;
    let follower = cluster.begin(3, &format!("clusterctl job logs -f {job}"))?;
    let waiter = cluster.begin(3, &format!("clusterctl job wait {job}"))?;
    let last = has_saved_work(cluster, 2, job)?["checkpoint"].take();
    let [new, total] = ["new_bytes", "total_bytes"].map(|field| last[field].as_u64());
    ensure!(new.map(|it| 2 * it) < total, "the checkpoint is not incremental: {last}");

    cluster.kill(1)?;
    let row = is_protected(cluster, 2, job, |row| row["home"] != "node1")?;
    ensure!(row["restarts"] == 1, "it was not restored exactly once: {row}");
    let other = rollback(cluster)?;
    let output = Ledger::finish(cluster, 2, job)?;
    ensure!(output == ledger.output, "the job has printed:\n{output}");
    ensure!(waiter.finish()?.status.success(), "`job wait` has failed");
    let followed = follower.finish()?;
    check_followed(&String::from_utf8_lossy(&followed.stdout), &ledger.output)?;
    let note = String::from_utf8_lossy(&followed.stderr);
    ensure!(note.contains("went back to checkpoint"), "`job logs -f` has said: {note}");

    cluster.boot(1)?;
    ledger.has_results(cluster, 1, &ledger.directory)?;
    let list = format!("find /var/lib/holon/checkpoints -name '{job}.*' -o -name '{other}.*'");
    (1..=3).try_for_each(|node| {
        eventually(&format!("node{node} to remove the checkpoints"), SOON, || {
            Ok(cluster.sh(node, &list)?.is_empty().then_some(()))
        })
    })
}

/// A job in a directory on NFS stays protected through a full disk, a restart of its daemon, a
/// cordon of its replica and a move of its home.
pub(crate) fn upkeep(cluster: &mut Cluster) -> Result<()> {
    increments(cluster)?;
    with_nfs(cluster, 3, |cluster| {
        let mut ledger = Ledger::new(cluster, 1, "upkeep", 100)?;
        let user = |line: String| cluster.sh(1, &as_user(&line));
        user(format!("mv {} {SHARED}", ledger.directory))?;
        ledger.directory = format!("{SHARED}/upkeep");
        // After its restart below, holond has to list this environment again for the new replica.
        user("mkdir -p tools/bin && cp /bin/true tools/bin/upkeep-tool".into())?;
        let options = "--checkpoint-every 1h --env PATH=/home/user/tools/bin:/usr/bin";
        let job = start(cluster, 1, &ledger, options)?;
        let first = is_protected(cluster, 1, job, |_| true)?["checkpoint"].take();
        let cannot_write = || {
            let said = user(format!("! clusterctl job exec --cwd / {job} touch {SHARED}/x 2>&1"))?;
            ensure!(said.contains("Read-only"), "a write that is not saved: {said}");
            Ok(())
        };
        cannot_write()?;
        user(format!("echo mine >{}/notes", ledger.directory))?;
        full_disk(cluster, job)?;
        cluster.sh(1, "systemctl restart holond")?;
        let replica = first["nodes"][1].as_str().unwrap_or_default();
        cluster.sh(2, &format!("clusterctl cordon {replica}"))?;
        let row = is_protected(cluster, 2, job, |row| row["checkpoint"]["nodes"][1] != replica)?;
        ensure!(row["checkpoint"]["taken"] == first["taken"], "it has another checkpoint: {row}");
        let successor = if replica == "node2" { 3 } else { 2 };
        cluster.sh(successor, "find /var/lib/holon/software -name upkeep-tool | grep .")?;
        cluster.sh(1, &format!("clusterctl uncordon {replica}"))?;
        user(format!("clusterctl job move {job} --to {replica} && clusterctl restore {job}"))?;
        println!("{}", user(format!("clusterctl checkpoint {job}"))?);
        cannot_write()?;
        reaches(cluster, 1, job, 1)?;
        let end = format!("clusterctl job kill {job} -s USR1 && clusterctl job wait {job} 2>&1");
        let said = user(end)?;
        // NFS has no record of writes, so nothing tells this from a leftover of the first run.
        user(format!("cd {} && grep -qx mine notes && rm notes", ledger.directory))?;
        ensure!(said.contains("notes") && said.contains("left alone"), "`job wait` says: {said}");
        let output = user(format!("rm -r tools && clusterctl job logs {job}"))?;
        ensure!(output == ledger.output, "the job has printed:\n{output}");
        ledger.has_results(cluster, 3, "/srv/shared/upkeep")
    })
}

/// A job appends lines to 15 MB of output, both in a file and in its log, beside 5,000 files.
fn increments(cluster: &Cluster) -> Result<()> {
    const LINES: u32 = 2_000_000;
    let user = |line: &str| cluster.sh(1, &as_user(line));
    let script = format!(
        "i={LINES}; seq $i | tee out; touch ready; \
         while sleep 1; do i=$((i + 1)); echo $i >>out; echo $i; done"
    );
    user(&format!("mkdir grow && cd grow && seq 5000 | xargs touch && echo '{script}' >run"))?;
    let job = cluster.run(1, "--checkpoint-every 1h --cwd /home/user/grow -- sh run")?;
    user("until [ -e grow/ready ]; do sleep 1; done")?;
    is_protected(cluster, 1, job, |_| true)?;
    let mut costs = Vec::new();
    for _ in 0..3 {
        user(&format!("clusterctl checkpoint {job}"))?;
        let row = cluster.json(1, &format!("job show {job}"))?;
        costs.push(row["checkpoint"]["new_bytes"].as_u64());
    }
    // The first one saves the output.
    ensure!(costs.iter().flatten().any(|it| *it < 900 << 10), "the bytes stored were {costs:?}");
    user(&format!("clusterctl restore {job}"))?;
    is_protected(cluster, 1, job, |row| row["restarts"] == 1)?;
    for source in ["cat grow/out".into(), format!("clusterctl job logs {job}")] {
        user(&format!("{source} >grown && seq $(tail -n 1 grown) | cmp - grown"))?;
    }
    user(&format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON)
}

fn full_disk(cluster: &Cluster, job: u32) -> Result<()> {
    let line = format!(
        "cd /var/lib; fallocate -l $(($(df -m --output=avail . | tail -n 1) - 32))M filler && \
         clusterctl checkpoint {job} 2>&1; rm filler"
    );
    let said = cluster.sh(1, &line)?;
    ensure!(said.contains("too full"), "a checkpoint on a full disk: {said}");
    Ok(())
}

fn start(cluster: &Cluster, node: usize, ledger: &Ledger, options: &str) -> Result<u32> {
    let (directory, command) = (&ledger.directory, format!("{} hurry", ledger.command()));
    cluster.run(node, &format!("{options} --cwd {directory} -- {command}"))
}

/// A follower sees every line, and sees again only those after the checkpoint.
fn check_followed(followed: &str, expected: &str) -> Result<()> {
    let common = followed.lines().zip(expected.lines()).take_while(|(a, b)| a == b).count();
    let again = followed.lines().skip(common).collect::<Vec<_>>().join("\n");
    let is_complete = followed.lines().count() >= expected.lines().count();
    ensure!(
        is_complete && expected.ends_with(&again) && again != expected,
        "`job logs -f` has printed:\n{followed}"
    );
    Ok(())
}

/// The home's own copy is damaged, so the rollback has to use the replica. Returns the job.
fn rollback(cluster: &Cluster) -> Result<u32> {
    let ledger = Ledger::new(cluster, 2, "rollback", 60)?;
    let job = start(cluster, 2, &ledger, "--checkpoint-every 1h")?;
    is_protected(cluster, 2, job, |_| true)?;
    println!("{}", cluster.sh(3, &as_user(&format!("clusterctl checkpoint {job}")))?);
    reaches(cluster, 2, job, 59)?;
    let file = format!("$(ls /var/lib/holon/checkpoints/{job}.*)");
    cluster.sh(2, &format!("echo damage | dd of={file} bs=5000 seek=1 conv=notrunc"))?;
    println!("{}", cluster.sh(3, &as_user(&format!("clusterctl restore {job}")))?);
    is_protected(cluster, 2, job, |row| row["restarts"] == 1)?;
    let output = Ledger::finish(cluster, 2, job)?;
    ensure!(output == ledger.output, "the job that was rolled back has printed:\n{output}");
    ledger.has_results(cluster, 2, &ledger.directory).map(|()| job)
}
