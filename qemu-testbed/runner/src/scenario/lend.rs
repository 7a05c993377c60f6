//! A machine outside the cluster runs its jobs with `clusterctl lend`.

use anyhow::{ensure, Context, Result};

use crate::place;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::ledger::{reaches, Ledger};
use crate::support::outsider::{self, OUTSIDER};
use crate::support::sample::THIRD;

const LOG: &str = "/run/lend.log";
/// The tasks of `lent.py` that fill the disk, among which the seed chooses.
const FILLERS: [&str; 3] = ["allocate", "write", "fault"];
/// Those that exceed another limit, and why the lender returns each.
const EXCESSES: [(&str, &str); 2] =
    [("map", "refused it memory"), ("memory", "out of the lent memory")];

/// A job is declined, handed back and lent again, and then survives the lender's power cut.
pub(crate) fn power_cut(cluster: &mut Cluster) -> Result<()> {
    prepare(cluster)?;
    let ledger = Ledger::new(cluster, 1, "lent", 400)?;
    // The outsider gets a fresh disk at the end.
    cluster.sh(OUTSIDER, "sed -i '/^Package: jq$/,/^$/d' /var/lib/dpkg/status")?;
    lend(cluster, "")?;
    let (directory, command) = (&ledger.directory, format!("{} hurry", ledger.command()));
    let job = cluster
        .run(1, &format!("--may-leave --checkpoint-every 5s --cwd {directory} -- {command}"))?;
    says(cluster, job, "the lender lacks software")?;
    cluster.sh(OUTSIDER, "systemctl stop lend")?;
    lend(cluster, "--any-software")?;
    says(cluster, job, "running here")?;
    cluster.sh(OUTSIDER, "systemctl stop lend")?;
    says(cluster, job, "handed back")?;
    is_clean(cluster)?;

    lend(cluster, "--any-software --cpus 1 --memory 128M --disk 128M")?;
    says(cluster, job, "running here")?;
    let show = || cluster.json(1, &format!("job show {job}"));
    let first = show()?["checkpoint"]["number"].as_u64().context("no checkpoint")?;
    let last = eventually("two checkpoints from the lender", 2 * SOON, || {
        let mut row = show()?;
        ensure!(row["state"] == "lent", "{row}\n{}", report(cluster));
        ensure!(row["lender"] == "node3" && row["lender_key"] == "lab", "another lender: {row}");
        Ok(Some(row["checkpoint"].take()).filter(|it| it["number"].as_u64() > Some(first + 1)))
    })?;
    let [new, total] = ["new_bytes", "total_bytes"].map(|field| last[field].as_u64());
    ensure!(new.map(|it| 2 * it) < total, "the checkpoint is not incremental: {last}");

    cluster.kill(OUTSIDER)?;
    is_back(cluster, job)?;
    let output = Ledger::finish(cluster, 1, job)?;
    ensure!(output == ledger.output, "the job has printed:\n{output}");
    ledger.has_results(cluster, 1, directory)?;
    outsider::rejoin(cluster)
}

/// A job is isolated at the lender, and its output and files come home.
pub(crate) fn result(cluster: &mut Cluster) -> Result<()> {
    prepare(cluster)?;
    cluster.sh(OUTSIDER, "touch /home/user/private")?;
    let look = start(cluster, "look")?;
    let env =
        cluster.sh(1, &as_user(&format!("SECRET=1 clusterctl job exec --cwd / {look} env")))?;
    ensure!(!env.contains("SECRET"), "a lender's code could read this environment:\n{env}");
    lend(cluster, "--cpus 1 --memory 64M --disk 128M")?;
    says(cluster, look, "ended with status 0")?;
    let line =
        format!("clusterctl job wait {look} && clusterctl job logs {look} && cat lent-look/result");
    let said = cluster.sh(1, &as_user(&line))?;
    ensure!(said.ends_with("started\nisolated\nmade at the lender"), "the results: {said}");
    cluster.sh(OUTSIDER, "systemctl stop lend")?;
    is_clean(cluster)?;
    cluster.sh(1, "rm -r ~user/lent-look")?;
    outsider::rejoin(cluster)
}

