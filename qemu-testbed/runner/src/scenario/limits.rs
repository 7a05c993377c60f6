//! What an ordinary user does by everyday use or malice, and must not stop; and what becomes of
//! what he runs when a daemon or a node goes.

use std::time::Duration;

use anyhow::{ensure, Context, Result};

use super::cluster::{as_user, eventually, Cluster, SOON};
use super::{counting, long, quick, Scenario};

/// In the order in which they run.
pub(super) const ALL: &[Scenario] = &[
    long("limits-long-commands", long_commands),
    long("limits-logs", logs),
    quick("limits-daemon-restarted", daemon_restarted),
    long("limits-ends-told", ends_told),
    long("limits-home-killed", home_killed),
];

const HOME: &str = "/home/user";
/// For a daemon to be there again, and its client with it.
const RESTARTED: Duration = Duration::from_secs(180);
/// Longest log that is kept of a job.
const LOG_LEN_MAX: u64 = 16 << 20;

/// Scripts as long as a command line may be, given as arguments to shells that go on: no daemon
/// minds, not even when all are started anew and have to hear of each other's jobs.
fn long_commands(cluster: &mut Cluster) -> Result<()> {
    let long = "x=$(head -c 120000 /dev/zero | tr \"\\0\" x); \
                clusterctl run -d -- sh -c \"sleep 100000; :\" $x $x $x $x $x $x $x";
    let mut jobs = Vec::new();
    for _ in 0..6 {
        jobs.push(cluster.sh(1, &as_user(long))?.parse::<u32>().context("no job number")?);
    }
    let file = format!("{HOME}/long.out");
    let counter = cluster.run(1, &format!("-- {}", counting::command(&file)))?;
    let id = cluster.find(2, counter, "counter")?;
    cluster.migrate(&id, 3)?;

    let restart = "systemctl restart holond";
    let all: Vec<_> =
        (1..=cluster.len()).map(|node| cluster.begin(node, restart)).collect::<Result<_>>()?;
    for one in all {
        ensure!(one.finish()?.status.success(), "holond does not start");
    }
    let line = as_user("clusterctl run -- true");
    eventually("a job after all daemons were started anew", RESTARTED, || {
        Ok(cluster.capture(2, &line)?.status.success().then_some(()))
    })?;
    let list = cluster.sh(3, "clusterctl job list")?;
    let longest = list.lines().map(str::len).max().unwrap_or(0);
    ensure!(longest < 5000, "a line of `job list` has {longest} bytes");
    counting::finished(cluster, 1, counter, &file)?;
    for job in jobs {
        cluster.sh(1, &as_user(&format!("clusterctl job kill {job}")))?;
        cluster.ended(1, job, SOON)?;
    }
    Ok(())
}

/// A job that writes without an end fills no disk, and what it wrote last is kept.
fn logs(cluster: &mut Cluster) -> Result<()> {
    let line = "clusterctl run -d -- sh -c \"yes 0123456 | head -c 80000000; echo end\"";
    let job = cluster.sh(1, &as_user(line))?;
    let log = format!("/var/log/holon/job-{job}.out");
    eventually("the end of what it writes", RESTARTED, || {
        Ok((cluster.sh(1, &format!("tail -n 1 {log}"))? == "end").then_some(()))
    })?;
    eventually("its log to be cut", SOON, || {
        let len: u64 = cluster.sh(1, &format!("stat -c %s {log}"))?.parse()?;
        Ok((len <= LOG_LEN_MAX).then_some(()))
    })?;
    let seen = cluster.sh(1, &format!("stat -c %U {log}; tail -n 2 {log}"))?;
    ensure!(seen == "user\n0123456\nend", "the log ends with: {seen}");
    Ok(())
}

