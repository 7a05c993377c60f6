//! What the daemon does to start a job at its home, and for its first arrival on another node.

use anyhow::{ensure, Result};

use crate::support::cluster::{as_user, eventually, Cluster, SOON};

const TRACE: &str = "/run/start.trace";
const SHORT_JOBS: usize = 5;
/// What systemd must show for the scope of a job with `--memory 64M`.
const PROPERTIES: [(&str, &str); 8] = [
    ("Slice", "user-1000.slice"),
    ("CollectMode", "inactive-or-failed"),
    ("Delegate", "yes"),
    ("DelegateControllers", "cpu memory pids"),
    ("TimeoutStopUSec", "5s"),
    ("Before", "holond-shutdown.service"),
    ("After", "network.target"),
    ("MemoryMax", "67108864"),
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
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON)?;

    let line = as_user(&format!("seq {SHORT_JOBS} | xargs -n 1 clusterctl run -- true"));
    let (_, trace) = traced(cluster, 1, || cluster.sh(1, &line))?;
    check_programs(&trace, SHORT_JOBS)?;
    // A periodic write can fall between the grant of a number and the creation of its record.
    let writes = |file| trace.lines().filter(|line| line.contains(file)).count();
    ensure!(
        writes("jobs.json") >= SHORT_JOBS && writes("job-max") <= 2,
        "the job table, but not the last number, should be written for each job:\n{trace}"
    );
    Ok(())
}

/// Records which programs a node's daemon executes during `work`, and which files it replaces.
fn traced<T>(
    cluster: &Cluster,
    node: usize,
    work: impl FnOnce() -> Result<T>,
) -> Result<(T, String)> {
    let pid = cluster.sh(node, "systemctl show -P MainPID holond")?;
    let strace = format!("strace -f -b execve -e trace=execve,/^rename -o {TRACE} -p {pid}");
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
    let programs: Vec<_> = trace.lines().filter(|line| line.contains("execve(")).collect();
    ensure!(
        programs.len() == jobs && programs.iter().all(|it| it.contains("/exe\", \"job-init\"")),
        "holond should execute only an init for each of {jobs} jobs, but ran {programs:#?}"
    );
    Ok(())
}

fn check_scope(cluster: &Cluster, node: usize, job: u32) -> Result<()> {
    let scope = format!("holon-job-{job}.0.scope");
    let shown = cluster.sh(node, &format!("systemctl show {scope}"))?;
    for (name, wanted) in PROPERTIES {
        let value = shown.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        ensure!(value.is_some_and(|it| it.contains(wanted)), "node{node}: {name} is {value:?}");
    }
    let line = format!("cat /proc/$(cat /run/holon/jobs/{job}.0.pid)/cgroup");
    let cgroup = cluster.sh(node, &line)?;
    ensure!(cgroup.ends_with(&scope), "node{node}: the job's init is in {cgroup}");
    Ok(())
}
