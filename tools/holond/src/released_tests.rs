//! Starts the daemon's state from the data that released versions stored (`tests/released`).

pub(crate) mod clusters;
mod node;

use crate::cluster::membership;
use crate::cluster::record::JobRecord;
use crate::cluster::table::store;
use crate::config::{joined, Config, Encryption};
use crate::daemon::Daemon;
use crate::job::list;
use crate::node::Node;
use crate::wireguard::Tunnel;
use holon_api::rows::EventRow;
use holon_simkit::samples;
use serde_json::{json, Value};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

fn samples() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released")
}

fn file_names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry"));
    let mut names: Vec<_> = entries.map(|it| it.file_name().to_string_lossy().into()).collect();
    names.sort();
    names
}

/// Loads a state directory as the daemon does when it starts, except for the log.
fn start_in(dir: &Path, config: &str, name: &str) -> Arc<Daemon> {
    let config = Config::parse(config, name).expect("a valid file");
    if config.joined {
        joined::read_list(dir).and_then(|nodes| config.adopt(&nodes)).expect("a valid list");
    }
    let daemon = Daemon::new(Node::new(config, Err("no module".into()), dir), Tunnel::default());
    membership::persist::load(&daemon.cluster).expect("the members are loaded");
    store::load(&daemon.cluster);
    daemon
}

/// A writable copy of a sample of node1.
struct StateDir(tempfile::TempDir);

impl StateDir {
    fn copy_of(sample: &str) -> Self {
        Self(samples::copy_of(&samples().join(sample)))
    }

    fn start(&self) -> Arc<Daemon> {
        // The first sample has no configuration of its own.
        let text = fs::read_to_string(self.0.path().join("nodes.toml"))
            .or_else(|_| fs::read_to_string(samples().join("format-2/nodes.toml")))
            .expect("read");
        start_in(self.0.path(), &text, "node1")
    }
}

/// Checks that the JSON of `value` has all of `stored`. Its objects may have further fields.
#[track_caller]
pub(crate) fn assert_keeps(value: &impl serde::Serialize, stored: &Value) {
    fn loss(ours: &Value, stored: &Value, at: &str) -> Option<String> {
        match (ours, stored) {
            (Value::Object(_), Value::Object(fields)) => {
                fields.iter().find_map(|(name, it)| loss(&ours[name], it, &format!("{at}.{name}")))
            }
            (Value::Array(ours), Value::Array(stored)) if ours.len() == stored.len() => {
                let mut pairs = ours.iter().zip(stored).enumerate();
                pairs.find_map(|(index, it)| loss(it.0, it.1, &format!("{at}[{index}]")))
            }
            _ => (ours != stored).then(|| format!("{at} is {ours} instead of {stored}")),
        }
    }
    // Numbers of 128 bits become a `Value` only by way of their text.
    let ours = serde_json::from_str(&serde_json::to_string(value).expect("JSON")).expect("JSON");
    assert_eq!(loss(&ours, stored, ""), None);
}

/// Checks what `job list --all` shows, also after this version has rewritten the table.
fn assert_jobs(dir: &StateDir, expected: &Value, next_number: u32) {
    for _ in 0..2 {
        let daemon = dir.start();
        let listed =
            serde_json::to_value(list::jobs(&daemon.jobs, true, false).items).expect("JSON");
        assert_eq!(listed, *expected);
        assert_eq!(daemon.cluster.state().jobs.next_number(), next_number);
        assert!(daemon.cluster.state().membership.awaits_finish(), "it is no new node");
        assert!(!store::is_current(&daemon.cluster));
        store::write(&daemon.cluster);
        assert!(store::is_current(&daemon.cluster));
    }
}

#[test]
fn every_sample_has_a_test() {
    const NAMED: [&str; 5] = ["README.md", "answers", "format-1", "format-2", "format-3"];
    const FILES: &str = "addresses carried cordon kept log machines queue software stamp stream \
                         table upgraded workspaces writes";
    for name in file_names(&samples()) {
        let path = samples().join(&name);
        let is_tested = match name.split_once('-') {
            _ if NAMED.contains(&&*name) => true,
            Some(("format", _)) => path.join("peers").exists(),
            Some(("checkpoint", _)) => path.join("job.ckpt").exists(),
            Some(("files", _)) => {
                file_names(&path).iter().all(|it| FILES.split(' ').any(|known| known == it))
            }
            _ => false,
        };
        assert!(is_tested, "{name}");
    }
}

#[test]
fn format_1() {
    let expected = json!([
        {"job": 701, "home": "node1", "user": "user", "uid": 1000, "restart": "never",
         "state": "ended", "processes": 0, "main": "701.2", "restarts": 0, "command": "make -j6",
         "started": "2026-12-18T10:00:00.000Z", "status": 2},
        {"job": 702, "home": "node2", "user": "root", "uid": 0, "restart": "exec",
         "state": "lost", "processes": 0, "main": "702.65538", "restarts": 1,
         "command": "sleep 1000", "started": "2026-12-18T10:05:00.000Z"},
    ]);
    assert_jobs(&StateDir::copy_of("format-1"), &expected, 703);
}

