//! Files that other programs have open, and disks with little room.

use crate::rig::{as_user, chmod, mount, names, with_mounts, Rig};
use holon_filetree::{Capacity, Change, Error, New, Options, Problem, Transaction};
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::FileExt;
use std::process::Command;

const MIB: usize = 1 << 20;

fn edit(rig: &Rig, transaction: &mut Transaction, path: &str, at: usize, bytes: &[u8]) -> Change {
    let staged = transaction.edit(path.as_ref(), &rig.stat(path)).expect("staged");
    transaction.write(staged, at as u64, bytes).expect("written");
    rig.change(path, New::File(staged))
}

fn open(rig: &Rig, path: &str) -> File {
    File::options().append(true).open(rig.top.join(path)).expect("opened")
}

/// Runs a test with the top, and perhaps the store, on file systems of these sizes.
fn on_disks(top: &str, store: Option<&str>, test: impl FnOnce(&Rig)) {
    with_mounts(|outer| {
        let base = outer.top.with_file_name("disk");
        mount(&base, top);
        store.iter().for_each(|size| mount(&base.join("kept"), size));
        test(&Rig::new(&base));
    });
}

fn is_full<T>(result: &Result<T, Error>) -> bool {
    matches!(result, Err(Error::Io { cause, .. }) if cause.kind() == ErrorKind::StorageFull)
}

#[test]
fn a_writer_goes_on_behind_an_append_and_behind_a_longer_replacement() {
    for options in [Options::all_or_nothing(), Options::per_entry()] {
        as_user(|rig| {
            let all = ["edited", "replaced"];
            all.into_iter().for_each(|it| rig.write(it, "first\n"));
            let mut transaction = rig.begin(options);
            let changes = vec![
                edit(rig, &mut transaction, "edited", 6, b"job\n"),
                rig.file(&mut transaction, "replaced", "first\njob\n"),
            ];
            let writers = all.map(|it| open(rig, it));
            let outcome = transaction.commit(changes).expect("committed");
            assert!(outcome.is_complete(), "{outcome:?}");
            writers.iter().for_each(|mut it| it.write_all(b"later\n").expect("written"));
            assert_eq!(all.map(|it| rig.read(it)), ["first\njob\nlater\n"; 2]);
            let id = outcome.kept.expect("kept");
            assert_eq!(all.map(|it| rig.previous(&id, it)), ["first\n"; 2]);
        });
    }
}

#[test]
fn a_file_with_a_writer_may_be_renamed_but_not_displaced() {
    for options in [Options::all_or_nothing(), Options::per_entry()] {
        as_user(|rig| {
            let all = ["removed", "replaced", "rotated", "locked"];
            all.into_iter().for_each(|it| rig.write(it, "old"));
            let (writers, mut transaction) = (all.map(|it| open(rig, it)), rig.begin(options));
            transaction.disregard_writers(rig.stat("locked").identity);
            let mut changes = vec![
                rig.file(&mut transaction, "replaced", "new"),
                rig.change("rotated.1", New::Existing("rotated".into(), rig.stat("rotated"))),
            ];
            changes.extend(["removed", "rotated", "locked"].map(|it| rig.change(it, New::Removed)));
            let outcome = transaction.commit(changes).expect("committed");
            let in_use = ["removed", "replaced"].map(|it| (it.into(), Problem::InUse));
            assert_eq!(outcome.problems, in_use);
            writers.iter().for_each(|mut it| it.write_all(b"!").expect("written"));
            let rotated = if options.is_all_or_nothing { "rotated" } else { "rotated.1" };
            assert_eq!(["removed", "replaced", rotated].map(|it| rig.read(it)), ["old!"; 3]);
            assert_eq!(rig.find("locked").is_some(), options.is_all_or_nothing);
        });
    }
}

