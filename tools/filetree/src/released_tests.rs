//! A store with a finished and an interrupted transaction, as releases have written it.

use crate::entry::{Entry, AREAS, JOURNAL, PROGRESS};
use crate::journal::{Journal, Progress};
use crate::site::Place;
use crate::{earlier, Attributes, Change, Fs, New, Options, Origin, Real, Store, Transaction};
use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::path::Path;

fn open(dir: &Path) -> Store {
    let path = dir.canonicalize().expect("a path").join("kept");
    Store::open(Real::current(), &path).expect("a store")
}

/// Stages a new version of `top/file`.
fn stage(store: &Store, top: &Path, text: &str) -> (Transaction, Vec<Change>) {
    let origin = Origin { top: top.into(), job: Some(7), label: "write-back".into() };
    let mut transaction =
        Transaction::begin(store, origin, Options::all_or_nothing()).expect("begun");
    let staged = transaction.create("file".as_ref()).expect("staged");
    transaction.write(staged, 0, text.as_bytes()).expect("written");
    let file = OwnedFd::from(File::open(top.join("file")).expect("opened"));
    let old = Real::current().stat(&file.into());
    let (expected, attributes) = (old.ok().into(), Attributes::with_mode(0o644));
    (
        transaction,
        vec![Change { path: "file".into(), expected, new: New::File(staged), attributes }],
    )
}

fn write(dir: &Path) {
    let (store, work) = (open(dir), tempfile::tempdir_in("/var/tmp").expect("a directory"));
    let top = work.path().canonicalize().expect("a path");
    fs::write(top.join("file"), "first").expect("written");
    let (transaction, changes) = stage(&store, &top, "second");
    assert!(transaction.commit(changes).expect("committed").is_complete());
    let (transaction, changes) = stage(&store, &top, "third");
    drop(transaction.apply(changes).expect("applied"));
}

#[test]
fn kept_versions_and_the_journal() {
    holon_simkit::samples::check("kept", write, |dir| {
        let store = open(dir);
        let listed = store.list().expect("listed");
        let [finished, interrupted] = &listed[..] else { panic!("{listed:?}") };
        assert_eq!((finished.job, finished.files, finished.is_unfinished), (Some(7), 1, false));
        assert_eq!(finished.origin.as_ref().map(|it| &*it.label), Some("write-back"));
        let into = store.path.with_file_name("recovered");
        fs::create_dir(&into).expect("created");
        assert!(store.restore(&finished.id, &into, &[], false).expect("restored").is_complete());
        assert_eq!(fs::read_to_string(into.join("file")).expect("read"), "first");

        // The records name inodes, so a copy of them can be read but not resumed.
        assert!(interrupted.is_unfinished);
        let entry = Entry::lock(&store.directory, &interrupted.id).expect("read").expect("free");
        let areas: Vec<Place> = entry.read(AREAS).expect("valid").expect("stored");
        let (journal, progress): (Journal, Progress) = match entry.is_earlier().expect("read") {
            true => earlier::read(&entry, areas.len()).expect("valid").map(|it| (it.0, it.1)),
            false => entry.read(JOURNAL).expect("valid").zip(entry.read(PROGRESS).expect("valid")),
        }
        .expect("stored");
        assert!(journal.is_valid(areas.len()));
        let [only] = &journal.moves[..] else { panic!("there is one move") };
        let lengths = [only.old, only.new].map(|it| it.map(|stat| stat.len));
        assert_eq!((&*only.path, lengths), (Path::new("file"), [Some(6), Some(5)]));
        assert!(progress.problems.is_empty());
    });
}