#[test]
fn format_2() {
    let job = |job: u32, home, restart, pid: u32, command, time, status: i32| {
        json!({"job": job, "home": home, "user": "user", "uid": 1000, "restart": restart,
               "state": "ended", "processes": 0, "main": format!("{job}.{pid}"), "restarts": 0,
               "command": command, "started": format!("2026-12-26T{time}Z"), "status": status})
    };
    let expected = json!([
        job(1, "node1", "never", 24578, "sh -c 'exit 3'", "06:23:04.196", 3),
        job(2, "node2", "never", 77824, "true", "06:23:08.978", 0),
        job(3, "node1", "exec", 36866, "sleep 1", "06:23:15.528", 0),
    ]);
    let dir = StateDir::copy_of("format-2");
    assert_jobs(&dir, &expected, 4);

    let daemon = dir.start();
    let config = &daemon.node.config;
    assert_eq!((config.timescale, config.encryption), (4, Encryption::Plain));
    assert_eq!(config.nodes[2].addr.to_string(), "10.77.0.3:288");
    assert!(config.mistakes.is_empty() && !config.asks_for_nfs);
    assert_eq!(
        daemon.cluster.state().jobs_whole_since.as_deref(),
        Some("2026-12-26T06:22:54.948Z")
    );
    assert_eq!(daemon.cluster.state().membership.ours.former, [(65536, config.members())].into());
    let account = daemon.cluster.job(1).expect("known").account;
    assert_eq!(account.groups, [787, 1000]);
    assert!(account.group_names.expect("stored").contains(&(787, "holon".into())));

    assert_events(&daemon, &samples().join("format-2"), 6);
}

#[test]
fn format_3() {
    let job = |job: u32, pid: u32, command: &str, time: &str, status: i32, more: Value| {
        let mut row = json!({"job": job, "home": "node1", "user": "user", "uid": 1000,
            "restart": "never", "balance": true, "state": "ended", "processes": 0,
            "main": format!("{job}.{pid}"), "restarts": 0, "command": command,
            "started": format!("2026-12-30T03:{time}Z"), "status": status,
            "output": format!("/var/log/holon/job-{job}.out")});
        let fields = row.as_object_mut().expect("an object");
        fields.extend(more.as_object().expect("an object").clone());
        fields.retain(|_, value| !value.is_null());
        row
    };
    let script = "sh -c 'f=$(mktemp); for i in $(seq 90); do echo $i >>$f; sleep 1; done; \
                  seq 90 | cmp - $f && echo whole'";
    let killed = json!({"output": null, "oom_kills": 1});
    let limited = json!({"name": "nightly", "memory_bytes": 64 << 20, "cpu_percent": 100});
    let server = json!({"home": "node3", "balance": null, "name": "web", "portable": true,
                        "moves": 1, "addresses": ["10.77.0.110/24"]});
    let expected = json!([
        job(1, 90112, script, "40:41.494", 0, json!({"portable": true, "moves": 1})),
        job(2, 12290, "./big", "43:42.250", 137, killed.clone()),
        job(3, 36866, "./big", "44:50.327", 137, killed),
        job(4, 6146, "sh -c 'exit 3'", "46:16.438", 3, limited),
        job(5, 30722, "true", "46:18.127", 0, json!({"restart": "exec", "portable": true})),
        job(6, 18434, "sleep 100", "46:19.156", 137, server),
        job(7, 43010, "sleep 60", "46:28.910", 143, json!({"user": "root", "uid": 0})),
    ]);
    let dir = StateDir::copy_of("format-3");
    assert_jobs(&dir, &expected, 8);

    let daemon = dir.start();
    let config = &daemon.node.config;
    assert!(config.mistakes.is_empty() && config.balance.applies(None));
    assert_eq!(config.job_addresses.len(), 2);
    let state = daemon.cluster.state();
    assert_eq!(state.jobs_whole_since.as_deref(), Some("2026-12-30T03:40:35.662Z"));
    assert_eq!(state.membership.ours.former, [(65536, config.members())].into());
    assert!(state.jobs.all().all(|job| job.unknown.is_empty()), "every field is still understood");
    assert_eq!(state.jobs.get(1).and_then(|job| job.hostname.as_deref()), Some("node2"));
    drop(state);
    assert_events(&daemon, &samples().join("format-3"), 21);
}

/// Checks that the sample's `count` events are read unchanged.
fn assert_events(daemon: &Daemon, sample: &Path, count: u64) {
    let line = |event: &EventRow| serde_json::to_string(event).expect("JSON") + "\n";
    let events: String = daemon.node.events.after(0).0.iter().map(line).collect();
    assert_eq!(events, fs::read_to_string(sample.join("events.jsonl")).expect("read"));
    daemon.node.note(EventRow::default());
    assert_eq!(daemon.node.events.after(0).1, count + 1, "the numbering continues");
}