#[test]
fn a_new_writer_is_found_where_there_are_no_leases() {
    holon_simkit::needs_root!();
    // Only the owner of a file gets a lease.
    let (foreign, all) = (tempfile::tempdir().expect("a directory"), ["first", "gone", "out"]);
    chmod(foreign.path(), 0o777);
    for path in all.map(|it| foreign.path().join(it)) {
        fs::write(&path, "old").expect("written");
        chmod(&path, 0o666);
    }
    as_user(|rig| {
        let take = |it| fs::rename(foreign.path().join(it), rig.top.join(it));
        all.into_iter().try_for_each(take).expect("renamed");
        let mut transaction = rig.begin(Options::per_entry());
        let changes = vec![rig.change("gone", New::Removed), rig.file(&mut transaction, "out", "")];
        // This searches for writers before there are any.
        rig.replace("first", "newer");
        let _writers = ["gone", "out"].map(|it| open(rig, it));
        let outcome = transaction.commit(changes).expect("committed");
        assert_eq!(outcome.problems, ["gone", "out"].map(|it| (it.into(), Problem::InUse)));
        assert_eq!(["gone", "out"].map(|it| rig.read(it)), ["old"; 2]);
    });
}

#[test]
fn an_append_that_does_not_fit_changes_nothing_now_or_later() {
    on_disks("46m", Some("8m"), |rig| {
        ["log", "input"].into_iter().for_each(|it| rig.write(it, it));
        let mut transaction = rig.begin(Options::all_or_nothing());
        let log = edit(rig, &mut transaction, "log", 3, &vec![1; 30 * MIB]);
        assert!(is_full(&transaction.commit(vec![log, rig.change("input", New::Removed)])));
        assert!(rig.store.recover(None).expect("recovered").is_empty());
        assert_eq!(["log", "input"].map(|it| rig.read(it)), ["log", "input"]);
        assert_eq!((names(&rig.top).len(), names(&rig.kept).len()), (2, 0));

        // A caller that knows its writes finds out before it makes any.
        let mut transaction = rig.begin(Options::all_or_nothing());
        let staged = transaction.edit("log".as_ref(), &rig.stat("log")).expect("staged");
        let mut check = |len| transaction.check_room([(staged, 3..len as u64)].into_iter());
        assert!(check(20 * MIB).is_ok() && is_full(&check(30 * MIB)));
    });
}

#[test]
fn a_commit_that_fills_the_disk_goes_back() {
    on_disks("12m", None, |rig| {
        ["a-log", "input", "sparse"].into_iter().for_each(|it| rig.write(it, it));
        // No check foresees what it takes to fill a hole.
        open(rig, "sparse").set_len(16 << 20).expect("extended");
        let all = || ["a-log", "input", "sparse"].map(|it| (rig.read(it), rig.stat(it).modified));
        let (before, mut transaction) = (all(), rig.begin(Options::all_or_nothing()));
        let changes = vec![
            edit(rig, &mut transaction, "a-log", 2, b"longer"),
            edit(rig, &mut transaction, "sparse", MIB, &vec![1; 7 * MIB]),
            rig.change("input", New::Removed),
        ];
        let result = transaction.commit(changes);
        assert!(is_full(&result) && format!("{result:?}").contains("sparse"), "{result:?}");
        assert!(all() == before && rig.stat("sparse").space < 1 << 20);
        assert_eq!((names(&rig.top).len(), names(&rig.kept).len()), (3, 0));
    });
}

/// Overwrites a file that may share its blocks with a copy, with room for staging it but not for
/// another version. That must succeed or change nothing, and leave nothing behind.
fn overwrite_on_a_nearly_full(kind: &str, fits: bool) {
    with_mounts(|outer| {
        let base = outer.top.parent().expect("a parent");
        let sh = |script: &str| {
            let output = Command::new("sh").args(["-ec", script]).current_dir(base).output();
            output.expect("a shell").status.success()
        };
        if !sh(&format!("truncate -s 300M image; mkfs.{kind} -q image; mount -o loop image top")) {
            let why = format!("it needs root, mkfs.{kind} and a loop device");
            return holon_simkit::privileges::skip(&why);
        }
        let (rig, [old, new]) = (Rig::new(base), [b'o', b'n'].map(|it| vec![it; 16 * MIB]));
        rig.write("data", &old);
        assert!(sh("cp --reflink=auto top/data top/copy; sync -f top"));
        let filler = Capacity::at(&rig.top).expect("known").available - (24 << 20);
        assert!(sh(&format!("fallocate -l {filler} top/filler; sync -f top")));
        let overwrite = || {
            let mut transaction = rig.begin(Options::all_or_nothing());
            let change = edit(&rig, &mut transaction, "data", 0, &new);
            transaction.commit(vec![change])
        };
        let (before, mut result) = (names(&rig.top), overwrite());
        assert_eq!(names(&rig.top), before, "{result:?}");
        if !fits {
            assert!(is_full(&result) && names(&rig.kept).is_empty(), "{result:?}");
            assert!(rig.read("data").as_bytes() == old);
            assert!(sh("truncate -s 0 top/filler; sync -f top"));
            result = overwrite();
        }
        assert!(result.expect("committed").is_complete() && rig.read("data").as_bytes() == new);
    });
}

