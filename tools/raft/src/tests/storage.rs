//! The journal after crashes, and openraft's requirements of a store.

use super::cluster::{directory, List};
use crate::format::Types;
use crate::journal::{Journal, Record, COMMITTED, FILE};
use crate::store::{State, Store};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::StorageError;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use tempfile::TempDir;

/// Every kind of record, as existing disks have it. `AT` stands for a position.
const STORED: [&str; 6] = [
    r#"[{"Purge":AT}]"#,
    r#"[{"Id":256},{"Log":{"origin":5,"generation":0}},{"Writes":{"own":2,"others":{"1":7}}}]"#,
    r#"[{"Vote":{"term":1,"node":256,"is_elected":true}},{"Entry":{"at":AT,"payload":"Blank"}}]"#,
    r#"[{"Truncate":3},{"Entry":{"at":AT,"payload":{"Members":{"voters":[[1]],"all":[1]}}}}]"#,
    r#"[{"Entry":{"at":AT,"payload":{"Data":"a\nb"}}},{"Committed":AT}]"#,
    r#"[{"Snapshot":{"at":AT,"members_at":AT,"members":{"voters":[],"all":[]},"data":"x"}}]"#,
];

fn records(json: &str) -> Vec<Record> {
    serde_json::from_str(&json.replace("AT", r#"{"term":1,"leader":256,"index":3}"#)).unwrap()
}

#[test]
fn a_crash_at_any_byte_keeps_the_completed_writes() {
    let dir = directory();
    let (path, open) = (dir.path().join(FILE), || Journal::open(dir.path(), 0).unwrap());
    let mut journal = open();
    let steps = STORED.map(|json| {
        journal.write(records(json)).unwrap();
        (fs::read(&path).unwrap().len(), journal.content.clone())
    });
    let bytes = fs::read(&path).unwrap();
    for len in steps[0].0..=bytes.len() {
        fs::write(&path, [&bytes[..len], &vec![0; len % 3]].concat()).unwrap();
        let mut journal = open();
        assert_eq!(journal.content, steps.iter().rfind(|step| step.0 <= len).unwrap().1);
        journal.write(records(r#"[{"Id":512}]"#)).unwrap();
        assert_eq!(open().content, journal.content);
    }
}

#[test]
fn damage_before_the_end_is_an_error() {
    let dir = directory();
    let (path, mut journal) = (dir.path().join(FILE), Journal::open(dir.path(), 0).unwrap());
    STORED.iter().for_each(|json| journal.write(records(json)).unwrap());
    fs::write(&path, fs::read_to_string(&path).unwrap().replace("true", "false")).unwrap();
    let error = Journal::open(dir.path(), 0).err().unwrap().to_string();
    assert!(error.contains("line 3 is damaged"), "{error}");
}

#[test]
fn a_torn_commit_is_only_forgotten() {
    let dir = directory();
    let open = || Journal::open(dir.path(), 0).unwrap();
    let mut journal = open();
    journal.write(records(STORED[2])).unwrap();
    journal.set_committed(journal.content.last()).unwrap();
    assert_eq!(open().content, journal.content);
    fs::write(dir.path().join(COMMITTED), [0; 40]).unwrap();
    journal.content.committed = None;
    assert_eq!(open().content, journal.content);
}

#[test]
fn a_full_disk_only_delays_the_compaction() {
    let dir = directory();
    let (path, mut journal) = (dir.path().join(FILE), Journal::open(dir.path(), 0).unwrap());
    let space = || fs::metadata(&path).unwrap().blocks();
    let lines = || fs::read_to_string(&path).unwrap().lines().count();
    let allocated = space();
    std::os::unix::fs::symlink("/dev/full", dir.path().join("journal.new")).unwrap();
    STORED.iter().for_each(|json| journal.write(records(json)).unwrap());
    journal.write(records(&STORED[5].replace('x', &"x".repeat(1 << 20)))).unwrap();
    assert_eq!((space(), lines()), (allocated, STORED.len() + 2));
    assert_eq!(Journal::open(dir.path(), 0).unwrap().content, journal.content);
    journal.write(records(STORED[0])).unwrap();
    assert_eq!(lines(), 1);
}

struct Builder;

impl StoreBuilder<Types, Store, Store, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, Store, Store), StorageError<Types>> {
        let dir = directory();
        let state = State::new(Journal::open(dir.path(), 0).unwrap(), Arc::new(List::default()));
        Ok((dir, Store::new(&state), Store::new(&state)))
    }
}

#[test]
fn the_store_passes_the_suite_of_openraft() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(Box::pin(Suite::test_all(Builder))).unwrap();
}
