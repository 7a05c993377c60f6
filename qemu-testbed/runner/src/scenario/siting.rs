//! Services are placed by weight and then by measured use, and leave an overloaded node.

use anyhow::{ensure, Context, Result};

use crate::support::cluster::{eventually, Cluster, SOON};
use crate::support::homes::{field, move_home};

const CONFIG: &str = "/etc/holon/nodes.toml";
const PROGRAM: &str = "/usr/local/bin/only-here";
const SPIN: &str = "sh -c 'for i in $(seq $(nproc)); do while :; do :; done & done; wait'";

pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    by_suitability(cluster)?;
    let heavy = by_weight(cluster)?;
    configure(cluster, r"/^\[balance\]/a service_window_s = 20")?;
    eventually("measurements to replace the weights", 2 * SOON, || {
        Ok(warnings(cluster)?.is_empty().then_some(()))
    })?;
    stop(cluster, &heavy)?;
    list_installations(cluster)?;
    overload(cluster)?;
    configure(cluster, "/^service_window_s/d")
}

fn start(cluster: &Cluster, name: &str, words: &str) -> Result<u32> {
    cluster.run(1, &format!("--restart always --name {name} {words}"))
}

fn stop(cluster: &Cluster, jobs: &[u32]) -> Result<()> {
    for job in jobs {
        cluster.sh(3, &format!("clusterctl job kill {job} -s KILL"))?;
    }
    jobs.iter().try_for_each(|job| cluster.ended(3, *job, SOON))
}

/// With a warning, the exit status is 11.
fn status(cluster: &Cluster) -> Result<serde_json::Value> {
    Ok(serde_json::from_str(&cluster.sh(2, "clusterctl status -o json || [ $? = 11 ]")?)?)
}

fn warnings(cluster: &Cluster) -> Result<Vec<String>> {
    let all: Vec<String> = serde_json::from_value(status(cluster)?["alarms"].take())?;
    Ok(all.into_iter().filter(|it| it.contains("has no place")).collect())
}

fn configure(cluster: &Cluster, edit: &str) -> Result<()> {
    for node in 1..=cluster.len() {
        cluster.sh(node, &format!("sed -i '{edit}' {CONFIG} && systemctl restart holond"))?;
    }
    cluster.sees_up(1, cluster.len())
}

fn by_suitability(cluster: &Cluster) -> Result<()> {
    cluster.sh(3, &format!("install /usr/bin/sleep {PROGRAM}"))?;
    let job = start(cluster, "tied", &format!("-- {PROGRAM} 1000"))?;
    let (home, lines) = (field(cluster, job, "home")?, warnings(cluster)?);
    println!("{lines:?}");
    ensure!(home == "node3", "it runs on {home}, which lacks its program");
    ensure!(lines.iter().any(|it| it.contains(PROGRAM)), "no warning names the program");
    stop(cluster, &[job])?;
    cluster.sh(3, &format!("rm {PROGRAM}")).map(drop)
}

/// Starts a service for each node, of which no two fit on one.
fn by_weight(cluster: &Cluster) -> Result<Vec<u32>> {
    let memory = status(cluster)?["nodes"][0]["mem_total"].as_u64();
    let mib = (memory.context("node1 reports no memory")? >> 20) * 6 / 10;
    let (mut jobs, mut homes) = (Vec::new(), Vec::new());
    for count in 1..=cluster.len() {
        let words = format!("--weight memory={mib}M -- sleep 1000");
        let job = start(cluster, &format!("heavy{count}"), &words)?;
        let (home, lines) = (field(cluster, job, "home")?, warnings(cluster)?);
        println!("job {job} runs on {home}: {lines:?}");
        ensure!(!homes.contains(&home), "{home} has no room for a second service");
        let expected = if count == cluster.len() { count } else { 0 };
        ensure!(lines.len() == expected, "expected {expected} warnings");
        jobs.push(job);
        homes.push(home);
    }
    Ok(jobs)
}

/// A first move lists the software of both nodes, which takes minutes on an overloaded guest. With
/// the default window, the nodes have done that by themselves before they see an overload.
fn list_installations(cluster: &Cluster) -> Result<()> {
    let job = cluster.run(1, "--on node1 --portable --cwd / -- sleep 1000")?;
    move_home(cluster, job, 1, 2)?;
    move_home(cluster, job, 2, 3)?;
    stop(cluster, &[job])
}

fn overload(cluster: &Cluster) -> Result<()> {
    let pinned = start(cluster, "pinned", &format!("--on node1 --no-balance -- {SPIN}"))?;
    let free = start(cluster, "free", &format!("--on node1 -- {SPIN}"))?;
    let moved = eventually("node1 to hand a service over", 3 * SOON, || {
        Ok((field(cluster, free, "home")? != "node1").then_some(()))
    });
    let mut events = cluster.events(1)?;
    events.retain(|it| it.kind == "overloaded" && [Some(free), Some(pinned)].contains(&it.job));
    println!("{events:?}\n{}", cluster.sh(3, &format!("clusterctl job show {free}"))?);
    moved?;
    ensure!(events.len() == 1 && events[0].job == Some(free), "expected one event, for job {free}");
    ensure!(field(cluster, free, "restarts")? == 0, "the handover has restarted the service");
    stop(cluster, &[pinned, free])
}
