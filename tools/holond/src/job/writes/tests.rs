//! The rules of a history, and trials of the kernel's events, which need root.

use super::fanotify::{self, Event, MountUsers};
use super::history::Writer;
use super::*;
use crate::cluster::record::carried::Carried;
use crate::cluster::record::tests::record;
use holon_simkit::privileges::skip;
use std::process::Command;

fn history() -> History {
    let mut history = History::new("now", 1);
    (history.head.is_durable, history.head.tops) = (true, vec!["/w".into()]);
    history.head.mounts = vec!["/".into()];
    history.resume("boot", 1);
    history
}

fn note(history: &mut History, path: &str, writer: Writer, now: Time) -> bool {
    history.note(Path::new(path), path.ends_with('/'), writer, now).is_some()
}

fn author(history: &History, path: &str, changed: Time) -> Author {
    history.author(Path::new(path), history.time_of(1, 0), changed)
}

#[test]
fn only_the_writes_after_the_checkpoint_count() {
    let mut history = history();
    assert!(note(&mut history, "/w/before", Writer::Job, 5));
    history.mark(1, 10);
    for (path, writer) in [
        ("/w/before", Writer::Other),
        ("/w/job", Writer::Job),
        ("/w/both", Writer::Job),
        ("/w/both", Writer::Other),
        ("/w/renamed/", Writer::Job),
        ("/w/renamed/edited", Writer::Other),
        ("/w/doubt", Writer::Job),
        ("/w/doubt", Writer::Unknown),
    ] {
        // The clock has been set back.
        assert!(note(&mut history, path, writer, 7), "{path}");
    }
    assert!(!note(&mut history, "/w/job", Writer::Job, 12), "it is stored once");
    assert!(!note(&mut history, "/elsewhere", Writer::Other, 12));
    for (path, expected) in [
        ("/w/before", Author::Other),
        ("/w/job", Author::Job),
        ("/w/both", Author::Both),
        ("/w/renamed/a/b", Author::Job),
        ("/w/renamed/edited", Author::Both),
        ("/w/doubt", Author::Unknown),
        ("/w/without-event", Author::Unknown),
    ] {
        assert_eq!(author(&history, path, 12), expected, "{path}");
    }
}

#[test]
fn what_the_user_has_written_stays_theirs_when_the_job_renames_it() {
    let mut history = history();
    note(&mut history, "/w/old", Writer::Other, 5);
    history.mark(1, 10);
    for path in ["/w/task", "/w/in/task", "/w/added/"] {
        note(&mut history, path, Writer::Other, 11);
    }
    note(&mut history, "/staged", Writer::Job, 11);
    for (from, to, path, expected) in [
        ("/w/task", "/w/a", "/w/a", Author::Both),
        ("/w/in", "/w/b/", "/w/b/task", Author::Both),
        ("/w/in", "/w/c/", "/w/c/other", Author::Job),
        ("/w/added/task", "/w/d", "/w/d", Author::Both),
        ("/w/old", "/w/e", "/w/e", Author::Job),
        ("/staged", "/w/f", "/w/f", Author::Job),
        ("/inbox", "/w/g", "/w/g", Author::Unknown),
    ] {
        history.inherit(&[from.into()], Path::new(to), 12);
        note(&mut history, to, Writer::Job, 12);
        assert_eq!(author(&history, path, 12), expected, "{path}");
    }
}

#[test]
fn an_entry_that_was_rolled_back_is_the_users_until_the_job_writes_it_again() {
    let mut history = history();
    history.mark(1, 10);
    note(&mut history, "/w/a", Writer::Job, 11);
    note(&mut history, "/w/a", Writer::Rollback, 12);
    assert_eq!(author(&history, "/w/a", 12), Author::Job, "the rollback may have been interrupted");
    note(&mut history, "/w/a", Writer::Other, 13);
    assert_eq!(author(&history, "/w/a", 13), Author::Other);
    assert!(note(&mut history, "/w/a", Writer::Job, 14));
    assert_eq!(author(&history, "/w/a", 14), Author::Both);
}

#[test]
fn after_an_overflow_nothing_is_known_until_the_next_checkpoint() {
    let overflows: [fn(&mut History); 2] = [
        |history| history.lose(12),
        |history| {
            for number in 0..70_000 {
                note(history, &format!("/w/{number}"), Writer::Job, 12);
            }
            assert!(history.limit() && history.count() == 0);
        },
    ];
    for overflow in overflows {
        let mut history = history();
        history.mark(1, 10);
        overflow(&mut history);
        note(&mut history, "/w/a", Writer::Job, 13);
        assert_eq!(author(&history, "/w/a", 13), Author::Unknown);
        history.mark(1, 20);
        note(&mut history, "/w/a", Writer::Job, 21);
        assert_eq!(author(&history, "/w/a", 21), Author::Job);
    }
}

