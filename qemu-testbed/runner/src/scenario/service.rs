//! Services are restarted, checked, updated and stopped, and return after a power loss.

use anyhow::{ensure, Context, Result};
use serde_json::Value;

use crate::instance::control::Boot;
use crate::instance::ready;
use crate::process::quote;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::packages::unpack_on;
use crate::support::sample::HALF;
use crate::support::scenario::{long, quick, Scenario};

pub(crate) const ALL: &[Scenario] = &[
    quick("service-file", file),
    long("service-crash-loop", crash_loop),
    long("service-daemons", daemons),
    long("service-examples", examples),
];

const FILE: &str = r#"name = "demo"
command = "trap '' TERM; echo $WORD >/run/demo/word; exec sleep 100000"
scratch = ["/run/demo"]
env.WORD = "one"
health = { command = ["cat", "/run/demo/word"], every = "1s", failures = 1 }
stop_timeout = "1s"
"#;

/// Waits until a service is healthy after at least so many restarts, and returns its row.
fn healthy(cluster: &Cluster, name: &str, restarts: u64) -> Result<Value> {
    let mut row = Value::Null;
    let waited = eventually(&format!("{name} to be healthy"), SOON * 3, || {
        row = cluster.json(3, &format!("job show {name}"))?;
        let is_healthy = row["service"]["health"] == "healthy";
        Ok((is_healthy && row["restarts"].as_u64() >= Some(restarts)).then_some(()))
    });
    waited.with_context(|| row.to_string()).map(|()| row)
}

/// Moves a service from node1 to node2, or from anywhere else to node1.
fn move_away(cluster: &Cluster, name: &str) -> Result<()> {
    let to = if healthy(cluster, name, 0)?["home"] == "node1" { 2 } else { 1 };
    cluster.sh(3, &format!("clusterctl job move {name} --to node{to}")).map(drop)
}

fn stop(cluster: &Cluster, name: &str) -> Result<()> {
    let wait = format!("clusterctl job wait {name} --timeout 2m; [ $? != 6 ]");
    cluster.sh(3, &format!("clusterctl job kill {name} && {{ {wait}; }}")).map(drop)
}

fn file(cluster: &mut Cluster) -> Result<()> {
    let run = |text: &str| {
        let text = quote(&text.replace('\n', "\r\n"));
        let line = format!("printf %s {text} >demo.toml; timeout 200 clusterctl run -f demo.toml");
        cluster.sh(1, &as_user(&line))
    };
    let job = run(FILE)?;
    for (text, line) in [
        (FILE.replace("1s", "soon"), 5),
        (FILE.replace("cat", "no-such-program"), 5),
        (format!("{FILE}cwd = '/vol/none'"), 7),
        (format!("{FILE}volume = 'none'"), 7),
        (format!("{FILE}on = 'nowhere'").replace("demo", "other"), 7),
    ] {
        let error = run(&text).err().with_context(|| format!("it has accepted {text}"))?;
        ensure!(error.to_string().contains(&format!("demo.toml, line {line}")), "{error}");
    }
    ensure!(run(FILE)? == job, "the same file has started another job");
    let first = healthy(cluster, "demo", 0)?;
    ensure!(first["restarts"] == 0, "the same file has restarted it: {first}");

    cluster.sh(3, "clusterctl job exec demo rm /run/demo/word")?;
    let second = healthy(cluster, "demo", 1)?;
    ensure!(second["home"] == first["home"], "one failure has moved it: {second}");
    cluster.sh(3, "clusterctl job logs demo | grep 'word: No such file'")?;

    ensure!(run(&FILE.replace("one", "two"))? == job, "the update has started another job");
    move_away(cluster, "demo")?;
    let word = cluster.sh(3, "clusterctl job exec demo cat /run/demo/word")?;
    ensure!(word == "two", "after the update and a move, its scratch file has {word:?}");
    let last = healthy(cluster, "demo", 2)?;
    ensure!(last["restarts"] == 2, "the move has restarted it: {last}");
    stop(cluster, "demo")
}

