//! The day-to-day commands for jobs, and monitoring with Prometheus.

use anyhow::{ensure, Result};
use serde_json::Value;

use crate::place;
use crate::process::quote;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};
use crate::support::login;
use crate::support::packages::unpack;
use crate::support::scenario::{long, quick, Scenario};

pub(crate) const ALL: &[Scenario] = &[
    quick("job-commands", commands),
    long("job-daemon-restarted", daemon_restarted),
    long("job-callers", |cluster| play(cluster, "restricted_away through_init")),
    long("job-exec", |cluster| play(cluster, "reopen other_user portable_terminal")),
    long("job-names", |cluster| play(cluster, "same_name")),
    long("job-metrics", metrics),
];

const DASHBOARD: &str = "/usr/share/holon/grafana-dashboard.json";

fn push(cluster: &Cluster, name: &str) -> Result<String> {
    let (from, to) =
        (place::repo().join("qemu-testbed/scenario/job").join(name), format!("/var/tmp/{name}"));
    cluster.push(1, &from, &to).map(|()| to)
}

/// Runs cases of `clients.py` on node1.
fn play(cluster: &mut Cluster, cases: &str) -> Result<()> {
    cluster.sh(1, &format!("python3 -S {} {cases}", push(cluster, "clients.py")?)).map(drop)
}

fn commands(cluster: &mut Cluster) -> Result<()> {
    cluster.sh(1, &as_user(&format!("bash {}", push(cluster, "commands.sh")?)))?;
    let job = cluster.run_as_root(2, "-t -- sleep 1000")?;
    for words in ["logs", "wait", "attach", "exec", "move --to node1"] {
        let command = if words == "exec" { "id" } else { "" };
        let output =
            cluster.capture(1, &as_user(&format!("clusterctl job {words} {job} {command}")))?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(said.contains("the job belongs to root"), "job {words} on root's job: {said}");
    }
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON)
}

/// A detached terminal and a waiting client survive a restart of the daemon.
fn daemon_restarted(cluster: &mut Cluster) -> Result<()> {
    let job = cluster.run(2, "-t -- sh")?;
    let waiter = cluster.begin(2, &format!("clusterctl job wait {job}"))?;
    let follower = cluster.begin(1, &format!("clusterctl job logs -f {job}"))?;
    cluster.sh(2, &format!("printf 'status=6\\n\\035' | clusterctl job attach {job}"))?;
    cluster.sh(2, "systemctl restart holond")?;
    cluster.sees_up(1, cluster.len())?;
    cluster
        .capture(1, &format!("echo 'echo x$status; exit $status' | clusterctl job attach {job}"))?;
    ensure!(waiter.finish()?.status.code() == Some(6), "job wait has missed the exit status");
    let log = String::from_utf8_lossy(&follower.finish()?.stdout).into_owned();
    ensure!(
        log.matches("status=6").count() == 1 && log.contains("x6"),
        "job logs -f printed: {log}"
    );
    init_dies_unseen(cluster)
}

/// The next daemon removes the files of an init that has died while no daemon was running.
fn init_dies_unseen(cluster: &Cluster) -> Result<()> {
    let job = cluster.run(2, "-- sleep 1000")?;
    let is_gone = |what: &str, find: String| {
        eventually(what, SOON, || Ok(cluster.sh(2, &find)?.is_empty().then_some(())))
    };
    cluster.sh(2, &format!("systemctl stop holond; kill -9 $(cat /run/holon/jobs/{job}.0.pid)"))?;
    let cgroup = format!("/sys/fs/cgroup/user.slice/*/*/holon-job-{job}.0");
    is_gone("the job to end", format!("grep -s 'populated 1' {cgroup}/cgroup.events; true"))?;
    cluster.sh(2, "systemctl start holond")?;
    cluster.sees_up(1, cluster.len())?;
    is_gone("the job's cgroup to be removed", format!("ls -d {cgroup} 2>/dev/null; true"))?;
    is_gone("the init's files to be removed", format!("find /run/holon/jobs -name '{job}.*'"))
}

/// Debian's Prometheus scrapes all nodes, and each query of the dashboard returns data.
fn metrics(cluster: &mut Cluster) -> Result<()> {
    unpack(cluster, "prometheus promtool curl")?;
    let configure = |cluster: &Cluster, change: &str| {
        let line = format!("cd /etc/holon && {change} && systemctl restart holond");
        (1..=cluster.len()).try_for_each(|node| cluster.sh(node, &line).map(drop))?;
        cluster.sees_up(1, cluster.len())
    };
    configure(cluster, "printf '[metrics]\\nlisten = \"0.0.0.0:9788\"\\n' >>nodes.toml")?;
    cluster.sh(1, &format!("promtool test rules {}", push(cluster, "alerts-test.yml")?))?;
    let config =
        "{global: {scrape_interval: 3s}, rule_files: [/usr/share/holon/prometheus-alerts.yml], \
                  scrape_configs: [{job_name: holon, static_configs: \
                  [{targets: [\"node1:9788\", \"node2:9788\", \"node3:9788\"]}]}]}";
    cluster.sh(
        1,
        &format!(
            "echo '{config}' >/var/tmp/prometheus.yml && \
         promtool check config /var/tmp/prometheus.yml && \
         systemd-run --unit prometheus-test prometheus --config.file /var/tmp/prometheus.yml \
         --storage.tsdb.path /var/tmp/prometheus --web.listen-address 127.0.0.1:9090"
        ),
    )?;
    wait_for(cluster, "sum(up) == 3 and sum(holon_peer_up) == 6")?;
    let job = cluster.run(1, "-- sleep 1000")?;
    cluster.migrate(&cluster.find(1, job, "sleep")?, 2)?;
    wait_for(cluster, "holon_guests{node=\"node2\"} == 1")?;
    wait_for(cluster, "holon_migration_downtime_seconds_count{node=\"node1\"} == 1")?;
    let dashboard: Value = serde_json::from_str(&cluster.sh(1, &format!("cat {DASHBOARD}"))?)?;
    let panels = dashboard["panels"].as_array().into_iter().flatten();
    let queries: Vec<&str> = panels
        .filter_map(|it| it["targets"].as_array())
        .flatten()
        .filter_map(|it| it["expr"].as_str())
        .collect();
    ensure!(queries.len() > 10, "the dashboard has only these queries: {queries:?}");
    for query in queries {
        wait_for(cluster, &query.replace("$node", ".*").replace("$__rate_interval", "5m"))?;
    }
    cluster.sh(
        1,
        &format!(
            "systemctl stop prometheus-test; rm -r /var/tmp/prometheus*; clusterctl job kill {job}"
        ),
    )?;
    cluster.ended(1, job, SOON)?;
    configure(cluster, "sed -i '/^.metrics/,$d' nodes.toml")
}

/// Waits until a query has a result.
fn wait_for(cluster: &Cluster, query: &str) -> Result<()> {
    let line =
        format!("curl -s 127.0.0.1:9090/api/v1/query --data-urlencode query={}", quote(query));
    eventually(query, 2 * SOON, || {
        let reply: Value =
            serde_json::from_slice(&cluster.capture(1, &line)?.stdout).unwrap_or_default();
        ensure!(reply["status"] != "error", "{query}: {}", reply["error"]);
        Ok(reply["data"]["result"].get(0).map(drop))
    })
}

/// A logout leaves the user's runtime files alone until the user's last job has ended.
pub(crate) fn logout(cluster: &mut Cluster) -> Result<()> {
    login::play(cluster, "logout")
}