#[test]
fn an_overwrite_needs_no_further_room_on_ext4() {
    overwrite_on_a_nearly_full("ext4", true);
}

#[test]
fn an_overwrite_that_fills_xfs_changes_nothing() {
    overwrite_on_a_nearly_full("xfs", false);
}

#[test]
fn an_overwrite_that_would_fill_btrfs_changes_nothing() {
    overwrite_on_a_nearly_full("btrfs", false);
}

#[test]
fn a_renamed_edit_that_does_not_fit_is_refused_before_it_fills_the_disk() {
    on_disks("12m", None, |rig| {
        rig.write("data", vec![1; 8 * MIB]);
        let mut transaction = rig.begin(Options::all_or_nothing());
        let new = edit(rig, &mut transaction, "data", 0, b"n").new;
        let changes = vec![rig.change("moved", new), rig.change("data", New::Removed)];
        let result = transaction.commit(changes);
        // The kernel's error would have a number.
        let is_foreseen =
            matches!(&result, Err(Error::Io { cause, .. }) if cause.raw_os_error().is_none());
        assert!(is_full(&result) && is_foreseen, "{result:?}");
        assert_eq!(names(&rig.top), ["data"]);
    });
}

#[test]
fn one_byte_of_a_large_file_takes_little_room_and_can_be_restored() {
    on_disks("56m", None, |rig| {
        let (old, path) = (vec![b'o'; 30 * MIB], rig.top.join("data"));
        rig.write("data", &old);
        let change = |options| {
            let mut transaction = rig.begin(options);
            let change = edit(rig, &mut transaction, "data", MIB, b"n");
            transaction.commit(vec![change])
        };
        assert!(is_full(&change(Options { keeps_whole: true, ..Options::all_or_nothing() })));
        let outcome = change(Options::all_or_nothing()).expect("committed");
        assert!(outcome.is_complete() && fs::read(&path).expect("read")[MIB] == b'n');
        let kept = rig.store.list().expect("listed").remove(0);
        assert!(kept.files == 1 && kept.bytes < 1 << 20, "{kept:?}");

        let restore = |into| rig.store.restore(&kept.id, into, &[], true).expect("restored");
        let other = rig.top.with_file_name("other");
        mount(&other, "32m");
        assert!(restore(&other).is_complete() && restore(&rig.top).is_complete());
        assert!([&other.join("data"), &path].iter().all(|it| fs::read(it).expect("read") == old));

        // The rest of that version is gone once the file changes.
        File::options().write(true).open(&path).and_then(|it| it.write_at(b"u", 0)).expect("done");
        assert_eq!(restore(&rig.top).problems, [("data".into(), Problem::Conflict)]);
    });
}

#[test]
fn the_links_of_a_file_are_kept_and_restored_as_one() {
    on_disks("12m", Some("8m"), |rig| {
        rig.write("file", vec![1; 5 * MIB]);
        let links = Vec::from_iter((0..12).map(|it| format!("link{it}")));
        let link = |name: &String| fs::hard_link(rig.top.join("file"), rig.top.join(name));
        links.iter().try_for_each(link).expect("linked");
        let changes = links.iter().map(|it| rig.change(it, New::Removed)).collect();
        let outcome = rig.begin(Options::all_or_nothing()).commit(changes).expect("committed");
        assert!(outcome.is_complete() && outcome.leftover.is_none(), "{outcome:?}");
        let kept = rig.store.list().expect("listed").remove(0);
        assert_eq!((kept.files, kept.bytes), (12, 5 << 20));
        assert!(rig.store.restore(&kept.id, &rig.top, &[], false).expect("done").is_complete());
        assert_eq!(rig.stat("link0").identity, rig.stat("link11").identity);
    });
}
