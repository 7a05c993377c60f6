//! Jobs that use the disk of node1 are displaced, wait for that node, and return.

use anyhow::{ensure, Result};

use crate::place;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::homes::{
    field, has_nothing_of, is_cleaned_up, returns, waits, Build, Worker, SERVER,
};
use crate::support::nfs::{mount, SHARED};

/// The working directory of the jobs.
const WORK: &str = "/home/user/displaced";
const TEMPORARY: &str = "/tmp/displaced /dev/shm/displaced";
const DRAIN: &str = "clusterctl drain node1 --no-carry --allow-wait 2>&1";

/// Runs shell commands as the user, in the jobs' directory.
fn in_work(cluster: &Cluster, node: usize, line: &str) -> Result<String> {
    cluster.sh(node, &as_user(&format!("mkdir -p {WORK} && cd {WORK} && {line}")))
}

fn start(cluster: &Cluster) -> Result<Worker> {
    in_work(cluster, 1, &format!("rm -rf ./* {TEMPORARY}"))?;
    let script = place::repo().join("qemu-testbed/scenario/home/displaced.py");
    cluster.push(1, &script, &format!("{WORK}/job.py"))?;
    let worker =
        Worker(cluster.run(1, &format!("--cwd {WORK} -- python3 -S job.py {SHARED}/ticks"))?);
    worker.works(cluster).map(|()| worker)
}

/// Runs a `clusterctl` command that has to fail with a message that contains `words`.
fn is_refused(cluster: &Cluster, command: &str, words: &str) -> Result<()> {
    let said = cluster.sh(SERVER, &format!("! clusterctl {command} 2>&1"))?;
    ensure!(said.contains(words), "`{command}` does not mention {words}: {said}");
    Ok(())
}

/// A job leaves and returns, while the other nodes have different files under its names.
pub(crate) fn round_trip(cluster: &mut Cluster) -> Result<()> {
    const DECOYS: &str = "out closed child mapped /dev/shm/displaced";
    for node in 2..=3 {
        in_work(cluster, node, &format!("echo decoy | tee {DECOYS}"))?;
    }
    let worker = start(cluster)?;
    println!("{}", cluster.sh(2, DRAIN)?);
    waits(cluster, worker.0)?;
    worker.works(cluster)?;
    cluster.sh(2, "clusterctl uncordon node1")?;
    returns(cluster, worker.0)?;
    worker.finish(cluster)?;
    for node in 2..=3 {
        let content = in_work(cluster, node, &format!("sort -u {DECOYS} && rm {DECOYS}"))?;
        ensure!(content == "decoy", "the job has written to node{node}: {content}");
    }
    is_cleaned_up(cluster)
}

/// The power of node1 is cut, and it comes back with files that were replaced and renamed.
pub(crate) fn power_cut(cluster: &mut Cluster) -> Result<()> {
    let worker = start(cluster)?;
    let (job, build) = (worker.0, Build::start_in(cluster, WORK, "--balance", 8)?);
    cluster.sh(2, "clusterctl cordon node3")?;
    println!("{}", cluster.sh(2, DRAIN)?);
    cluster.kill(1)?;
    cluster.sees_up(2, 2)?;
    waits(cluster, job)?;
    println!("{}", cluster.sh(2, &as_user("clusterctl ps"))?);
    worker.works(cluster)?;

    // The temporary home can restart its daemon, and can be drained too.
    cluster.sh(2, "systemctl restart holond")?;
    cluster.sees_up(2, 2)?;
    println!("{}", cluster.sh(2, "clusterctl uncordon node3 && clusterctl drain node2 2>&1")?);
    has_nothing_of(cluster, 2, job)?;
    worker.works(cluster)?;

    cluster.boot(1)?;
    let changes = "mv out ..; mv rotated rotated.1; rm mapped; echo new | tee out rotated mapped";
    in_work(cluster, 1, changes)?;
    cluster.sh(2, "clusterctl uncordon node2 && clusterctl uncordon node1")?;
    let try_return = |job| format!("job move {job} --to node1 --dry-run");
    is_refused(cluster, &try_return(build.job), SHARED)?;
    mount(cluster, 1, SERVER)?;
    is_refused(cluster, &try_return(job), &format!("{WORK}/out"))?;
    in_work(cluster, 1, "mv out other; mv ../out .")?;
    returns(cluster, job)?;
    worker.finish(cluster)?;
    build.finish(cluster)?;
    let content = in_work(cluster, 1, "sort -u other rotated mapped")?;
    ensure!(content == "new", "the job has written to a new file: {content}");
    is_cleaned_up(cluster)
}

