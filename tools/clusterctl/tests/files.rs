//! `clusterctl files` on a machine without a daemon.

use holon_filetree::{Options, Origin, Real, Store, Transaction};
use serde_json::Value;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};

/// A home in whose directory `work` two files have been replaced.
struct Home {
    top: PathBuf,
    /// The ID of their previous versions.
    id: String,
    _directory: tempfile::TempDir,
}

impl Home {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let top = directory.path().canonicalize().expect("a path");
        let store = Store::open(Real::current(), &top.join(".local/state/holon/kept"));
        let origin = Origin { top: top.join("work"), job: Some(7), label: "a test".into() };
        let deposit = store.expect("opened").put(origin).expect("begun");
        for (path, text) in [(deposit.path(), "old"), (top.join("work"), "new")] {
            fs::create_dir_all(path.join("src")).expect("created");
            for name in ["notes", "src/a.c"] {
                fs::write(path.join(name), text).expect("written");
            }
        }
        Self { top, id: deposit.finish().expect("kept"), _directory: directory }
    }

    fn files(&self, line: &str) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_clusterctl"));
        command.env_clear().env("HOME", &self.top).current_dir(&self.top);
        command.args(["--socket", "absent", "files"]).args(line.split(' '));
        command.output().expect("started")
    }

    fn status(&self, line: &str) -> Option<i32> {
        self.files(line).status.code()
    }

    fn items(&self, line: &str) -> Vec<Value> {
        let output = self.files(&format!("{line} -o json"));
        assert!(output.status.success(), "{output:?}");
        let list: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        list["items"].as_array().expect("a list").clone()
    }

    fn texts(&self, directory: &str) -> [String; 2] {
        let read = |name| fs::read_to_string(self.top.join(directory).join(name));
        ["notes", "src/a.c"].map(|name| read(name).unwrap_or_default())
    }
}

#[test]
fn the_list_states_the_files_and_the_limits() {
    let home = Home::new();
    let row = home.items("list").remove(0);
    assert_eq!([&row["id"], &row["kind"]], [home.id.as_str(), "versions"]);
    assert!(row["expires"].as_str() > row["time"].as_str() && row["limit_bytes"].is_u64(), "{row}");
    let entries = home.items(&format!("list {}", home.id));
    assert_eq!(Vec::from_iter(entries.iter().map(|it| &it["path"])), ["notes", "src/a.c"]);
    assert!(String::from_utf8_lossy(&home.files("list").stderr).contains("24 hours"));
}

#[test]
fn a_recovery_in_place_can_itself_be_undone() {
    let home = Home::new();
    assert_eq!(home.status(&format!("recover {} ./src", home.id)), Some(0));
    assert_eq!(home.texts("work"), ["new", "old"]);
    let later = home.items("list").into_iter().find(|it| it["id"] != home.id).expect("kept");
    assert_eq!(home.status(&format!("recover {}", later["id"].as_str().expect("text"))), Some(0));
    assert_eq!(home.texts("work"), ["new", "new"]);
}

#[test]
fn a_recovery_to_a_directory_replaces_nothing() {
    let home = Home::new();
    assert_eq!(home.status(&format!("recover {} --to copy", home.id)), Some(0));
    assert_eq!(home.texts("copy"), ["old", "old"]);
    assert_eq!(home.status(&format!("recover {} --to work", home.id)), Some(4));
    assert_eq!(home.texts("work"), ["new", "new"]);
}

#[test]
fn an_update_that_is_running_is_not_reported_as_recovered() {
    let home = Home::new();
    let store = Store::open(Real::current(), &home.top.join(".local/state/holon/kept"));
    let origin = Origin { top: home.top.join("work"), job: None, label: "running".into() };
    let begun = Transaction::begin(&store.expect("opened"), origin, Options::per_entry());
    let mut transaction = begun.expect("begun");
    transaction.create("notes".as_ref()).expect("staged");
    let running = home.items("list").into_iter().find(|it| it["id"] != home.id).expect("listed");
    let id = running["id"].as_str().expect("text");
    assert_eq!(home.status(&format!("recover {id}")), Some(5));
    assert_eq!(home.status(&format!("recover {id} --to copy")), Some(4));
}

#[test]
fn only_what_is_named_is_recovered_or_freed() {
    let home = Home::new();
    assert_eq!(home.status(&format!("recover {} notes misspelt", home.id)), Some(3));
    assert_eq!(home.status("free workspace-none"), Some(3));
    assert_eq!(home.items("list").len(), 1);
    assert_eq!(home.status(&format!("free {}", home.id)), Some(0));
    assert!(home.items("list").is_empty());
    assert_eq!(home.texts("work"), ["new", "new"]);
}
