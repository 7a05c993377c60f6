//! Locks, holds and expiry.

use std::fs;
use std::path::Path;

use super::rig::{chmod, connect, notes, set_mtime, snapshot, write, Rig};
use crate::entry::Stamp;
use crate::index::Index;
use crate::report::Reason;
use crate::times::{self, SECOND};
use crate::{pull, Error};

#[test]
fn a_workspace_is_reserved_until_its_results_are_fetched() {
    let rig = Rig::new(&["a"]);
    let (_, first) = rig.push();
    let path = first.path();
    assert_ne!(rig.push().1.path(), path);
    first.hold("7").expect("hold");
    assert!(matches!(rig.server.find("7"), Err(Error::Busy)));
    assert_eq!(rig.server.path_of("7").as_ref(), Some(&path));
    drop(first);
    write(&path, "result", "42");
    assert_ne!(rig.push().1.path(), path);

    let find = || rig.server.find("7").expect("find");
    let other = Rig::new(&["unrelated"]);
    let (pulled, _) =
        connect(|link| pull(&other.local, link), |link| find().expect("held").send(link));
    assert!(matches!(pulled, Err(Error::OtherDirectory(_))));

    rig.pull(find().expect("held"));
    assert_eq!(rig.read("result"), "42");
    assert!(find().is_none());
    assert_eq!(rig.push().1.path(), path);
}

/// Makes the index of a workspace one of an earlier boot.
fn reboot(workspace: &Path, change: impl FnOnce(&mut Index)) {
    let path = workspace.join("../../index");
    let mut index = Index::load(&path).expect("load");
    index.boot = b"earlier".to_vec();
    change(&mut index);
    index.save(&path).expect("save");
}

#[test]
fn a_fetch_after_a_crash_damages_no_local_file() {
    let rig = Rig::new(&["cut", "lost"]);
    rig.push().1.hold("7").expect("hold");
    let path = rig.server.path_of("7").expect("held");
    write(&path, "cut", "");
    write(&path, "result", "42");
    fs::remove_file(path.join("lost")).expect("remove");
    reboot(&path, |_| {});

    let report = rig.pull(rig.server.find("7").expect("find").expect("held"));
    assert_eq!(["cut", "lost", "result"].map(|name| rig.read(name)), ["cut", "lost", "42"]);
    let kept = Reason::Unverified;
    assert_eq!(notes(&report), [(".", Reason::Rebooted), ("cut", kept), ("lost", kept)]);
    assert!(!report.is_complete());
}

#[test]
fn a_push_after_a_crash_repairs_a_file_whose_stamp_is_unchanged() {
    let rig = Rig::new(&["a", "intact"]);
    let path = rig.push().1.path();
    write(&path, "a", "\0");
    let stamp = Stamp::of(&fs::metadata(path.join("a")).expect("stat"));
    reboot(&path, |index| index.pairs.get_mut(b"a".as_slice()).expect("known").server = stamp);

    let (pushed, pulled) = rig.run(|dir| assert_eq!(snapshot(dir), snapshot(&rig.local)));
    assert_eq!(pushed.bytes, 1);
    assert!(pulled.notes.is_empty(), "{pulled:?}");
}

#[test]
fn results_can_be_fetched_into_an_empty_directory() {
    let (rig, empty) = (Rig::new(&["dir/a"]), Rig::new(&[]));
    let (_, workspace) = rig.push();
    write(&workspace.path(), "dir/a", "job");
    assert!(empty.pull(workspace).is_complete());
    assert_eq!(empty.read("dir/a"), "job");
}

#[test]
fn each_job_in_a_workspace_has_its_own_reservation() {
    let rig = Rig::new(&[]);
    let (_, workspace) = rig.push();
    let path = workspace.path();
    workspace.hold("7").expect("hold");
    rig.server.hold_at(&path.canonicalize().expect("path"), "8").expect("hold");
    rig.pull(workspace);
    assert_ne!(rig.push().1.path(), path);
    rig.server.find("8").expect("find").expect("held").release().expect("release");
    assert_eq!(rig.push().1.path(), path);
}

#[test]
fn a_lost_workspace_deletes_nothing() {
    let rig = Rig::new(&["a"]);
    let (_, workspace) = rig.push();
    fs::remove_dir_all(workspace.path()).expect("remove");
    let (pulled, sent) = connect(|link| pull(&rig.local, link), |link| workspace.send(link));
    assert!(pulled.is_err() && sent.is_err());
    assert_eq!(rig.push().0.files, 1);
}

#[test]
fn a_damaged_index_costs_only_hashes() {
    let rig = Rig::new(&["a", "dir/b"]);
    rig.run(|dir| write(dir, "../../index", "damaged"));
    let (there, _) = rig.run(|dir| assert_eq!(snapshot(dir), snapshot(&rig.local)));
    assert_eq!((there.files, there.bytes), (2, 0));
}

#[test]
fn expiry_spares_running_jobs_and_recent_results() {
    let cases = [
        (13, None, true),
        (15, None, false),
        (29, Some("ended"), true),
        (31, Some("ended"), false),
        (31, Some("running"), true),
    ];
    for (days, job, stays) in cases {
        let rig = Rig::new(&["dir/a"]);
        let (_, workspace) = rig.push();
        let path = workspace.path();
        if let Some(job) = job {
            workspace.hold(job).expect("hold");
        }
        chmod(&path, "dir", if stays { 0o700 } else { 0o500 });
        set_mtime(&path, "../../lock", times::now() - days * 86_400 * SECOND);
        rig.server.expire(&|_| false);
        assert!(path.exists(), "removed while locked");
        drop(workspace);
        rig.server.expire(&|job| job == "running");
        assert_eq!(path.exists(), stays, "{days} days, {job:?}");
    }
}

#[test]
fn the_staging_directory_of_a_killed_client_is_removed() {
    let rig = Rig::new(&[".holon-staging-x/0"]);
    set_mtime(&rig.local, ".holon-staging-x", 0);
    assert_eq!(rig.run(|dir| write(dir, "a", "")).0.files, 0);
    assert_eq!(snapshot(&rig.local).len(), 1);
}
