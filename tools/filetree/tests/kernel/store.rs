//! Kept versions and recovery.

use crate::rig::{as_user, mount, names, with_mounts, Rig};
use holon_filetree::{Error, New, Options, Problem, Retention};
use std::fs;
use std::time::Duration;

#[test]
fn restoring_overwrites_only_on_request_and_keeps_that_too() {
    as_user(|rig| {
        rig.write("a/file", "first");
        let id = rig.replace("a/file", "second");
        let listed = rig.store.list().expect("listed");
        assert_eq!((&listed[0].id, listed[0].files, listed[0].job), (&id, 1, Some(7)));
        assert_eq!(listed[0].origin, Some(rig.origin()));
        let outcome = rig.store.restore(&id, &rig.top, &[], false).expect("restored");
        assert_eq!(outcome.problems, [("a/file".into(), Problem::Conflict)]);
        assert_eq!(rig.read("a/file"), "second");
        let outcome = rig.store.restore(&id, &rig.top, &["a".into()], true).expect("restored");
        assert_eq!(rig.read("a/file"), "first");
        assert_eq!(rig.previous(&outcome.kept.expect("kept"), "a/file"), "second");
        fs::remove_dir_all(rig.top.join("a")).expect("removed");
        assert!(rig.store.restore(&id, &rig.top, &[], false).expect("restored").is_complete());
        assert_eq!(rig.read("a/file"), "first");
        rig.store.free(&id).expect("freed");
        for id in [&id, "..", ""] {
            assert!(matches!(rig.store.free(id), Err(Error::Unknown(_))), "{id}");
        }
    });
}

#[test]
fn expiry_takes_the_oldest_but_not_what_was_just_promised() {
    as_user(|rig| {
        rig.write("file", "0");
        let ids = ["1", "2", "3"].map(|it| rig.replace("file", it));
        let expire = |bytes, promised| {
            let expired = rig.store.expire(&Retention { bytes, promised, ..Retention::DEFAULT });
            Vec::from_iter(expired.expect("expired").into_iter().map(|it| it.id))
        };
        assert!(expire(0, Retention::DEFAULT.promised).is_empty());
        assert_eq!(expire(rig.store.list().expect("listed")[2].bytes, Duration::ZERO), ids[..2]);
        fs::rename(rig.kept.join(&ids[2]), rig.kept.join("1000")).expect("renamed");
        // It began long ago, but has only just ended.
        assert!(expire(u64::MAX, Retention::DEFAULT.promised).is_empty());
        let size = fs::File::open(rig.kept.join("1000/size")).expect("opened");
        size.set_modified(std::time::UNIX_EPOCH).expect("changed");
        assert_eq!(expire(u64::MAX, Retention::DEFAULT.promised), ["1000"]);
    });
}

#[test]
fn entries_of_the_previous_release_can_be_restored() {
    as_user(|rig| {
        rig.write("../earlier/444-1700000000123/a/file", "old");
        let store = rig.store.clone().with_earlier(&rig.top.with_file_name("earlier"));
        let kept = store.list().expect("listed").remove(0);
        assert_eq!((kept.job, kept.time, kept.files), (Some(444), (1_700_000_000, 123_000_000), 1));
        assert!(store.restore(&kept.id, &rig.top, &[], false).expect("restored").is_complete());
        assert_eq!(rig.read("a/file"), "old");
        store.free(&kept.id).expect("freed");
        assert_eq!(store.list().expect("listed"), []);
    });
}

#[test]
fn a_deposit_counts_only_when_it_is_finished() {
    as_user(|rig| {
        let [dropped, finished] = [(); 2].map(|()| rig.store.put(rig.origin()).expect("begun"));
        for it in [&dropped, &finished] {
            fs::write(it.path().join("file"), "lost").expect("written");
        }
        let id = finished.finish().expect("finished");
        drop(dropped);
        assert!(rig.store.recover(None).expect("recovered").is_empty());
        assert_eq!((rig.previous(&id, "file"), names(&rig.kept)), ("lost".into(), vec![id]));
    });
}

#[test]
fn recovery_ends_interrupted_transactions_in_a_renamed_top() {
    as_user(|rig| {
        rig.write("file", "old");
        let [mut staged, mut applied] = [(); 2].map(|()| rig.begin(Options::all_or_nothing()));
        rig.file(&mut staged, "file", "never");
        let change = rig.file(&mut applied, "file", "new");
        drop((staged, applied.apply(vec![change]).expect("applied")));
        let top = rig.top.with_file_name("renamed");
        fs::rename(&rig.top, &top).expect("renamed");
        assert!(rig.store.recover(None).expect("tried").iter().all(|it| it.result.is_err()));
        let mut all = rig.store.recover(Some(&top)).expect("recovered").into_iter();
        let mut next = || all.next().expect("a transaction").result.expect("ended");
        assert_eq!(next(), None);
        assert_eq!(rig.previous(&next().and_then(|it| it.kept).expect("kept"), "file"), "old");
        assert_eq!(names(&top), ["file"]);
    });
}

