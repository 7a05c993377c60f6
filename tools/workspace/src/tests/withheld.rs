//! Results that the client does not take.

use std::io;

use super::faults::encode;
use super::rig::{connect, notes, sh, write, Rig};
use crate::report::Reason;
use crate::{origin, push, Error, Link};

fn ignoring(files: &[&str], rules: &str) -> Rig {
    let rig = Rig::new(files);
    write(&rig.local, ".holonignore", rules);
    rig
}

#[test]
fn a_file_that_was_moved_to_an_ignored_result_is_not_removed() {
    let cases = [
        ("gzip results.csv", "results.csv.gz"),
        ("tar czf all.gz --remove-files results.csv", "all.gz"),
        ("mkdir cache; mv results.csv cache", "cache/results.csv"),
        ("mkdir cache; mv results.csv cache/old", "cache/old"),
        ("mkdir cache; cp results.csv cache/1.csv; rm results.csv", "cache/1.csv"),
        ("mkdir cache; tar cf cache/all.tar --remove-files results.csv", "cache/all.tar"),
    ];
    for (script, result) in cases {
        let rig = ignoring(&["results.csv"], "*.gz\ncache/\n");
        let back = rig.sh(script);
        assert!(notes(&back).contains(&("results.csv", Reason::MaybeMoved)), "{back:?}");
        assert!(!back.is_complete());
        assert_eq!(rig.read("results.csv"), "results.csv");
        rig.push();

        write(&rig.local, ".holonignore", "");
        assert!(rig.pull(rig.held().expect("held")).is_complete());
        assert!(rig.local.join(result).exists() && !rig.local.join("results.csv").exists());
        assert!(rig.held().is_none());
    }
}

#[test]
fn held_ignored_results_can_be_fetched_into_an_empty_directory() {
    let (rig, empty) = (ignoring(&["a"], "*.gz\n"), Rig::new(&[]));
    rig.sh("gzip a");
    assert!(empty.pull(rig.held().expect("held")).is_complete());
    assert_eq!(sh(&empty.local, "zcat a.gz"), "a");
}

#[test]
fn ignored_results_stay_in_the_workspace_without_further_messages() {
    let rig = ignoring(&["stale"], "build/\n");
    let back = rig.sh("mkdir -p build/a; echo 1 >build/a/log");
    assert_eq!(notes(&back), [("build", Reason::Ignored)]);
    let back = rig.sh("echo 2 >>build/a/log; touch build/new; rm stale");
    assert!(back.notes.is_empty() && back.is_complete() && rig.held().is_none(), "{back:?}");

    // This push is interrupted after the workspace was opened.
    let stream = encode(|link| {
        link.put_version()?;
        link.put(origin::key(&rig.local))?;
        link.put_bytes(b"project")?;
        link.put(0)
    });
    assert!(rig.server.receive(Link::new(&mut &stream[..], &mut io::sink())).is_err());

    write(&rig.local, ".holonignore", "");
    assert!(rig.sh("true").is_complete());
    assert_eq!(rig.read("build/a/log"), "1\n2\n");
}

#[test]
fn a_job_that_removes_its_ignored_directory_leaves_the_clients_alone() {
    let rig = ignoring(&["build/mine"], "build/\n");
    rig.sh("mkdir build; touch build/mine");
    assert!(rig.sh("rm -r build").messages("lab").is_empty());
    assert_eq!(rig.read("build/mine"), "build/mine");
}

#[test]
fn a_file_that_is_no_longer_ignored_does_not_overwrite_a_result() {
    let rig = ignoring(&["out/model"], "out/\n");
    rig.sh("mkdir out; echo trained >out/model");
    write(&rig.local, ".holonignore", "");
    let (_, received) =
        connect(|link| push(&rig.local, &rig.state(), link), |link| rig.server.receive(link));
    assert!(matches!(received, Err(Error::Withheld(_))));
    sh(&rig.local, "mv out/model out/mine");
    assert!(rig.sh("true").is_complete());
    assert_eq!(rig.read("out/model"), "trained\n");
}

#[test]
fn a_link_into_usr_may_lead_only_to_a_file() {
    let rig = Rig::new(&[]);
    let back = rig.sh("ln -s /usr/bin/env file; ln -s /usr/missing dangling; ln -s /usr/lib dir
        ln -s /usr/src/project/.git/config config");
    assert_eq!(notes(&back), [("config", Reason::ProtectedLink), ("dir", Reason::OutsideLink)]);
    assert_eq!(sh(&rig.local, "ls"), "dangling\nfile\n");
}

#[test]
fn a_source_that_becomes_ignored_leaves_the_workspace() {
    let rig = Rig::new(&["secret"]);
    rig.sh("test -e secret");
    write(&rig.local, ".holonignore", "secret\n");
    rig.sh("test ! -e secret");
}

#[test]
fn a_refused_link_stays_in_the_workspace() {
    let rig = Rig::new(&[]);
    assert!(!rig.sh("mkdir bin; ln -s /opt/python bin/python").is_complete());
    assert!(rig.sh("test -L bin/python").is_complete());
}

#[test]
fn a_changed_protected_file_keeps_the_workspace() {
    let rig = Rig::new(&[".envrc"]);
    assert!(!rig.sh("echo job >.envrc; touch result").is_complete());
    assert_eq!([rig.read(".envrc"), rig.read("result")], [".envrc", ""]);
    rig.push();
    assert_eq!(sh(&rig.held().expect("held").path(), "cat .envrc"), "job\n");
}

#[test]
fn a_workspace_that_cannot_be_scanned_keeps_its_withheld_results() {
    let rig = ignoring(&["a"], "build/\n");
    rig.sh("mkdir build; echo 1 >build/log");
    let path = rig.server.list().remove(0).path;
    sh(&path, "n=$(printf %0250d 0); mkdir -p build/$(for i in $(seq 20); do printf $n/; done)");
    assert!(rig.sh("test ! -e build; cat a").is_complete());
    let kept: Vec<_> = rig.server.list().into_iter().filter(|it| it.has_only_copy).collect();
    assert_eq!((kept.len(), sh(&kept[0].path, "cat build/log").trim()), (1, "1"));
}
