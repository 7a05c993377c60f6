//! Reads from `/proc` which files a job uses.

use crate::cluster::record::log_path;
use crate::host::tty::is_master;
use crate::job_files::candidate::Candidate;
use crate::job_files::links::is_deleted;
use crate::job_files::stubs;
use anyhow::{Context, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// How much of a command line or an environment is searched for paths.
const TEXT_LEN_MAX: u64 = 128 << 10;
/// The variables that name directories from which a program loads code at any time.
const CODE_VARIABLES: [&str; 3] = ["PYTHONPATH=", "PERL5LIB=", "LD_LIBRARY_PATH="];
/// The files in the home directory that are read when a client attaches, or a window is opened.
const SESSION_FILES: [&str; 10] = [
    ".screenrc",
    ".terminfo",
    ".inputrc",
    ".profile",
    ".bash_profile",
    ".bash_login",
    ".bash_logout",
    ".bashrc",
    ".bash_aliases",
    ".bash_history",
];

/// What the processes of a job on this node show. It is exact only if they are frozen.
#[derive(Default)]
pub(super) struct Usage {
    /// The working directories, in the order of the PIDs.
    pub(super) working: Vec<PathBuf>,
    /// The open, mapped, bound and watched files, and whether each is open for writing.
    pub(super) open: BTreeMap<PathBuf, bool>,
    /// The words of the command lines, as absolute paths. Most of them do not exist.
    pub(super) named: BTreeSet<PathBuf>,
    /// The directories for temporary files.
    pub(super) temporary: BTreeSet<PathBuf>,
    /// The directories in which programs look for files that are usually missing.
    pub(super) searched: Vec<PathBuf>,
    /// The entries that the job is known to have written, the latest first.
    pub(super) written: Vec<PathBuf>,
    /// The software that is not in one of its places.
    pub(super) environments: super::environments::Environments,
    /// Its places, which the new home mounts.
    pub(super) places: Vec<PathBuf>,
    /// When the job started, in seconds and nanoseconds.
    pub(super) started: (i64, i64),
}

impl Usage {
    pub(super) fn of(job: &Candidate) -> Result<Self> {
        let started: jiff::Timestamp = job.record.started.parse().context("its start time")?;
        let pids = job.pids().map_err(|it| it.error)?.collect();
        let mut usage = Self {
            searched: stubs::searched(job),
            environments: job.environments.clone(),
            places: job.software.places.iter().map(|it| it.path().into()).collect(),
            started: (started.as_second(), started.subsec_nanosecond().into()),
            ..Self::of_processes(pids)
        };
        for member in job.with_companions() {
            usage.open.remove(&log_path(member.record.job));
        }
        if usage.open.keys().any(|path| is_master(path)) {
            let home = Path::new(&job.record.account.home);
            usage.named.extend(SESSION_FILES.map(|name| home.join(name)));
        }
        Ok(usage)
    }

    pub(super) fn of_processes(mut pids: Vec<i32>) -> Self {
        let temporary = super::plan::TEMPORARY.map(PathBuf::from).into();
        let mut usage = Self { temporary, ..Self::default() };
        pids.sort_unstable();
        pids.into_iter().for_each(|pid| usage.add_process(pid));
        usage
    }

    fn add_process(&mut self, pid: i32) {
        let process = directory_of(pid);
        // A thread can have its own working directory, and the main thread may have exited.
        for path in entries(&process.join("task")).filter_map(|it| target(&it.join("cwd"))) {
            if !self.working.contains(&path) {
                self.working.push(path);
            }
        }
        for link in entries(&process.join("fd")).chain(entries(&process.join("map_files"))) {
            if let Some(path) = target(&link) {
                *self.open.entry(path).or_default() |= is_writable(&link);
                continue;
            }
            for (path, is_written) in super::objects::paths(pid, &link) {
                *self.open.entry(path).or_default() |= is_written;
            }
        }
        let Some(working) = target(&process.join("cwd")) else { return };
        let absolute = |word: &[u8]| working.join(OsStr::from_bytes(word));
        self.named.extend(words(&text(&process.join("cmdline"))).map(absolute));
        for variable in text(&process.join("environ")).split(|byte| *byte == 0) {
            let value = |name: &str| variable.strip_prefix(name.as_bytes());
            let lists = CODE_VARIABLES.into_iter().filter_map(value);
            self.named.extend(lists.flat_map(words).map(absolute));
            self.temporary.extend(value("TMPDIR=").map(absolute));
        }
    }
}

/// Each argument, and its parts if it is like `--input=a,b` or the script of `sh -c`.
pub(super) fn words(command_line: &[u8]) -> impl Iterator<Item = &[u8]> {
    let parts = command_line.split(|byte| b"\0 \t\n=,:;<>|&()'\"@".contains(byte));
    command_line.split(|byte| *byte == 0).chain(parts).filter(|word| !word.is_empty())
}

pub(super) fn directory_of(pid: i32) -> PathBuf {
    format!("/proc/{pid}").into()
}

/// A process that has exited has none.
pub(super) fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// `None` for a file without a name, which the module either recreates or refuses.
pub(super) fn target(link: &Path) -> Option<PathBuf> {
    fs::read_link(link).ok().filter(|path| path.is_absolute() && !is_deleted(path))
}

/// The mode of a link in `/proc` shows how its file was opened.
pub(super) fn is_writable(link: &Path) -> bool {
    fs::symlink_metadata(link).is_ok_and(|it| it.mode() & libc::S_IWUSR != 0)
}

pub(super) fn text(path: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    let _ = File::open(path).and_then(|file| file.take(TEXT_LEN_MAX).read_to_end(&mut bytes));
    bytes
}