/// Jobs return unharmed if they exceed a limit, and deliver no late results.
pub(crate) fn limits(cluster: &mut Cluster) -> Result<()> {
    prepare(cluster)?;
    refusals(cluster)?;
    works_in_a_groups_directory(cluster)?;
    let fillers = THIRD.of(cluster.seed(), FILLERS).map(|it| (it, "the lent disk space is full"));
    let excesses = Vec::from_iter(fillers.chain(EXCESSES));
    let greedy: Vec<u32> =
        excesses.iter().map(|(task, _)| start(cluster, task)).collect::<Result<_>>()?;
    lend(cluster, "--cpus 1 --memory 64M --disk 128M")?;
    for (job, (_, why)) in greedy.into_iter().zip(&excesses) {
        says(cluster, job, why)?;
        ends_at_home(cluster, job)?;
    }
    late_result(cluster)?;
    cluster.sh(OUTSIDER, "systemctl restart holond")?;
    is_clean(cluster)?;
    let (filler, _) = excesses[0];
    cluster.sh(1, &format!("! test -e ~user/lent-{filler}/result && rm -r ~user/lent-*"))?;
    outsider::rejoin(cluster)
}

/// Neither a job nor a key may give a lender more than the sandbox.
fn refusals(cluster: &Cluster) -> Result<()> {
    let refused = |line: &str, why: &str| {
        let said = cluster.sh(1, &as_user(&format!("! {line} 2>&1")))?;
        ensure!(said.contains(why), "`{line}` has said: {said}");
        Ok(())
    };
    for flags in ["--cwd ~", "--cwd / --carry ~", "--cwd ~/.ssh"] {
        refused(&format!("clusterctl run -d --may-leave {flags} -- true"), "a lender could")?;
    }
    let key = "ssh-keygen -q -t ed25519 -N '' -C other -f .ssh/other";
    cluster.sh(1, &as_user(&format!("{key} && cp .ssh/other.pub .ssh/authorized_keys2")))?;
    let add = "clusterctl key add --lend .ssh/other.pub";
    refused(add, "authorized_keys2")?;
    // The running sshd does not read this.
    let forced = "/etc/ssh/sshd_config.d/forced.conf";
    cluster.sh(1, &format!("echo ForceCommand true >{forced} && chmod 644 {forced}"))?;
    let outcome = refused(add, "ForceCommand \"true\"");
    cluster.sh(1, &format!("rm {forced}"))?;
    outcome
}

/// There, `cp -a` sets the set-group-ID bit of each directory.
fn works_in_a_groups_directory(cluster: &Cluster) -> Result<()> {
    let directory = "/home/user/lent-group";
    cluster.sh(1, &as_user(&format!("mkdir -m 2775 {directory} && mkdir {directory}/a")))?;
    let job = cluster.run(1, &format!("--may-leave --cwd {directory} -- cp -a a b"))?;
    cluster.sh(1, &format!("clusterctl job wait {job} && test -g {directory}/b")).map(drop)
}

fn late_result(cluster: &Cluster) -> Result<()> {
    let signal =
        |name| cluster.sh(OUTSIDER, &format!("systemctl kill --kill-whom=main -s {name} lend"));
    cluster.sh(OUTSIDER, "clusterctl cordon $(hostname)")?;
    let job = start(cluster, "late")?;
    cluster.sh(OUTSIDER, "clusterctl uncordon $(hostname)")?;
    let line = says(cluster, job, "running here")?;
    let slice = "/sys/fs/cgroup/user.slice/user-$(ls /run/holon/tenants).slice";
    let limits = cluster.sh(OUTSIDER, &format!("cd {slice} && cat cpu.max memory.max pids.max"))?;
    ensure!(limits == "100000 100000\n67108864\n4096", "the limits of all jobs: {limits}");
    signal("STOP")?;
    let local = line.rsplit(' ').next().context("no number")?;
    cluster.sh(OUTSIDER, &format!("clusterctl job kill -s USR1 {local}"))?;
    is_back(cluster, job)?;
    signal("CONT")?;
    says(cluster, job, "discarded")?;
    let log = cluster.sh(1, &format!("clusterctl job logs {job}"))?;
    ensure!(log == "started", "the late output was accepted: {log}");
    cluster.sh(1, &format!("clusterctl job kill -s KILL {job}"))?;
    cluster.ended(1, job, SOON)
}