/// A service that fails on one node goes to another, and one that fails everywhere can be repaired.
fn crash_loop(cluster: &mut Cluster) -> Result<()> {
    let run = |options: &str, script: &str| {
        let line = "timeout 200 clusterctl run --name loop --restart on-failure --on node1";
        cluster.capture(1, &format!("{line} {options} -- sh -c {}", quote(script)))
    };
    let picky = "[ $(uname -n) != node1 ] && touch /tmp/up && exec sleep 100000";
    let output = run("--health-cmd 'test -e /tmp/up'", picky)?;
    ensure!(output.status.code() == Some(125), "the failure is not reported: {output:?}");
    let row = healthy(cluster, "loop", 1)?;
    ensure!(row["restarts"] == 3, "node1 did not get three tries: {row}");

    let hung = "--health-cmd 'sleep 999' --health-timeout 1s --health-grace 1s --health-failures 1";
    let output = run(hung, picky)?;
    ensure!(String::from_utf8_lossy(&output.stderr).contains("timed out"), "{output:?}");
    let output = run("", "true")?;
    ensure!(output.status.success(), "the update has failed: {output:?}");
    cluster.sh(1, "clusterctl job wait loop --timeout 2m").map(drop)
}

/// A service is restarted without the other daemons, and a stop survives a restart of its own.
fn daemons(cluster: &mut Cluster) -> Result<()> {
    let script = "trap '' TERM; echo started; until rm /tmp/crash 2>&-; do sleep 1; done";
    let options = "--name lone --restart always --on node1 --stop-timeout 5s";
    let job = cluster.run(1, &format!("{options} -- sh -c {}", quote(script)))?;
    (2..=3).try_for_each(|node| cluster.sh(node, "systemctl stop holond").map(drop))?;
    // The end of the run may kill this command.
    let crash = cluster.capture(1, &format!("clusterctl job exec {job} touch /tmp/crash"))?;
    let restarted = eventually("a restart without a quorum", SOON * 3, || {
        let log = cluster.sh(1, &format!("cat /var/log/holon/job-{job}.out"))?;
        Ok((log.matches("started").count() == 2).then_some(()))
    });
    (2..=3).try_for_each(|node| cluster.sh(node, "systemctl start holond").map(drop))?;
    restarted.with_context(|| format!("{crash:?}"))?;
    cluster.sees_up(1, 3)?;
    cluster.sh(1, "clusterctl job kill lone && systemctl restart holond")?;
    cluster.sh(3, &format!("clusterctl job wait {job} --timeout 2m; [ $? = 137 ]")).map(drop)
}

/// The packaged files work and move, and keep their data when all nodes lose power. With every
/// other seed, that power cut is left to `service-fault-power`.
fn examples(cluster: &mut Cluster) -> Result<()> {
    const REDIS: &str = "REDISCLI_AUTH=secret timeout 60 redis-cli -e -h 10.77.0.131";
    const PAGE: &str = "timeout 60 bash -c 'exec 3<>/dev/tcp/10.77.0.132/80; \
                        printf \"GET / HTTP/1.0\\r\\n\\r\\n\" >&3; grep Holon <&3'";
    const SERVICES: [(&str, &str); 2] = [
        ("redis", "--addr 10.77.0.131/24 --env REDISCLI_AUTH=secret"),
        ("nginx", "--addr 10.77.0.132/24"),
    ];
    for node in 1..=2 {
        unpack_on(cluster, node, "nginx")?;
        unpack_on(cluster, node, "drbd-utils")?;
    }
    for (name, options) in SERVICES {
        let file = format!("/usr/share/holon/services/{name}.toml");
        cluster
            .sh(1, &format!("clusterctl volume create {name} --mirror node1,node2 --size 64M"))?;
        cluster.sh(1, &format!("timeout 300 clusterctl run -f {file} {options}"))?;
        move_away(cluster, name)?;
        let row = healthy(cluster, name, 0)?;
        ensure!(row["restarts"] == 0, "the move has restarted it: {row}");
    }
    // The testbed's own files have to survive the power cut too.
    (1..=3).try_for_each(|node| cluster.sh(node, "sync").map(drop))?;
    cluster.sh(3, &format!("{PAGE} && {REDIS} set word kept"))?;

    if HALF.of(cluster.seed(), [()]).next().is_some() {
        (1..=3).try_for_each(|node| cluster.kill(node))?;
        for node in 1..=3 {
            cluster.instance().start(node, Boot::Cold)?;
        }
        (1..=3).try_for_each(|node| ready::booted(cluster.instance(), node, Boot::Cold))?;
        (1..=3).try_for_each(|node| cluster.sees_up(node, 3))?;
        SERVICES.iter().try_for_each(|(name, _)| healthy(cluster, name, 1).map(drop))?;
    }
    cluster.sh(3, &format!("{PAGE} && {REDIS} get word | grep kept"))?;
    for (name, _) in SERVICES {
        stop(cluster, name)?;
        cluster.sh(1, &format!("clusterctl volume remove {name}"))?;
    }
    Ok(())
}
