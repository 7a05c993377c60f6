//! Copies of the recorded results in the repository, which let the tests of a release continue on
//! another host. They have the names and the format of the files in the cache.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use super::results::{self, Record};

const DIRECTORY: &str = "qemu-testbed/results";
/// Stands for the message of a failure, which has the host's paths in it.
const FAILURE: &str = "the message is on the host that ran the test";

/// The copy of the cache's file `recorded`.
fn path(repo: &Path, recorded: &Path) -> PathBuf {
    repo.join(DIRECTORY).join(recorded.file_name().unwrap_or_default())
}

/// A record as it is saved.
fn shortened(record: &Record) -> Record {
    Record {
        failures: vec![FAILURE.into(); record.failures.len()],
        seconds: (record.seconds * 10.).round() / 10.,
        ..record.clone()
    }
}

/// The records that other hosts have saved, followed by those in the cache's file `recorded`.
pub(super) fn with_recorded(repo: &Path, recorded: &Path) -> Result<Vec<Record>> {
    let (mut all, own) = (results::read(&path(repo, recorded))?, results::read(recorded)?);
    let copies = Vec::from_iter(own.iter().map(shortened));
    all.retain(|record| !copies.contains(record));
    all.extend(own);
    Ok(all)
}

/// Adds the records in `cache` for the commits from `first` on to the repository.
pub(super) fn save(repo: &Path, cache: &Path, first: &str) -> Result<()> {
    let commits = results::commits(repo, first)?;
    for dir in [cache, &repo.join(DIRECTORY)] {
        fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
    }
    for entry in fs::read_dir(cache).with_context(|| format!("read {}", cache.display()))? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        // This also leaves out runs with uncommitted changes, whose version has a suffix.
        if name.split_once('-').is_some_and(|(version, _)| commits.iter().any(|it| it == version)) {
            let all = Vec::from_iter(with_recorded(repo, &entry.path())?.iter().map(shortened));
            let copy = path(repo, &entry.path());
            fs::write(&copy, results::lines(&all)?)
                .with_context(|| format!("write {}", copy.display()))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::Kernel;
    use crate::test::results::tests::{commit, record};
    use crate::test::results::Results;

    #[test]
    fn another_host_continues_from_the_saved_results_and_keeps_them() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let (here, there) = (dir.path().join("here"), dir.path().join("there"));
        let repo = commit(&dir, "one");
        let open = |cache| Results::new(&repo, cache, Kernel::Lockdep);
        let (first, second) = (open(&here)?, open(&there)?);
        let broken = Record { failures: vec!["/home/someone".into()], ..record("broken", false) };
        first.append(&[Record { seconds: 1.0 / 3.0, ..record("kept", true) }, broken])?;
        second.append(&[record("added", true)])?;
        for cache in [&here, &here, &there] {
            save(&repo, cache, "HEAD")?;
        }
        assert!(!fs::read_to_string(path(&repo, &first.path))?.contains("someone"));

        commit(&dir, "two");
        let names = |records: &[Record]| Vec::from_iter(records.iter().map(|it| it.name.clone()));
        let empty = dir.path().join("empty");
        for cache in [&here, &empty] {
            let history = results::since(&repo, cache, "HEAD~", Kernel::Lockdep)?;
            let mut all = names(&history[0].records);
            all.sort();
            assert_eq!(all, ["added", "broken", "kept"]);
        }
        assert_eq!(names(&open(&empty)?.inheriting("HEAD~")?.read()?), ["kept", "added"]);
        Ok(())
    }

    #[test]
    fn results_of_older_commits_and_of_uncommitted_changes_are_not_saved() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let cache = dir.path().join("cache");
        let repo = commit(&dir, "one");
        let run = || Results::new(&repo, &cache, Kernel::Stock)?.append(&[record("drain", true)]);
        run()?;
        commit(&dir, "two");
        fs::write(repo.join("file"), "changed")?;
        run()?;
        save(&repo, &cache, "HEAD")?;
        assert_eq!(fs::read_dir(repo.join(DIRECTORY))?.count(), 0);
        Ok(())
    }
}
