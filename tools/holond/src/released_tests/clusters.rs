//! The samples that have the directories of all three nodes, and what `clusterctl` printed there.

use super::*;
use crate::cluster::agreement;
use crate::cluster::nodes::load::NodeInfo;
use crate::cluster::nodes::machines;
use crate::cluster::record::JobState;

/// For each such sample, the directories of node1, node2 and node3.
pub(crate) fn all() -> Vec<[PathBuf; 3]> {
    let whole = samples::released("format-").into_iter().filter(|it| it.join("peers").exists());
    let all: Vec<_> =
        whole.map(|it| [it.clone(), it.join("peers/node2"), it.join("peers/node3")]).collect();
    assert!(!all.is_empty());
    all
}

pub(crate) fn json_in(path: &Path) -> Value {
    serde_json::from_slice(&fs::read(path).expect("read")).expect("JSON")
}

fn items(sample: &Path, name: &str) -> Vec<Value> {
    let list = json_in(&sample.join(format!("json/{name}.json")));
    list["items"].as_array().expect("a list").clone()
}

fn number(row: &Value) -> u32 {
    serde_json::from_value(row["job"].clone()).expect("a job number")
}

/// Starts a node of a sample without its log, and lets it believe that the others are up.
fn start(sample: &Path, dir: &Path, slot: u32) -> Arc<Daemon> {
    // With a hand-written list, all nodes have the file of node1.
    let text = fs::read_to_string(dir.join("nodes.toml"))
        .or_else(|_| fs::read_to_string(sample.join("nodes.toml")))
        .expect("read");
    let daemon = start_in(dir, &text, &format!("node{}", slot + 1));
    for other in (0..3).filter(|other| *other != slot) {
        let mut state = daemon.cluster.state();
        state.up.insert(other);
        state.loads.insert(other, NodeInfo::default());
    }
    daemon
}

/// Compares the table with the stored file, whose later lines replace earlier ones.
fn assert_records(daemon: &Daemon, stored: &Path) {
    let stored = json_in(&stored.join("jobs.json"));
    let stored = stored.as_array().expect("an array").iter().map(|it| (number(it), it));
    let stored: BTreeMap<_, _> = stored.collect();
    let state = daemon.cluster.state();
    assert!(state.jobs.all().map(|it| it.job).eq(stored.keys().copied()));
    for record in state.jobs.all() {
        assert!(record.unknown.is_empty(), "job {}: {:?}", record.job, record.unknown);
        assert_keeps(record, stored[&record.job]);
    }
}

fn assert_listed(daemon: &Daemon, sample: &Path) {
    let listed = list::jobs(&daemon.jobs, true, true).items;
    for mut printed in items(sample, "job-list") {
        let job = number(&printed);
        let fields = printed.as_object_mut().expect("a row");
        fields.remove("processes");
        for (part, varying) in [("checkpoint", "age_ms"), ("service", "measured")] {
            fields.get_mut(part).and_then(Value::as_object_mut).and_then(|it| it.remove(varying));
        }
        // The list was printed before the files were copied.
        if daemon.cluster.job(job).expect("known").state() == JobState::Ended {
            fields.retain(|name, _| name != "state" && name != "checkpoint");
        }
        assert_keeps(listed.iter().find(|it| it.job == job).expect("listed"), &printed);
    }
    for process in items(sample, "ps") {
        let row = listed.iter().find(|it| it.job == number(&process)).expect("listed");
        assert_keeps(row, &json!({"home": process["home"], "user": process["user"]}));
    }
    let config = &daemon.node.config;
    let nodes = config.nodes.iter();
    let nodes = nodes.map(|it| json!([it.slot, it.name, it.outer.to_string()]));
    let printed = items(sample, "node-list").into_iter();
    assert!(nodes.eq(printed.map(|it| json!([it["slot"], it["name"], it["addr"]]))));
    assert!(config.mistakes.is_empty());
}

#[test]
fn every_node_has_the_jobs_that_were_printed() {
    for nodes in all() {
        for (slot, stored) in (0..).zip(&nodes) {
            let dir = samples::copy_of(stored);
            let whole_since = fs::read_to_string(stored.join("jobs-whole-since")).ok();
            // The second daemon reads the table as this version has rewritten it.
            for _ in 0..2 {
                let daemon = start(&nodes[0], dir.path(), slot);
                assert_records(&daemon, stored);
                assert_listed(&daemon, &nodes[0]);
                assert_eq!(daemon.cluster.state().jobs_whole_since, whole_since, "it is damaged");
                assert!(!daemon.cluster.state().membership.awaits_finish());
                store::commit(&daemon.cluster).expect("written");
            }
            let daemon = start(&nodes[0], dir.path(), slot);
            let events = fs::read_to_string(stored.join("events.jsonl")).expect("read");
            assert_events(&daemon, stored, events.lines().count() as u64);
            machines::load(&daemon.cluster);
            let is_described = daemon.cluster.state().machines.features((slot + 1) % 3).is_some();
            assert_eq!(is_described, stored.join("machines.json").exists());
        }
    }
}

#[test]
fn format_4() {
    let sample = samples().join("format-4");
    let dir = samples::copy_of(&sample);
    let daemon = start(&sample, dir.path(), 0);
    let ended = json!({"job": 3, "name": "sim", "state": "ended", "status": 143});
    let service = json!({"job": 5, "name": "cache", "state": "running", "restart": "always",
                         "service": {"health": "healthy"}});
    let expected = json!([
        {"job": 1, "name": "first", "state": "ended", "status": 0},
        {"job": 2, "name": "limited", "status": 3, "memory_bytes": 64 << 20, "cpu_percent": 50},
        ended,
        {"job": 4, "name": "sleeper", "state": "running"},
        service,
    ]);
    assert_keeps(&list::jobs(&daemon.jobs, true, true).items, &expected);
    assert_eq!(daemon.cluster.job(3).expect("known").checkpoints.number(), 3);
    assert!(daemon.node.config.balance.applies(None));

    // Without a quorum, it applies the entries that it knows to be committed.
    daemon.cluster.state().up.clear();
    let changes = agreement::watch(&daemon.cluster);
    agreement::open(&daemon.cluster).expect("opened");
    while agreement::status(&daemon.cluster).applied < 13 {
        changes.recv_timeout(Duration::from_secs(60)).expect("the log is applied");
    }
    let agreed = agreement::read(&daemon.cluster, Clone::clone);
    assert_eq!((agreed.is_open, agreed.last_job, agreed.version_min), (true, 5, None));
    let granted = agreed.runs.all().map(|(job, it)| {
        let record: JobRecord = serde_json::from_str(&it.record).expect("a record");
        assert_keeps(&record, &serde_json::from_str(&it.record).expect("JSON"));
        (job, it.at.home, record.state() == JobState::Ended, record.is_service())
    });
    assert_eq!(granted.collect::<Vec<_>>(), [(3, 0, true, false), (5, 1, false, true)]);
}