#[test]
fn a_torn_file_is_read_up_to_the_power_cut() {
    let state = tempfile::tempdir().expect("a directory");
    let mut journal = Journal::new(state.path(), 7, history());
    journal.change(|history| history.mark(1, 10 * SECOND));
    for path in ["/w/stored", "/w/torn"] {
        let line = journal.history.note(Path::new(path), false, Writer::Job, 20 * SECOND);
        journal.push(line);
    }
    journal.write();
    let bytes = fs::read(journal.path()).expect("read");
    fs::write(journal.path(), &bytes[..bytes.len() - 5]).expect("written");
    let mut history = Journal::load(state.path(), 7).history;
    history.stop_at_boot(30 * SECOND);
    let at = |path, seconds: i64| author(&history, path, seconds * SECOND);
    assert_eq!([at("/w/stored", 21), at("/w/stored", 31)], [Author::Job, Author::Both]);
    assert_eq!([at("/w/torn", 20), at("/w/torn", 31)], [Author::Blind, Author::Other]);
    assert_eq!([at("/w/torn", 15), at("/w/torn", 9)], [Author::Unknown, Author::Blind]);
}

const NO_WATCH: &str = "it needs root and a recent fanotify";

/// A directory on a watched file system, or `None` without the rights for that.
fn watched() -> Option<(tempfile::TempDir, Group)> {
    let top = tempfile::tempdir_in("/dev/shm").ok()?;
    let mut group = Group::new().ok()?;
    group.watch(mount_of(&fanotify::mounts(), top.path())?).ok()?;
    Some((top, group))
}

fn shell(directory: &Path, script: &str) {
    let status = Command::new("sh").args(["-ec", script]).current_dir(directory).status();
    assert!(status.expect("started").success());
}

#[test]
fn the_kernel_names_the_cgroup_of_a_process_that_has_been_reaped() {
    let Some((top, mut group)) = watched() else { return skip(NO_WATCH) };
    shell(top.path(), "echo >a; mv a b; mkdir c d; chmod 700 c; echo >d/e; rm -r d; : >>b");
    let batch = group.read(|path| path.starts_with(top.path()) && path != top.path());
    assert!(!batch.is_incomplete);
    let own = crate::host::sys::pidfd_open(std::process::id().cast_signed());
    let own = crate::host::sys::cgroup_of(own.expect("a pidfd").as_fd());
    assert!(own.is_some() && batch.events.iter().all(|it| it.cgroup == own));
    let describe = |it: &Event| {
        let name = it.path.strip_prefix(top.path()).expect("inside").display();
        format!("{name}{}{}", if it.is_tree { "/" } else { "" }, if it.is_close { "?" } else { "" })
    };
    let seen: std::collections::BTreeSet<_> = batch.events.iter().map(describe).collect();
    assert_eq!(Vec::from_iter(seen), ["a", "b", "b?", "c", "d", "d/"]);
    let (old, new) = (top.path().join("a"), top.path().join("b"));
    assert!(batch.events.iter().any(|it| it.path == new && it.from.contains(&old)));
}

#[test]
fn a_btrfs_subvolume_is_watched_through_its_top_level() {
    let top = tempfile::tempdir().expect("a directory");
    let run = |script| Command::new("sh").args(["-ec", script]).current_dir(&top).output();
    let mount = "mkdir m; truncate -s 120M disk; mkfs.btrfs disk; mount -o loop disk m; \
                 btrfs subvolume create m/@; umount m; mount -o loop,subvol=@ disk m";
    if !run(mount).is_ok_and(|it| it.status.success()) {
        return skip("it needs root and btrfs-progs");
    }
    let file = top.path().join("m/a");
    let watch = || {
        let mut group = Group::new()?;
        group.watch(mount_of(&fanotify::mounts(), &file).expect("a mount"))?;
        fs::write(&file, "x")?;
        anyhow::Ok(group.read(|_| true).events)
    };
    let events = watch();
    run("umount -l m").expect("started");
    assert!(events.expect("watched").iter().any(|it| it.path == file));
}