/// Daemons are started anew, and clients with and without a terminal still get all of their jobs.
fn daemon_restarted(cluster: &mut Cluster) -> Result<()> {
    // Whether it has its terminal, what it wrote before and after, and its status.
    let script = |name: &str, status: u32| {
        format!(
            "echo before; until test -e {HOME}/{name}.go; do sleep 0.3; done; \
             test -t 0 && echo terminal; echo after; exit {status}"
        )
    };
    let mut clients = Vec::new();
    for (name, words, status) in [("own", "-t", 3), ("far", "-t --on node2", 4), ("plain", "", 5)] {
        for node in 1..=2 {
            cluster.sh(node, &format!("rm -f {HOME}/{name}.*"))?;
        }
        // Its stdin stays open and says nothing.
        let run = format!(
            "mkfifo {name}.in; sleep 100000 >{name}.in & \
             clusterctl run {words} -- sh -c \"{}\" <{name}.in >{name}.out 2>&1; \
             echo $? >{name}.status",
            script(name, status)
        );
        clients.push(cluster.begin(1, &as_user(&run))?);
        eventually("the first words of a job", SOON, || {
            let seen = cluster.capture(1, &format!("grep before {HOME}/{name}.out"))?;
            Ok(seen.status.success().then_some(()))
        })?;
    }
    for node in [1, 2] {
        cluster.sh(node, "systemctl restart holond")?;
    }
    for (name, node, status) in [("own", 1, "3"), ("far", 2, "4"), ("plain", 1, "5")] {
        cluster.sh(node, &as_user(&format!("touch {HOME}/{name}.go")))?;
        let seen = eventually("the end of a client", RESTARTED, || {
            let seen = cluster.capture(1, &format!("grep . {HOME}/{name}.status"))?;
            Ok(seen.status.success().then(|| String::from_utf8_lossy(&seen.stdout).into_owned()))
        })?;
        let out = cluster.sh(1, &format!("tr -d '\\r' <{HOME}/{name}.out"))?;
        let wanted = if name == "plain" { "before\nafter" } else { "before\nterminal\nafter" };
        ensure!((seen.trim(), out.as_str()) == (status, wanted), "{name}: {seen}{out}");
    }
    cluster.sh(1, "pkill -u user sleep; true")?;
    clients.into_iter().try_for_each(|client| client.finish().map(drop))
}

/// Short jobs, while the daemon is started anew again and again: each client ends with its
/// command's output and status, or says that it can't.
fn ends_told(cluster: &mut Cluster) -> Result<()> {
    let script = "for i in $(seq 24); do \
        out=$(clusterctl run -- sh -c \"sleep 0.$((i % 9)); echo x$i; exit $((i % 7))\" 2>err); \
        rc=$?; [ \"$out $rc\" = \"x$i $((i % 7))\" ] || [ $rc = 125 ] || \
        echo \"$i: $out, $rc, $(cat err)\"; done";
    let mut jobs = cluster.begin(1, &as_user(script))?;
    while !jobs.has_ended()? {
        cluster.sh(1, "systemctl reset-failed holond; systemctl restart holond; sleep 2")?;
    }
    let wrong = String::from_utf8_lossy(&jobs.finish()?.stdout).into_owned();
    ensure!(wrong.is_empty(), "clients ended otherwise than their commands: {wrong}");
    Ok(())
}

/// The home of two jobs is lost. The client of one reads nothing, which must not keep this node
/// from seeing to the other, whose client goes on with the run elsewhere and ends as that does.
fn home_killed(cluster: &mut Cluster) -> Result<()> {
    for node in 1..=3 {
        cluster.sh(node, &format!("rm -f {HOME}/again.*"))?;
    }
    let mute = cluster.begin(1, &as_user("clusterctl run --on node3 -- yes | sleep 100000"))?;
    let script = format!("until test -e {HOME}/again.go; do sleep 0.3; done; exit 7");
    let run = format!(
        "clusterctl run --on node3 --restart exec -- sh -c \"{script}\" >again.out 2>&1; \
         echo $? >again.status"
    );
    let client = cluster.begin(1, &as_user(&run))?;
    eventually("both jobs on node3", SOON, || {
        let seen = cluster.processes(1)?;
        let has = |text: &str| seen.iter().any(|p| p.node == "node3" && p.command.contains(text));
        Ok((has("yes") && has("again.go")).then_some(()))
    })?;
    cluster.kill(3)?;
    cluster.sees_up(1, 2)?;
    eventually("the client to tell of the next run", RESTARTED, || {
        let said = cluster.sh(1, &format!("cat {HOME}/again.out"))?;
        Ok(said.contains("it runs again on").then_some(()))
    })?;
    for node in 1..=2 {
        cluster.sh(node, &as_user("touch again.go"))?;
    }
    let status = eventually("the end of the run elsewhere", RESTARTED, || {
        let seen = cluster.capture(1, &format!("grep . {HOME}/again.status"))?;
        Ok(seen.status.success().then(|| String::from_utf8_lossy(&seen.stdout).into_owned()))
    })?;
    ensure!(status.trim() == "7", "the client ended with {status}");
    cluster.sh(1, "pkill -u user sleep; true")?;
    for one in [mute, client] {
        one.finish()?;
    }
    cluster.start(3)
}
