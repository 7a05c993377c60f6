//! Test results, recorded per commit and guest kernel so that a long run can be done in parts.
//!
//! The file has one JSON object per line and is only ever appended to: a later pass does not erase
//! an earlier failure.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::saved;
use crate::image::{self, Kernel};
use crate::node::accelerator::{self, Accelerator};
use crate::place::{self, Key};
use crate::process;
use crate::support::soak;

/// The outcome of one run of one test.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Record {
    pub name: String,
    /// Host checks have no seed.
    pub seed: Option<u64>,
    /// How many cases passed. Only `unit` has more than one.
    pub passed: usize,
    /// One entry per case that failed.
    pub failures: Vec<String>,
    /// The cases that the host lacks a facility for, with the reasons. They are not in `passed`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skips: Vec<String>,
    pub seconds: f64,
}

/// The records of one commit.
pub(super) struct Past {
    pub commit: String,
    pub records: Vec<Record>,
}

impl Past {
    pub(super) fn short(&self) -> &str {
        self.commit.get(..8).unwrap_or(&self.commit)
    }
}

/// The result file of one version of the source.
#[derive(Debug)]
pub(super) struct Results {
    pub path: PathBuf,
    repo: PathBuf,
    version: String,
    /// The files of earlier commits whose passes count for this one too, oldest first.
    inherited: Vec<PathBuf>,
}

impl Results {
    /// The file for the repository as it is now. Fails if that is not a Git checkout.
    pub(super) fn of_checkout() -> Result<Self> {
        Self::new(&place::repo(), &directory()?, image::kernel())
    }

    pub(super) fn new(repo: &Path, dir: &Path, kernel: Kernel) -> Result<Self> {
        let version = version(repo)?;
        fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
        let variant = (soak::is_on(), accelerator::chosen() == Accelerator::Kvm);
        let path = dir.join(file_name(&version, kernel, image::has_slab_debug(), variant));
        Ok(Self { path, repo: repo.to_owned(), version, inherited: Vec::new() })
    }

    /// Lets the passes of the commits from `first` on count for this version.
    pub(super) fn inheriting(mut self, first: &str) -> Result<Self> {
        let name = self.path.file_name().unwrap_or_default().to_string_lossy();
        let variant = name.strip_prefix(&self.version).unwrap_or_default();
        let earlier = commits(&self.repo, first)?.into_iter().filter(|it| *it != self.version);
        self.inherited = earlier.map(|it| self.path.with_file_name(it + variant)).collect();
        Ok(self)
    }

    /// Whether the source is still the version that these results belong to.
    pub(super) fn is_current(&self) -> bool {
        version(&self.repo).is_ok_and(|now| now == self.version)
    }

    /// All records of this version, and those of each other test that has passed at its last
    /// commit. One that has failed there has to run again.
    pub(super) fn read(&self) -> Result<Vec<Record>> {
        let mut all = read(&self.path)?;
        let test = |record: &Record| (record.name.clone(), record.seed);
        let mut decided = HashSet::<_>::from_iter(all.iter().map(test));
        for path in self.inherited.iter().rev() {
            let records = saved::with_recorded(&self.repo, path)?;
            let (passed, failed): (Vec<_>, Vec<_>) =
                records.into_iter().partition(|it| it.failures.is_empty());
            decided.extend(failed.iter().map(test));
            all.extend(passed.into_iter().filter(|it| decided.insert(test(it))));
        }
        Ok(all)
    }

    /// Appends records in one write, so that concurrent runs do not mix their lines.
    pub(super) fn append(&self, records: &[Record]) -> Result<()> {
        let lines = lines(records)?;
        let file = File::options().create(true).append(true).open(&self.path);
        file.and_then(|mut file| file.write_all(lines.as_bytes()))
            .with_context(|| format!("write {}", self.path.display()))
    }
}

/// The content of a file with these records.
pub(super) fn lines(records: &[Record]) -> Result<String> {
    records.iter().map(|record| Ok(serde_json::to_string(record)? + "\n")).collect()
}

/// Where the results are kept.
pub(super) fn directory() -> Result<PathBuf> {
    Ok(place::cache()?.join("results"))
}

/// A damaged line is an error, because it may have been a failure.
pub(super) fn read(path: &Path) -> Result<Vec<Record>> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        other => other.with_context(|| format!("read {}", path.display()))?,
    };
    let parse = |(number, line)| {
        serde_json::from_str(line).with_context(|| {
            format!("line {number} of {} is damaged; repair or delete it", path.display())
        })
    };
    (1..).zip(text.lines()).map(parse).collect()
}

/// The records of each commit from `first` to the checked-out one. Runs that have turned slab
/// debugging off do not count. The demo and the kernels with lockdep never have it.
pub(super) fn since(repo: &Path, dir: &Path, first: &str, kernel: Kernel) -> Result<Vec<Past>> {
    let past = |commit: String| {
        let mut records = Vec::new();
        for (slab, variant) in [true, false].into_iter().flat_map(|it| VARIANTS.map(|to| (it, to)))
        {
            let path = dir.join(file_name(&commit, kernel, slab, variant));
            let all = saved::with_recorded(repo, &path)?;
            records.extend(
                all.into_iter().filter(|it| slab || kernel.has_lockdep() || it.name == super::DEMO),
            );
        }
        Ok(Past { commit, records })
    };
    commits(repo, first)?.into_iter().map(past).collect()
}

/// Whether a run has `--soak`, and whether it has KVM.
const VARIANTS: [(bool, bool); 4] = [(false, false), (false, true), (true, false), (true, true)];

