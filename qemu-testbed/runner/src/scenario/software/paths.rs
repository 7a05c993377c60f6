//! A portable job reaches its data by the names that the user gave, and the user learns of a path
//! that it lacks.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::environments::Environment::Virtual;
use crate::support::environments::{describe, finish, set_up, start_over, OBSERVER};
use crate::support::ledger::reaches;

/// Executes its arguments after SIGUSR1.
const WAIT: &str = r#"perl -e '$| = 1; $SIG{USR1} = sub { $go = 1 }; print "ready\n";
    sleep 1 until $go; exec @ARGV'"#;
const FILES: &str = "rm -rf project chain disk/* plain && mkdir plain && cd disk && \
    mkdir project named chained argument && \
    for it in named chained argument; do echo $it >$it/input; done && cd && \
    ln -s disk/project project && ln -s ~/disk/chained chain && echo secret >settings";
/// Each job's directory, options and command, and what it prints. No two jobs write the same file.
const CASES: [(&str, &str, &str, &str); 5] = [
    ("plain", "--carry ~/disk/named", "sh -c 'cat ~/disk/named/*'", "named"),
    ("plain", "--carry ~/chain", "sh -c 'cat ~/chain/*'", "chained"),
    ("plain", "", "grep -rh . ~/disk/argument", "argument"),
    ("plain", "", "grep -rh . /srv/reference", "reference"),
    (
        "project",
        "",
        "sh -c 'echo result >~/project/out; cat out; pwd'",
        "result\n/home/user/project",
    ),
];

pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    set_up(cluster, &[Virtual])?;
    cluster.sh(1, "mkdir -p /srv/reference && echo reference >/srv/reference/input")?;
    cluster.sh(1, &as_user(FILES))?;
    let mut jobs = vec![misses_a_file(cluster)?];
    for (directory, options, command, expected) in CASES {
        let job = start(cluster, directory, options, command)?;
        let moved = cluster.sh(1, &as_user(&format!("clusterctl job move {job} --to node2")));
        moved.with_context(|| describe(cluster, job))?;
        finish(cluster, job, &format!("ready\n{expected}"))?;
        jobs.push(job);
    }
    let result = cluster.sh(1, "cat /srv/disk/project/out")?;
    ensure!(result == "result", "the linked directory has got {result:?}");
    for option in ["-d", "--checkpoint-every 5m"] {
        jobs.push(is_restored_elsewhere(cluster, option)?);
    }
    start_over(cluster, &jobs)
}

/// A checkpoint file has the job's environment, which node2 lacks.
fn is_restored_elsewhere(cluster: &mut Cluster, option: &str) -> Result<u32> {
    const FILE: &str = "/var/tmp/software.ckpt";
    let run =
        format!(". venv/bin/activate && cd plain && clusterctl run {option} -- {WAIT} report");
    let job = cluster.sh(1, &as_user(&run))?.parse()?;
    reaches(cluster, 1, job, 1)?;
    cluster.sh(
        1,
        &as_user(&format!("rm -f {FILE}; clusterctl checkpoint {job} --to {FILE} --stop")),
    )?;
    let on_host = cluster.instance().config.dir.join("software.ckpt");
    cluster.instance().ssh(1)?.pull(FILE, &on_host)?;
    cluster.push(2, &on_host, FILE)?;
    std::fs::remove_file(on_host)?;
    cluster.sh(2, &format!("chown user: {FILE}"))?;
    let restored = cluster.sh(2, &as_user(&format!("clusterctl restore {FILE} && rm {FILE}")))?;
    let job = restored.parse()?;
    finish(cluster, job, "ready\nreport 2.0+venv").map(|()| job)
}

fn start(cluster: &Cluster, directory: &str, options: &str, command: &str) -> Result<u32> {
    let run = format!("clusterctl run --checkpoint-every 5m {options} -- {WAIT} {command}");
    let job = cluster.sh(1, &as_user(&format!("cd {directory} && {run}")))?.parse()?;
    reaches(cluster, 1, job, 1).map(|()| job)
}

/// The program takes the missing file for an answer, and succeeds. One that does not exist at home
/// either is not reported.
fn misses_a_file(cluster: &Cluster) -> Result<u32> {
    const PATH: &str = "/home/user/settings";
    let script = "sh -c 'cd; cat settings nowhere 2>/dev/null || echo defaults'";
    let job = start(cluster, "plain", "", script)?;
    let end =
        format!("clusterctl job kill -s USR1 {job} && clusterctl job wait --timeout 2m {job}");
    let waited = cluster.capture(OBSERVER, &as_user(&end))?;
    let said = String::from_utf8_lossy(&waited.stderr);
    let is_named = said.contains(PATH) && said.contains("--carry") && !said.contains("nowhere");
    ensure!(waited.status.success() && is_named, "{waited:?}\n{}", describe(cluster, job));
    let missed = cluster.json(OBSERVER, &format!("job show {job}"))?["unavailable"].to_string();
    ensure!(missed.contains(PATH), "`job show` lists {missed}");
    eventually(&format!("an event about {PATH}"), SOON, || {
        let mut events = cluster.events(1)?;
        events.retain(|it| it.kind == "file-unavailable" && it.job == Some(job));
        Ok(events.iter().any(|it| it.object.as_deref() == Some(PATH)).then_some(job))
    })
}
