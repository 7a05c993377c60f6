//! Locks, holds and expiry.

use std::fs;
use std::path::Path;

use super::rig::{chmod, connect, mtime, notes, set_mtime, snapshot, tick, write, Rig};
use crate::entry::Stamp;
use crate::index::Index;
use crate::report::Reason;
use crate::times::DAY;
use crate::{pull, Error, JobState, PULL_VERSION};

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
    let (pulled, _) = connect(
        |link| pull(&other.local, &other.state(), link),
        |link| find().expect("held").send(link, PULL_VERSION, || true),
    );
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
    let (pulled, sent) = connect(
        |link| pull(&rig.local, &rig.state(), link),
        |link| workspace.send(link, PULL_VERSION, || true),
    );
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

fn state(job: &str) -> JobState {
    match job {
        "running" => JobState::Active,
        "saved" => JobState::Saved,
        _ => JobState::Ended,
    }
}

/// Lets time pass for the workspace at `path`, and does what a run does to other workspaces.
/// Returns how many the user is told of.
fn pass(rig: &Rig, path: &Path, days: i64) -> usize {
    for name in ["../../lock", "../../told"].into_iter().filter(|it| path.join(it).exists()) {
        set_mtime(path, name, mtime(path, name) - days * DAY);
    }
    rig.server.release_unchanged(&state);
    rig.server.expire(&state);
    rig.server.reminders().len()
}

#[test]
fn expiry_spares_running_jobs_and_recent_workspaces() {
    let cases = [
        (13, None, true),
        (15, None, false),
        (29, Some("saved"), true),
        (31, Some("saved"), false),
        (31, Some("ended"), false),
        (31, Some("running"), true),
    ];
    for (days, job, stays) in cases {
        let rig = Rig::new(&["dir/a"]);
        let (_, workspace) = rig.push();
        let path = workspace.path();
        match job {
            Some(job) => workspace.hold(job).expect("hold"),
            None => chmod(&path, "dir", if stays { 0o700 } else { 0o500 }),
        }
        pass(&rig, &path, days);
        assert!(path.exists(), "removed while locked");
        drop(workspace);
        assert_eq!(pass(&rig, &path, 0), 0);
        assert_eq!(path.exists(), stays, "{days} days, {job:?}");
    }
}

#[test]
fn unfetched_results_never_expire_and_the_user_is_reminded() {
    let rig = Rig::new(&[]);
    rig.push().1.hold("7").expect("hold");
    let path = rig.server.path_of("7").expect("held");
    write(&path, "result", "42");
    assert_eq!([13, 2, 13, 2, 400].map(|days| pass(&rig, &path, days)), [0, 1, 0, 1, 1]);
    rig.pull(rig.held().expect("held"));
    assert_eq!(rig.read("result"), "42");
}

#[test]
fn ignored_results_expire_only_after_a_warning() {
    let rig = Rig::new(&[]);
    write(&rig.local, ".holonignore", "out\n");
    rig.sh("echo 42 >out");
    let path = rig.server.list().remove(0).path;
    assert_eq!([400, 13].map(|days| pass(&rig, &path, days)), [1, 0]);
    rig.sh("test -e out");
    assert_eq!([15, 13].map(|days| pass(&rig, &path, days)), [1, 0]);
    assert!(path.exists());
    pass(&rig, &path, 2);
    assert!(!path.exists());
}

#[test]
fn detached_jobs_that_change_nothing_share_one_copy() {
    let rig = Rig::new(&["a", ".git/index"]);
    let jobs = ["1", "2", "3", "4"];
    for job in jobs {
        rig.server.release_unchanged(&state);
        let (_, workspace) = rig.push();
        workspace.hold(job).expect("hold");
        write(&workspace.path(), ".git/index", job);
    }
    assert_eq!(rig.server.list().len(), 1);
    for job in jobs {
        let report = rig.pull(rig.server.find(job).expect("find").expect("held"));
        assert!(report.is_complete() && report.messages("lab").is_empty(), "{report:?}");
        assert!(rig.server.find(job).expect("find").is_none());
    }
    assert_eq!((rig.server.directories().len(), rig.read("a")), (1, "a".into()));
}

#[test]
fn a_workspace_is_freed_only_if_nothing_is_lost_unasked() {
    let rig = Rig::new(&["a"]);
    let (_, workspace) = rig.push();
    workspace.hold("7").expect("hold");
    let [summary] = &rig.server.list()[..] else { panic!("not one workspace") };
    assert!(summary.has_only_copy && summary.bytes > 0 && summary.expires.is_none());
    assert_eq!((&summary.directory[..], &summary.jobs[..]), ("project", &["7".to_owned()][..]));
    let free = |only_copy, job| rig.server.free(&summary.name, only_copy, &|_| job);
    assert!(matches!(free(true, JobState::Ended), Err(Error::Busy)));
    drop(workspace);
    assert!(matches!(free(true, JobState::Active), Err(Error::InUse(_))));
    assert!(matches!(free(false, JobState::Ended), Err(Error::OnlyCopy)));
    assert!(matches!(rig.server.free("..", true, &state), Err(Error::NoWorkspace)));
    free(true, JobState::Ended).expect("freed");
    assert!(rig.server.list().is_empty());
}

#[test]
fn results_of_remaining_processes_can_be_fetched_later() {
    for is_writing in [false, true] {
        let rig = Rig::new(&[]);
        let (_, workspace) = rig.push();
        workspace.hold("7").expect("hold");
        let path = workspace.path();
        write(&path, "out", "half");
        let report = rig.pull_while(workspace, || {
            if is_writing {
                tick();
                write(&path, "out", "more");
            }
            false
        });
        assert!(!report.is_complete());
        assert_eq!(report.messages("lab")[0].contains("are writing"), is_writing);
        assert!(report.messages("lab")[0].contains("job 7 still has processes"), "{report:?}");
        write(&path, "out", "whole");
        assert!(rig.pull(rig.held().expect("held")).is_complete());
        assert_eq!(rig.read("out"), "whole");
        assert!(rig.held().is_none());
    }
}

#[test]
fn the_staging_directory_of_a_killed_client_is_removed() {
    let rig = Rig::new(&[".holon-staging-x/0"]);
    set_mtime(&rig.local, ".holon-staging-x", 0);
    assert_eq!(rig.run(|dir| write(dir, "a", "")).0.files, 0);
    assert_eq!(snapshot(&rig.local).len(), 1);
}