/// A pass with fewer rounds or fewer checks must not count for a run with more.
fn file_name(version: &str, kernel: Kernel, slab: bool, (soak, kvm): (bool, bool)) -> String {
    let words = [(slab, "-slab"), (soak, "-soak"), (kvm, "-kvm")];
    let words = String::from_iter(words.into_iter().filter_map(|(is, word)| is.then_some(word)));
    format!("{version}-{}{words}.jsonl", kernel.word())
}

fn git(repo: &Path, args: &[&str]) -> Result<String> {
    process::output(Command::new("git").arg("--no-optional-locks").current_dir(repo).args(args))
}

/// The commits from `first` to the checked-out one, in this order.
pub(super) fn commits(repo: &Path, first: &str) -> Result<Vec<String>> {
    git(repo, &["merge-base", "--is-ancestor", first, "HEAD"])
        .with_context(|| format!("{first} is not an ancestor of the checked-out commit"))?;
    let own = git(repo, &["rev-parse", &format!("{first}^{{commit}}")])?;
    let later = git(repo, &["rev-list", "--reverse", "--ancestry-path", &format!("{first}..")])?;
    Ok(own.lines().chain(later.lines()).map(str::to_owned).collect())
}

/// The commit, followed by a digest of the uncommitted changes if there are any.
fn version(repo: &Path) -> Result<String> {
    let git = |args: &[&str]| git(repo, args);
    let commit = git(&["rev-parse", "HEAD"])?.trim().to_owned();
    let diff = git(&["diff", "--no-ext-diff", "--binary", "HEAD"])?;
    let untracked = git(&["ls-files", "-z", "--others", "--exclude-standard"])?;
    if diff.is_empty() && untracked.is_empty() {
        return Ok(commit);
    }
    let mut key = Key::default();
    key.add(diff);
    for file in untracked.split_terminator('\0') {
        key.add(file).add_tree(&repo.join(file))?;
    }
    Ok(format!("{commit}+{}", key.finish()))
}

#[cfg(test)]
pub(super) mod tests {
    use tempfile::TempDir;

    use super::*;

    /// Commits a file to the repository `repo` in `dir`.
    pub(in crate::test) fn commit(dir: &TempDir, content: &str) -> PathBuf {
        let repo = dir.path().join("repo");
        fs::create_dir_all(&repo).expect("created");
        fs::write(repo.join("file"), content).expect("written");
        let script = "git init -q && git add . && git -c user.name=test -c commit.gpgsign=false \
                      -c user.email=test@example.org commit -q -m test";
        process::output(Command::new("sh").current_dir(&repo).args(["-c", script])).expect("git");
        repo
    }

    #[test]
    fn each_commit_kernel_and_uncommitted_change_has_its_own_results() {
        let dir = tempfile::tempdir().expect("a directory");
        let repo = commit(&dir, "one");
        let open = |kernel| Results::new(&repo, dir.path(), kernel).expect("opened");
        let first = open(Kernel::Stock);
        let mut paths = vec![first.path.clone(), open(Kernel::Debug).path];
        assert!(first.is_current());
        for (file, content) in [("file", "two"), ("new", "a"), ("new", "b")] {
            fs::write(repo.join(file), content).expect("written");
            assert!(!first.is_current());
            paths.push(open(Kernel::Stock).path);
        }
        commit(&dir, "two");
        paths.push(open(Kernel::Stock).path);
        paths.sort();
        paths.dedup();
        assert_eq!(paths.len(), 6);
    }

    pub(in crate::test) fn record(name: &str, passes: bool) -> Record {
        let (passed, failures) = (passes.into(), Vec::from_iter((!passes).then(String::new)));
        Record {
            name: name.into(),
            seed: Some(1),
            passed,
            failures,
            skips: Vec::new(),
            seconds: 1.,
        }
    }

    #[test]
    fn a_commit_inherits_only_the_passes_that_are_their_tests_last_result() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let run = |content, runs: &[(&str, bool)]| {
            let results = Results::new(&commit(&dir, content), dir.path(), Kernel::Stock)?;
            results.append(&Vec::from_iter(runs.iter().map(|(name, it)| record(name, *it))))?;
            anyhow::Ok(results)
        };
        run("zero", &[("too old", true)])?;
        let first = run("one", &[("kept", true), ("broken", true), ("fixed", false)])?.version;
        run("two", &[("broken", false), ("broken", true), ("fixed", true), ("again", true)])?;
        let last = run("three", &[("again", false)])?.inheriting(&first)?;
        let expected = [record("again", false), record("fixed", true), record("kept", true)];
        assert_eq!(last.read()?, expected);
        assert!(last.inheriting("no-such-commit").is_err());
        Ok(())
    }

    #[test]
    fn only_a_kernel_with_lockdep_counts_without_slab_debugging() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let repo = commit(&dir, "one");
        for (kernel, count) in [(Kernel::Stock, 0), (Kernel::Linux7_0, 1)] {
            let path = dir.path().join(file_name(&version(&repo)?, kernel, false, VARIANTS[0]));
            fs::write(path, serde_json::to_string(&record("drain", true))?)?;
            assert_eq!(since(&repo, dir.path(), "HEAD", kernel)?[0].records.len(), count);
        }
        Ok(())
    }

    #[test]
    fn a_damaged_line_is_reported() {
        let dir = tempfile::tempdir().expect("a directory");
        let results = Results::new(&commit(&dir, "one"), dir.path(), Kernel::Stock).expect("new");
        fs::write(&results.path, "{\"name\":\"dra").expect("written");
        assert!(results.read().expect_err("damaged").to_string().starts_with("line 1 of"));
    }
}
