//! `clusterctl job trace` and `run --trace` write timelines that show where processes ran and what
//! they waited for.

use std::collections::{BTreeSet, HashMap};

use anyhow::{ensure, Context, Result};
use serde_json::Value;

use crate::process::quote;
use crate::support::cluster::{as_user, eventually, Cluster, SOON};

/// A node, a program, and something that the program did there.
type Seen = BTreeSet<[String; 3]>;

const FILE: &str = "/home/user/trace.json";
const PERMISSION_DENIED: i32 = 9;

/// Traces a job from its start, and then a running job from another node.
pub(crate) fn timeline(cluster: &mut Cluster) -> Result<()> {
    from_the_start(cluster).context("run --trace")?;
    moved_process(cluster).context("job trace")
}

fn from_the_start(cluster: &Cluster) -> Result<()> {
    // The command must not see how the trace's ID reached the daemon.
    let script = "env | grep HOLON_TRACE && exit 1; sleep 2 | cat; exit 7";
    let line = format!("clusterctl run --trace {FILE} -- sh -c {}", quote(script));
    let output = cluster.capture(1, &as_user(&line))?;
    let summary = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(7), "{}: {summary}", output.status);
    ensure!(summary.contains("node1") && summary.contains("pipe"), "the summary is {summary}");
    let text = cluster.sh(1, &format!("cat {FILE} && rm {FILE}"))?;
    ensure!(text.contains(r#""sleep 2""#), "the arguments of sleep are missing");
    let wanted = [["node1", "sh", "child"], ["node1", "sleep", "timer"], ["node1", "cat", "pipe"]];
    expect(&text, &wanted)
}

fn moved_process(cluster: &Cluster) -> Result<()> {
    // Each round creates and removes a directory, which needs the home.
    let script = "import os\nwhile True: os.mkdir('traced'); os.rmdir('traced')";
    // The program is busy, and has to be seen at home first.
    let job = cluster.run(1, &format!("--no-balance -- python3 -c {}", quote(script)))?;
    let id = cluster.find(1, job, "python3")?;

    let stranger = "setpriv --reuid 1234 --regid holon --clear-groups";
    let line = format!("{stranger} clusterctl job trace {job} -f /tmp/refused.json --duration 1s");
    let refused = cluster.capture(1, &line)?;
    let why = String::from_utf8_lossy(&refused.stderr);
    let is_refused = refused.status.code() == Some(PERMISSION_DENIED) && why.contains("belongs to");
    ensure!(is_refused, "another user's trace ended with {}: {why}", refused.status);

    let tracer = cluster.begin(3, &as_user(&format!("clusterctl job trace {job} -f {FILE}")))?;
    let recorded = |what: &str| {
        eventually(&format!("{what} in the trace"), SOON, || {
            Ok(cluster.sh(3, &format!("grep -q {} {FILE}", quote(what))).ok())
        })
    };
    recorded("running")?;
    cluster.migrate(&id, 2)?;
    recorded("home files: change name")?;
    recorded("on another node")?;
    cluster.sh(1, &format!("clusterctl job kill {job}"))?;
    cluster.ended(1, job, SOON)?;
    let output = tracer.finish()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    cluster.sh(1, "rm -rf /home/user/traced")?;
    for node in 1..=cluster.len() {
        eventually(&format!("the end of node{node}'s sampler"), SOON, || {
            let line = "! grep -qsx trace /proc/$(systemctl show -P MainPID holond)/task/*/comm";
            Ok(cluster.sh(node, line).ok())
        })?;
    }
    let text = cluster.sh(3, &format!("cat {FILE} && rm {FILE}"))?;
    ensure!(text.contains("migrate-done"), "the move's event is missing");
    let on_node2 = ["node2", "python3", "home files: change name"];
    expect(&text, &[["node1", "python3", "running"], on_node2])
}

fn expect(text: &str, wanted: &[[&str; 3]]) -> Result<()> {
    let seen = parse(text)?;
    for wanted in wanted {
        ensure!(seen.contains(&wanted.map(String::from)), "{wanted:?} is not among {seen:?}");
    }
    Ok(())
}

/// Checks that the slices of each track are nested and in order, and lists them.
fn parse(text: &str) -> Result<Seen> {
    let events: Vec<Value> = serde_json::from_str(text).context("the trace is not JSON")?;
    let (mut nodes, mut seen) = (HashMap::new(), Seen::new());
    let mut tracks: HashMap<u64, (u64, Vec<&str>)> = HashMap::new();
    for event in &events {
        let number =
            |key: &str| event[key].as_u64().with_context(|| format!("{event} lacks {key}"));
        let name = event["name"].as_str().unwrap_or_default();
        if name == "process_name" {
            nodes.insert(number("pid")?, event["args"]["name"].as_str().unwrap_or_default());
        }
        if event["ph"] != "B" && event["ph"] != "E" {
            continue;
        }
        let node = *nodes.get(&number("pid")?).with_context(|| format!("{event} has no node"))?;
        let (time, open) = tracks.entry(number("tid")?).or_default();
        ensure!(*time <= number("ts")?, "{event} goes back in time");
        *time = number("ts")?;
        match (event["ph"] == "B", &open[..]) {
            (true, []) => open.push(name),
            (true, &[program]) => {
                seen.insert([node, program, name].map(String::from));
                open.push(name);
            }
            (is_begin, _) => ensure!(!is_begin && open.pop().is_some(), "{event} is not nested"),
        }
    }
    ensure!(tracks.values().all(|(_, open)| open.is_empty()), "a slice does not end");
    Ok(seen)
}
