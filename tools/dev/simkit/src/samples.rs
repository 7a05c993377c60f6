//! Tests of stored formats, against the files that each release has written.
//! `docs/internals/releases.md` explains how to add those of a new release.

use std::fs;
use std::path::{Path, PathBuf};

/// Names a directory in which [`check`] also saves what this version writes.
const SAVE: &str = "SAVE_SAMPLES";

/// The directories of `tools/holond/tests/released` whose names start with `prefix`, sorted.
pub fn released(prefix: &str) -> Vec<PathBuf> {
    let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../holond/tests/released");
    let entries = fs::read_dir(top).expect("the samples").map(|it| it.expect("an entry"));
    let wanted = entries.filter(|it| it.file_name().to_string_lossy().starts_with(prefix));
    let mut all: Vec<_> = wanted.map(|it| it.path()).filter(|it| it.is_dir()).collect();
    all.sort();
    all
}

/// A writable copy of a sample.
pub fn copy_of(sample: &Path) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    copy(sample, dir.path());
    dir
}

/// Keeps only what git does: the names and the content of files.
fn copy(from: &Path, to: &Path) {
    for entry in fs::read_dir(from).expect("a directory").map(|it| it.expect("an entry")) {
        let (from, target) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy(&from, &target);
        } else {
            fs::create_dir_all(to).expect("created");
            fs::write(target, fs::read(from).expect("read")).expect("written");
        }
    }
}

/// Lets `write` fill an empty directory with the product's code. Then calls `read` with a copy of
/// that, and with a copy of each release's sample of this name.
pub fn check(name: &str, write: impl FnOnce(&Path), read: impl Fn(&Path)) {
    let own = tempfile::tempdir().expect("a directory");
    write(own.path());
    let mut all: Vec<_> = released("files-").iter().map(|it| it.join(name)).collect();
    all.retain(|it| it.exists());
    if let Some(top) = std::env::var_os(SAVE) {
        let saved = Path::new(&top).join(name);
        assert!(saved.is_absolute(), "{SAVE} must be an absolute path");
        assert!(!saved.exists(), "{} exists already", saved.display());
        copy(own.path(), &saved);
        all.push(saved);
    }
    assert!(!all.is_empty(), "no release has a sample named {name}; make it with {SAVE}");
    for sample in [own.path()].into_iter().chain(all.iter().map(PathBuf::as_path)) {
        println!("reading {}", sample.display());
        read(copy_of(sample).path());
    }
}
