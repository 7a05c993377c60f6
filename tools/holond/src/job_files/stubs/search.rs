//! Finds the directories in which a job's programs look for files that are usually not there. If
//! such a directory were a stub, starting any command or Python interpreter would wait.

use crate::host::rights;
use crate::job_files::candidate::Candidate;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The variables that hold a directory, or a list of them.
const VARIABLES: [&str; 10] = [
    "PATH=",
    "LD_LIBRARY_PATH=",
    "LIBRARY_PATH=",
    "CPATH=",
    "PYTHONPATH=",
    "PERL5LIB=",
    "HOME=",
    "XDG_RUNTIME_DIR=",
    // A shell checks these two when it starts.
    "PWD=",
    "OLDPWD=",
];
const DIRECTORIES_MAX: usize = 256;

/// Those that exist for an ordinary job, and their ancestors. The paths are canonical and sorted.
pub(crate) fn searched(job: &Candidate) -> Vec<PathBuf> {
    let programs = job.pids().into_iter().flatten();
    let environments = programs.flat_map(|pid| fs::read(format!("/proc/{pid}/environ")));
    let named: BTreeSet<_> = environments.flat_map(|it| named_in(&it)).collect();
    let account = &job.record.account;
    let resolve = || {
        let all = in_home(Path::new(&account.home)).chain(named).take(DIRECTORIES_MAX);
        // A symbolic link on the way has to be found too.
        let resolved = with_ancestors(all).into_iter().flat_map(fs::canonicalize);
        Ok(with_ancestors(resolved.filter(|it| it.is_dir())).into_iter().collect())
    };
    // Without them, the job only waits sooner.
    rights::as_user(account, resolve).unwrap_or_default()
}

pub(super) fn named_in(environment: &[u8]) -> Vec<PathBuf> {
    let entries = environment.split(|byte| *byte == 0);
    let values =
        entries.filter_map(|it| VARIABLES.iter().find_map(|name| it.strip_prefix(name.as_bytes())));
    let paths = values.flat_map(|value| std::env::split_paths(OsStr::from_bytes(value)));
    paths.filter(|path| super::check_path(path).is_ok()).take(DIRECTORIES_MAX).collect()
}

fn in_home(home: &Path) -> impl Iterator<Item = PathBuf> {
    let libraries = fs::read_dir(home.join(".local/lib")).into_iter().flatten().flatten();
    let pythons = libraries.filter(|it| it.file_name().as_bytes().starts_with(b"python"));
    let fixed = [".config", ".local/bin", ".local/lib", "bin"].map(|name| home.join(name));
    fixed.into_iter().chain(pythons.map(|it| it.path().join("site-packages")))
}

pub(super) fn with_ancestors(paths: impl Iterator<Item = PathBuf>) -> BTreeSet<PathBuf> {
    let mut all = BTreeSet::new();
    paths.for_each(|path| all.extend(path.ancestors().map(PathBuf::from)));
    all
}
