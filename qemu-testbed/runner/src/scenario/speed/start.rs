//! What the daemon does to start a job at its home, and for its first arrival on another node.

use anyhow::{ensure, Result};

use crate::support::cluster::{as_user, eventually, Cluster, SOON};

const TRACE: &str = "/run/start.trace";
const SHORT_JOBS: usize = 5;
const SCOPE: &str = "holon-jobs-1000.scope";
/// The program that keeps this scope between jobs.
const KEEPER: &str = "\"/bin/cat\"";
const SYSTEMD: &str = "/run/systemd/private";
/// What systemd must show for the scope.
const PROPERTIES: [(&str, &str); 8] = [
    ("Slice", "user-1000.slice"),
    ("CollectMode", "inactive-or-failed"),
    ("Delegate", "yes"),
    ("DelegateControllers", "cpu memory pids"),
    // Any other policy would end all jobs of a user when one runs out of memory.
    ("OOMPolicy", "continue"),
    ("TimeoutStopUSec", "5s"),
    ("Before", "holond-shutdown.service"),
    ("After", "network.target"),
];

pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let start = || cluster.run(1, "--memory 64M -- sleep 1000");
    let (job, trace) = traced(cluster, 1, start)?;
    check_programs(&trace, 1)?;
    let id = cluster.find(1, job, "sleep")?;
    let ((), trace) = traced(cluster, 2, || cluster.migrate(&id, 2))?;
    check_programs(&trace, 1)?;
    for node in [1, 2] {
        check_scope(cluster, node, job)?;
    }

    // The first job keeps running, so its user's session is neither closed nor opened.
    let line = as_user(&format!("seq {SHORT_JOBS} | xargs -n 1 clusterctl run -- true"));
    let (_, trace) = traced(cluster, 1, || cluster.sh(1, &line))?;
    check_programs(&trace, SHORT_JOBS)?;
    let waits = trace.matches(SYSTEMD).count();
    ensure!(waits == 0, "warm starts have connected to systemd {waits} times:\n{trace}");
    // A periodic write can fall between the grant of a number and the creation of its record.
    let writes = |file| trace.lines().filter(|line| line.contains(file)).count();
    ensure!(
        writes("jobs.json") >= SHORT_JOBS && writes("job-max") <= 2,
        "the job table, but not the last number, should be written for each job:\n{trace}"
    );
    starts_without_log(cluster)?;

    // The next daemon finds the scope, in which the first job still runs.
    cluster.sh(1, "systemctl restart holond")?;
    cluster.sees_up(1, cluster.len())?;
    for job in [start()?, job] {
        check_scope(cluster, 1, job)?;
        cluster.sh(1, &format!("clusterctl job kill {job}"))?;
        cluster.ended(1, job, SOON)?;
    }
    Ok(())
}

/// A job gets the next number while the log cannot commit, because the other daemons are stopped.
fn starts_without_log(cluster: &Cluster) -> Result<()> {
    let next = cluster.run(1, "-- true")? + 1;
    eventually("the next number to be drawn", SOON, || {
        let line = format!("grep -aq 'JobNumber[^0-9]*{next}[^0-9]' /var/lib/holon/log/journal");
        Ok(cluster.capture(2, &line)?.status.success().then_some(()))
    })?;
    // Node2 acknowledges the entry in the meantime.
    cluster.sh(2, &format!("clusterctl job wait {}", next - 1))?;
    let signal_others = |signal: &str| {
        let line = format!("kill -{signal} $(systemctl show -P MainPID holond)");
        (2..=cluster.len()).try_for_each(|node| cluster.sh(node, &line).map(drop))
    };
    let job = signal_others("STOP").and_then(|()| cluster.run(1, "-- true"));
    signal_others("CONT")?;
    let job = job?;
    ensure!(job == next, "the start has waited for the log, and got {job} instead of {next}");
    Ok(())
}

/// Records a daemon's programs, connections and writes of files during `work`.
fn traced<T>(
    cluster: &Cluster,
    node: usize,
    work: impl FnOnce() -> Result<T>,
) -> Result<(T, String)> {
    let pid = cluster.sh(node, "systemctl show -P MainPID holond")?;
    let calls = "execve,connect,pwrite64,/^rename";
    let strace = format!("strace -fy -b execve -e trace={calls} -o {TRACE} -p {pid}");
    cluster.sh(node, &format!("systemd-run -q --collect -u start-trace {strace}"))?;
    let attached = eventually("strace to attach to all threads", SOON, || {
        let line = format!("grep -qsx 'TracerPid:.0' /proc/{pid}/task/*/status");
        Ok((!cluster.capture(node, &line)?.status.success()).then_some(()))
    });
    let result = attached.and_then(|()| work());
    let trace = cluster.sh(node, &format!("systemctl stop start-trace && cat {TRACE}"));
    Ok((result?, trace?))
}

fn check_programs(trace: &str, jobs: usize) -> Result<()> {
    let all = trace.lines().filter(|line| line.contains("execve("));
    let (keepers, programs): (Vec<_>, Vec<_>) = all.partition(|line| line.contains(KEEPER));
    ensure!(
        keepers.is_empty() || keepers.len() == 1 && trace.contains(SYSTEMD),
        "only a new scope needs a keeper:\n{trace}"
    );
    ensure!(
        programs.len() == jobs && programs.iter().all(|it| it.contains("/exe\", \"job-init\"")),
        "holond should execute only an init for each of {jobs} jobs, but ran {programs:#?}"
    );
    Ok(())
}

fn check_scope(cluster: &Cluster, node: usize, job: u32) -> Result<()> {
    let shown = cluster.sh(node, &format!("systemctl show {SCOPE}"))?;
    for (name, wanted) in PROPERTIES {
        let value = shown.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        ensure!(value.is_some_and(|it| it.contains(wanted)), "node{node}: {name} is {value:?}");
    }
    let line = format!("cat /proc/$(cat /run/holon/jobs/{job}.0.pid)/cgroup");
    let cgroup = cluster.sh(node, &line)?;
    let path = format!("/user.slice/user-1000.slice/{SCOPE}/holon-job-{job}.0");
    ensure!(cgroup.ends_with(&path), "node{node}: the job's init is in {cgroup}");
    let limit = cluster.sh(node, &format!("cat /sys/fs/cgroup{path}/memory.max"))?;
    ensure!(limit == "67108864", "node{node}: the job's memory limit is {limit}");
    let tasks = cluster.sh(node, &format!("cat /sys/fs/cgroup{path}/pids.max"))?;
    ensure!(tasks != "max", "node{node}: the job lacks systemd's default limit on tasks");
    Ok(())
}