/// While a job is displaced, one of its processes exits, its program is overwritten, and another
/// program writes to its named pipe.
pub(crate) fn interrupted(cluster: &mut Cluster) -> Result<()> {
    in_work(cluster, 1, "rm -rf ./* /tmp/interrupted && cp /usr/bin/python3 program")?;
    let script = place::repo().join("qemu-testbed/scenario/home/interrupted.py");
    cluster.push(1, &script, &format!("{WORK}/job.py"))?;
    let worker = Worker(cluster.run(1, &format!("--cwd {WORK} -- ./program -S job.py"))?);
    let job = worker.0;
    worker.works(cluster)?;
    cluster.sh(2, &format!("{DRAIN} && clusterctl job kill {job} -s USR2"))?;
    let wait = waits(cluster, job)?;
    ensure!(wait["call"] == "exit_group", "{wait}");
    // Each takes more than a second, so the child's thread and timer are due afterwards.
    (0..4).try_for_each(|_| worker.works(cluster))?;

    in_work(cluster, 1, "cp /bin/sleep program")?;
    let writer =
        "exec 3<>/tmp/interrupted; echo other >&3; sleep 9301 >/dev/null 2>&1 </dev/null &";
    in_work(cluster, 1, writer)?;
    cluster.sh(2, "clusterctl uncordon node1")?;
    eventually("the return to be refused", 2 * SOON, || {
        let home = field(cluster, job, "home")?;
        ensure!(home != "node1", "the job has returned behind the data of another writer");
        let said = cluster.sh(2, &format!("clusterctl job move {job} --to node1 2>&1; true"))?;
        println!("{said}");
        Ok(said.to_lowercase().contains("busy").then_some(()))
    })?;
    cluster.sh(1, "pkill -fx 'sleep 9301'")?;
    returns(cluster, job)?;
    worker.finish(cluster)?;
    is_cleaned_up(cluster)
}

/// What keeps a job from being displaced, and what can be done with one that is.
pub(crate) fn limits(cluster: &mut Cluster) -> Result<()> {
    let end = |job: u32| {
        cluster.sh(2, &format!("clusterctl job kill {job}"))?;
        cluster.ended(2, job, SOON)
    };
    cluster.sh(1, "touch /run/of-root; cp /bin/sleep /var/tmp; truncate -s 5G /var/tmp/sleep")?;
    let refused = [
        ("-t -- sleep 1000", "it has a terminal"),
        ("-- sh -c 'exec sleep 1000 </run/of-root'", "/run/of-root: that would not survive"),
        ("-- flock /home/user/displaced.lock sleep 1000", "R51"),
        ("--addr 10.77.0.90/24 -- sleep 1000", "it has an address"),
        ("-- /var/tmp/sleep 1000", "mapped files exceed"),
    ];
    for (words, reason) in refused {
        let job = cluster.run_as_root(1, &format!("--uid user --cwd / {words}"))?;
        cluster.find(1, job, "sleep")?;
        let said = cluster.sh(2, "clusterctl drain node1 --no-carry --allow-wait --dry-run")?;
        ensure!(said.contains(reason) && said.contains("power off: no"), "{words}: {said}");
        end(job)?;
    }

    let reader = "-- perl -e 'while (1) { -e \"/etc/hostname\" or die; sleep 1 }'";
    let job = cluster.run(1, reader)?;
    let id = cluster.find(1, job, "perl")?;
    // If no node can take the home, the drain still moves the process.
    let on_others = |line: &str| (2..=3).try_for_each(|node| cluster.sh(node, line).map(drop));
    let dir = "/var/lib/holon/placeholders";
    on_others(&format!("mkdir -p {dir} && mount -t tmpfs -o size=1m full {dir}"))?;
    let said = cluster.sh(2, &format!("! {DRAIN}"))?;
    ensure!(
        said.contains("no space") && said.contains(": 1 process moved; 1 job could not move\n"),
        "{said}"
    );
    ensure!(!said.contains("restore-failed"), "{said}");
    on_others(&format!("umount -l {dir}"))?;
    let said = cluster.sh(2, "clusterctl drain node1 --no-carry --dry-run")?;
    ensure!(said.contains("--allow-wait") && said.contains("power off: no"), "{said}");
    cluster.sh(2, DRAIN)?;
    let wait = waits(cluster, job)?;
    ensure!(wait["path"] == "/etc/hostname", "{wait}");
    let of_other = cluster
        .sh(2, "setpriv --reuid=nobody --regid=holon --clear-groups clusterctl ps -o json")?;
    ensure!(of_other.contains("waits_for") && !of_other.contains("\"path\""), "{of_other}");
    is_refused(cluster, &format!("job exec {job} -- true"), "displaced")?;
    is_refused(cluster, &format!("migrate {id} --to node1"), "displaced")?;
    end(job)?;
    ensure!(field(cluster, job, "status")? == 143, "SIGTERM has not ended the wait");
    cluster.sh(1, "rm /run/of-root /var/tmp/sleep && clusterctl uncordon node1")?;
    is_cleaned_up(cluster)
}
