//! What an ordinary user does by everyday use or malice, and must not stop; and what becomes of
//! what he runs when a daemon or a node goes.

mod size;
mod waiters;

use std::time::Duration;

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::counting;
use crate::support::scenario::{long, quick, Scenario};

/// In the order in which they run.
pub(crate) const ALL: &[Scenario] = &[
    long("limits-long-commands", long_commands),
    long("limits-logs", logs),
    long("limits-out-of-memory", out_of_memory),
    long("limits-sparse", size::sparse),
    long("limits-pool", size::pool),
    long("limits-futex-waits", waiters::run),
    long("limits-slice-stopping", slice_stopping),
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
    let counter = cluster.run(1, &format!("-- {}", counting::idle_command(&file)))?;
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
    let first = cluster.sh(1, &format!("head -n 1 {log}"))?;
    ensure!(first.contains("earlier output was discarded"), "the log starts with: {first}");
    eventually("node2 to show the log and its truncation", SOON, || {
        let shown = cluster.sh(2, &format!("clusterctl job show {job}"))?;
        Ok((shown.contains(&format!("{log} on node1")) && shown.contains("discarded"))
            .then_some(()))
    })?;
    let events = job_events(cluster, &job, "output-dropped")?;
    ensure!(events == "node1", "output-dropped events came from: {events}");
    Ok(())
}

/// The nodes that a job's events of one type are about.
fn job_events(cluster: &Cluster, job: &str, kind: &str) -> Result<String> {
    let filter = format!(".items[] | select(.job == {job} and .type == \"{kind}\")");
    cluster.sh(1, &format!("clusterctl events -o json | jq -r '{filter} | .from // .node'"))
}

/// An OOM kill is reported to the client, in `job show` and as an event, on whichever node it was.
fn out_of_memory(cluster: &mut Cluster) -> Result<()> {
    let limit = "systemctl set-property --runtime user-1000.slice MemoryMax=48M MemorySwapMax=0";
    for node in [1, 2] {
        cluster.sh(1, &as_user("rm -f oom.go"))?;
        let script = "until test -e oom.go; do sleep 0.3; done; exec tail /dev/zero";
        // Only one node has the limit, so the process must not leave it.
        let run = "clusterctl run --no-balance";
        let line = format!("{run} -- sh -c '{script}' </dev/null >oom.out 2>&1");
        let client = cluster.begin(1, &as_user(&line))?;
        let shell = eventually("the job's shell", SOON, || {
            Ok(cluster.processes(1)?.into_iter().find(|it| it.command.contains("oom.go")))
        })?;
        if node != 1 {
            cluster.migrate(&shell.id, node)?;
        }
        cluster.sh(node, limit)?;
        cluster.sh(1, &format!("touch {HOME}/oom.go"))?;
        let status = client.finish()?.status.code();
        cluster.sh(
            node,
            "systemctl set-property --runtime user-1000.slice MemoryMax= MemorySwapMax=",
        )?;
        let said = cluster.sh(1, &format!("cat {HOME}/oom.out"))?;
        let names_node = said.contains(&format!("OOM killer on node{node}"));
        ensure!(status == Some(137) && names_node, "the client ended with {status:?}: {said}");
        let shown = cluster.sh(1, &format!("clusterctl job show {}", shell.job))?;
        ensure!(shown.contains("out of memory"), "job show says: {shown}");
        let events = job_events(cluster, &shell.job.to_string(), "out-of-memory")?;
        ensure!(events == format!("node{node}"), "out-of-memory events are about: {events}");
        cluster.ended(1, shell.job, SOON)?;
    }
    Ok(())
}

/// A job starts although systemd is just stopping its user's slice, as it does after the user's
/// previous job.
fn slice_stopping(cluster: &mut Cluster) -> Result<()> {
    // This unit holds up the slice's stop job until the test creates a file.
    let stop = "ExecStop=/bin/sh -c \"until test -e /run/slice.go; do sleep 0.2; done\"";
    cluster.sh(1, "rm -f /run/slice.go")?;
    cluster.sh(1, &format!("systemd-run -q --slice user-4321.slice -p '{stop}' sleep 1000"))?;
    cluster.sh(1, "systemctl stop --no-block user-4321.slice")?;
    let since = cluster.sh(1, "date +%s")?;
    let mut client = cluster.begin(1, "cd / && clusterctl run --uid 4321 -- id -u")?;
    eventually("systemd to refuse the job's scope", SOON, || {
        let line = format!("journalctl -u holond --since @{since} | grep user-4321.slice");
        Ok((client.has_ended()? || cluster.capture(1, &line)?.status.success()).then_some(()))
    })?;
    cluster.sh(1, "touch /run/slice.go")?;
    let output = client.finish()?;
    ensure!(output.stdout == b"4321\n", "{}", String::from_utf8_lossy(&output.stderr));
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

/// The init reports an exit to a daemon that dies without having read it.
fn exit_is_unread(cluster: &Cluster) -> Result<()> {
    cluster.sh(1, &as_user("rm -f unread && mkfifo unread"))?;
    let job = cluster.run(1, "-- sh -c 'read status <unread; exit $status'")?;
    cluster.find(1, job, "sh")?;
    let signal = "systemctl kill --kill-whom=main holond -s";
    cluster.sh(1, &format!("{signal} STOP && echo 5 >{HOME}/unread && rm {HOME}/unread"))?;
    // The init sends its report as soon as it has reaped the command.
    let line = "while pgrep -u user -x sh >/dev/null; do sleep 0.2; done";
    cluster.sh(1, &format!("timeout 60 sh -c '{line}'"))?;
    cluster.sh(1, &format!("{signal} KILL && systemctl restart holond"))?;
    let status = cluster.capture(1, &format!("clusterctl job wait {job} --timeout 1m"))?.status;
    ensure!(status.code() == Some(5), "job {job} has exited with 5, but `job wait` has {status}");
    Ok(())
}

/// Short jobs, while the daemon is started anew again and again: each client ends with its
/// command's output and status, or says that it can't.
fn ends_told(cluster: &mut Cluster) -> Result<()> {
    exit_is_unread(cluster)?;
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
    cluster.sees_up(1, cluster.len())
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
        Ok(said.contains("restarted on").then_some(()))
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