fn prepare(cluster: &Cluster) -> Result<()> {
    let script = place::repo().join("qemu-testbed/scenario/checkpoint/lent.py");
    cluster.push(1, &script, "/var/tmp/lent.py")?;
    outsider::own_cluster(cluster)?;
    outsider::authorize(cluster, (OUTSIDER, "root"), 1, "lab", "--lend")
}

fn lend(cluster: &Cluster, limits: &str) -> Result<()> {
    let stop = "-p KillMode=mixed -p TimeoutStopSec=3min";
    let unit = format!("--collect -u lend {stop} -p StandardError=truncate:{LOG}");
    let line = format!(": >{LOG}; systemd-run {unit} clusterctl lend --to user@lab {limits}");
    cluster.sh(OUTSIDER, &line).map(drop)
}

/// Call this before [`lend`], because the task must know its own UID before it leaves.
fn start(cluster: &Cluster, task: &str) -> Result<u32> {
    let directory = format!("/home/user/lent-{task}");
    cluster.sh(1, &as_user(&format!("mkdir -p {directory} && cp /var/tmp/lent.py {directory}")))?;
    let job =
        cluster.run(1, &format!("--may-leave --cwd {directory} -- python3 -S lent.py {task}"))?;
    reaches(cluster, 1, job, 1).map(|()| job)
}

fn report(cluster: &Cluster) -> String {
    let lender = format!("cat {LOG}; journalctl -u holond -n 20 -o cat; dmesg | tail");
    let parts = [cluster.sh(OUTSIDER, &lender), cluster.sh(1, "clusterctl events | tail")];
    parts.map(Result::unwrap_or_default).join("\n")
}

/// Waits for a line of `clusterctl lend` about a job.
fn says(cluster: &Cluster, job: u32, words: &str) -> Result<String> {
    let found = eventually(&format!("`{words}` for job {job}"), 2 * SOON, || {
        let lines = cluster.sh(OUTSIDER, &format!("grep '^job {job}:' {LOG}; true"))?;
        let line = lines.lines().find(|it| it.contains(words)).map(String::from);
        let has_left = lines.contains("continues elsewhere") || lines.contains("results sent");
        ensure!(line.is_some() || !has_left, "it has left the lender");
        Ok(line)
    });
    found.with_context(|| report(cluster))
}

fn is_back(cluster: &Cluster, job: u32) -> Result<()> {
    eventually(&format!("job {job} to run in its cluster"), 3 * SOON, || {
        let row = cluster.json(1, &format!("job show {job}"))?;
        ensure!(row["state"] != "lost" && row["state"] != "ended", "it is over: {row}");
        Ok((row["state"] == "running").then_some(()))
    })
}

fn ends_at_home(cluster: &Cluster, job: u32) -> Result<()> {
    is_back(cluster, job)?;
    let line = format!("clusterctl job kill {job} -s USR1 && clusterctl job wait {job}");
    let output = cluster.capture(1, &line)?;
    ensure!(output.status.code() == Some(7), "job {job}: {output:?}");
    Ok(())
}

fn is_clean(cluster: &Cluster) -> Result<()> {
    let line = "ls /run/holon/tenants; losetup -a | grep tenant; pgrep -a holon-init; \
                ls /sys/kernel/tracing/instances; find /var/log/holon -type l";
    let waited = eventually("the lender to clean up", SOON, || {
        Ok(cluster.sh(OUTSIDER, line)?.is_empty().then_some(()))
    });
    waited.with_context(|| cluster.sh(OUTSIDER, line).unwrap_or_default())
}