#[test]
fn a_commit_that_cannot_be_recovered_for_now_does_not_expire() {
    as_user(|rig| {
        rig.write("file", "old");
        let mut transaction = rig.begin(Options::all_or_nothing());
        let staged = transaction.edit("file".as_ref(), &rig.stat("file")).expect("staged");
        transaction.write(staged, 0, b"new").expect("written");
        drop(transaction.apply(vec![rig.change("file", New::File(staged))]).expect("applied"));
        // It was interrupted while going back, long ago.
        let entry = rig.kept.join("1000");
        fs::rename(rig.kept.join(names(&rig.kept).remove(0)), &entry).expect("renamed");
        fs::rename(entry.join("progress"), entry.join("undo")).expect("renamed");
        let mut uncommitted = rig.begin(Options::all_or_nothing());
        rig.file(&mut uncommitted, "other", "never");
        drop(uncommitted);
        fs::rename(rig.kept.join(names(&rig.kept).remove(1)), rig.kept.join("2000")).expect("done");
        let expire = || {
            let expired = rig.store.expire(&Retention::DEFAULT).expect("expired");
            Vec::from_iter(expired.into_iter().map(|it| it.id))
        };
        let away = rig.top.with_file_name("unmounted");
        fs::rename(&rig.top, &away).expect("renamed");
        assert_eq!(expire(), ["2000"]);
        fs::rename(&away, &rig.top).expect("renamed");
        let journal = fs::read(entry.join("journal")).expect("read");
        fs::write(entry.join("journal"), "damaged").expect("written");
        assert!(expire().is_empty());
        fs::write(entry.join("journal"), journal).expect("written");
        assert!(rig.store.recover(None).expect("recovered")[0].result.is_ok());
        assert_eq!(rig.read("file"), "old");
    });
}

#[test]
fn a_version_that_going_back_cannot_restore_does_not_expire() {
    as_user(|rig| {
        rig.write("file", "old");
        let mut transaction = rig.begin(Options::all_or_nothing());
        let change = rig.file(&mut transaction, "file", "new");
        drop(transaction.apply(vec![change]).expect("applied"));
        let id = names(&rig.kept).remove(0);
        let entry = rig.kept.join(&id);
        fs::rename(entry.join("progress"), entry.join("undo")).expect("renamed");
        rig.write("file", "new, and edited");
        assert!(rig.store.recover(None).expect("recovered")[0].result.is_ok());
        let none = Retention { age: Duration::ZERO, bytes: 0, promised: Duration::ZERO };
        assert_eq!(rig.store.expire(&none).expect("expired"), []);
        assert_eq!([rig.read("file"), rig.previous(&id, "file")], ["new, and edited", "old"]);
    });
}

#[test]
fn a_damaged_journal_deletes_nothing() {
    as_user(|rig| {
        rig.write("file", "old");
        let transaction = rig.begin(Options::all_or_nothing());
        drop(transaction.apply(vec![rig.change("file", New::Removed)]).expect("applied"));
        let id = names(&rig.kept).remove(0);
        let path = rig.kept.join(&id).join("journal");
        let journal = fs::read(&path).expect("read");
        for len in 0..journal.len() {
            fs::write(&path, &journal[..len]).expect("written");
            assert!(rig.store.recover(None).expect("tried")[0].result.is_err());
        }
        fs::write(&path, journal).expect("written");
        assert!(rig.store.recover(None).expect("recovered")[0].result.is_ok());
        assert_eq!(rig.previous(&id, "file"), "old");
    });
}

#[test]
fn versions_wait_in_the_directory_while_the_store_is_full() {
    with_mounts(|outer| {
        mount(&outer.kept, "256k");
        let rig = Rig::new(outer.top.parent().expect("a parent"));
        let old = "x".repeat(150_000);
        rig.write("file", &old);
        rig.write("../kept/filler", &old);
        let id = rig.replace("file", "new");
        for _ in 0..2 {
            let result = rig.store.recover(None).expect("tried").remove(0).result;
            assert!(result.expect("applied").expect("committed").leftover.is_some());
        }
        assert!(rig.store.list().expect("listed")[0].is_unfinished);
        fs::create_dir(rig.top.join("into")).expect("created");
        let outcome = rig.store.restore(&id, &rig.top.join("into"), &[], false);
        assert!(outcome.expect("restored").is_complete() && rig.read("into/file") == old);
        fs::remove_file(rig.kept.join("filler")).expect("removed");
        assert_eq!(rig.store.recover(None).expect("recovered").len(), 1);
        assert_eq!((rig.previous(&id, "file"), names(&rig.top).len()), (old, 2));
        assert_eq!(rig.store.files(&id).expect("listed").len(), 1);
    });
}

#[test]
fn a_directory_that_has_taken_the_name_of_an_area_is_not_deleted() {
    as_user(|rig| {
        let mut transaction = rig.begin(Options::all_or_nothing());
        transaction.create("file".as_ref()).expect("staged");
        let area = names(&rig.top).remove(0);
        rig.write("private/thesis", "text");
        fs::rename(rig.top.join(&area), rig.top.join("elsewhere")).expect("renamed");
        fs::rename(rig.top.join("private"), rig.top.join(&area)).expect("renamed");
        transaction.abort().expect("aborted");
        assert_eq!(rig.read(&format!("{area}/thesis")), "text");
    });
}