#[test]
fn a_mount_reveals_the_threads_that_use_it() {
    let Some((top, _)) = watched() else { return skip(NO_WATCH) };
    let users = MountUsers::new([top.path().to_owned()].into_iter()).expect("a group");
    fs::write(top.path().join("a"), "x").expect("written");
    assert!(users.threads().contains(&nix::unistd::gettid().as_raw()));
}

#[test]
fn a_write_back_is_the_work_of_its_job_and_a_restart_loses_nothing() {
    let Some((top, _)) = watched() else { return skip(NO_WATCH) };
    let (state, tops) = (tempfile::tempdir().expect("a directory"), [top.path().to_owned()]);
    let (recorder, jobs) = (Recorder::new(state.path()), [record(7, 0), record(8, 0)]);
    let checkpoint =
        Stored { number: 1, taken: crate::host::time::now_rfc3339(), ..Stored::default() };
    // Without a reader, the last events are still queued at the restart.
    recorder.0.has_reader.store(true, Ordering::Relaxed);
    for job in &jobs {
        recorder.mark(job, (Instance { job: job.job, restarts: 0 }, 0), &tops, &[]);
    }
    let write = |name| fs::write(top.path().join(name), "x").expect("written");
    let guard = recorder.on_behalf_of(&jobs[0], top.path(), Purpose::WriteBack);
    ["result", "both"].into_iter().for_each(write);
    drop(guard);
    ["thesis", "both"].into_iter().for_each(write);
    let authors = |recorder: &Recorder, job| {
        let writes = recorder.since(job, &checkpoint, top.path()).expect("recorded");
        ["result", "both", "thesis"].map(|name| writes.of(Path::new(name), (0, 0)))
    };
    let restarted = Recorder::new(state.path());
    let group = recorder.0.state.lock().group.take();
    restarted.load(group);
    assert_eq!(authors(&restarted, &jobs[0]), [Author::Job, Author::Both, Author::Other]);
    assert_eq!(authors(&restarted, &jobs[1]), [Author::Other; 3]);
    assert!(restarted.since(&jobs[0], &checkpoint, Path::new("/proc")).is_none());
    restarted.tidy(|job, _| job == 7);
    assert!(restarted.0.state.lock().group.is_none(), "without a run, nothing is watched");
    assert_eq!(fs::read_dir(state.path().join(DIR)).expect("listed").count(), 1);
}

#[test]
fn a_lost_job_keeps_its_history_only_for_a_restore_or_a_write_back() {
    let lost = record(7, 0).in_state(JobState::Lost);
    assert!(needs_history(&record(7, 0)) && !needs_history(&lost));
    let mut saved = lost.clone();
    saved.checkpoints.last = Some(Stored::default());
    assert!(needs_history(&saved));
    let copy = Carried { copy_on: Some(1), ..Carried::new(Path::new("/w"), 0, false) };
    assert!(needs_history(&JobRecord { carried: vec![copy], ..lost }));
}

#[test]
fn a_daemon_that_was_stopped_has_missed_events() {
    let state = tempfile::tempdir().expect("a directory");
    let mut journal = Journal::new(&state.path().join(DIR), 7, history());
    note(&mut journal.history, "/w/a", Writer::Job, 5);
    journal.change(|it| (it.head.boot, it.head.mounts) = (Some(boot_id()), vec!["/none".into()]));
    let recorder = Recorder::new(state.path());
    recorder.load(None);
    assert_eq!(author(&recorder.0.state.lock().journals[&7].history, "/w/a", 5), Author::Unknown);
}

#[test]
fn the_released_record_is_read() {
    let write = |dir: &Path| {
        let mut journal = Journal::new(dir, 7, history());
        journal.change(|it| it.mark(1, 10));
        for (path, writer) in [
            ("/w/job", Writer::Job),
            ("/w/other", Writer::Other),
            ("/w/renamed/", Writer::Job),
            ("/w/renamed/edited", Writer::Other),
        ] {
            let line = journal.history.note(Path::new(path), path.ends_with('/'), writer, 11);
            journal.push(line);
        }
        journal.write();
    };
    holon_simkit::samples::check("writes", write, |dir| {
        let loaded = Journal::load(dir, 7).history;
        let mut expected = history();
        expected.mark(1, 10);
        assert_eq!(loaded.head, expected.head);
        let paths = ["/w/job", "/w/other", "/w/renamed/moved", "/w/renamed/edited"];
        let authors = [Author::Job, Author::Other, Author::Job, Author::Both];
        assert_eq!(paths.map(|path| author(&loaded, path, 12)), authors);
    });
}
