//! Reads from `/proc` which files a job uses, and which ones other processes are writing.

use crate::cluster::record::log_path;
use crate::host::cgroup;
use crate::relocate::check::Candidate;
use crate::relocate::continuity;
use crate::relocate::system_files::is_deleted;
use crate::relocate::terminal::inner::is_master;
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
const CODE_VARIABLES: [&str; 4] = ["PYTHONPATH=", "PERL5LIB=", "LD_LIBRARY_PATH=", "VIRTUAL_ENV="];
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
    /// When the job started, in seconds and nanoseconds.
    pub(super) started: (i64, i64),
}

impl Usage {
    pub(super) fn of(job: &Candidate) -> Result<Self> {
        let started: jiff::Timestamp = job.record.started.parse().context("its start time")?;
        let mut usage = Self {
            temporary: super::plan::TEMPORARY.map(PathBuf::from).into(),
            searched: continuity::searched(job),
            started: (started.as_second(), started.subsec_nanosecond().into()),
            ..Self::default()
        };
        let mut pids = cgroup::processes(job.init.instance)?;
        pids.retain(|pid| *pid != job.init.pid);
        pids.sort_unstable();
        pids.into_iter().for_each(|pid| usage.add_process(pid));
        usage.open.remove(&log_path(job.record.job));
        if usage.open.keys().any(|path| is_master(path)) {
            let home = Path::new(&job.record.account.home);
            usage.named.extend(SESSION_FILES.map(|name| home.join(name)));
        }
        Ok(usage)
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

/// The regular files in `directories` that a process outside the job has open for writing.
pub(super) fn written_by_others(
    job: &Candidate,
    directories: &[PathBuf],
) -> Result<BTreeSet<PathBuf>> {
    let pid_of = |path: PathBuf| path.file_name()?.to_str()?.parse::<i32>().ok();
    // In this order, a process that the job starts meanwhile does not count as another's.
    let all: Vec<i32> = entries(Path::new("/proc")).filter_map(pid_of).collect();
    let mut own: BTreeSet<i32> = cgroup::processes(job.init.instance)?.into_iter().collect();
    own.insert(std::process::id().cast_signed());
    let written = |link: PathBuf| {
        let is_inside = |path: &PathBuf| directories.iter().any(|top| path.starts_with(top));
        let path = target(&link).filter(|path| is_inside(path) && is_writable(&link))?;
        // A process in another mount namespace may have a different file at that path.
        let (theirs, ours) = (fs::metadata(link).ok()?, fs::symlink_metadata(&path).ok()?);
        (ours.is_file() && (theirs.dev(), theirs.ino()) == (ours.dev(), ours.ino())).then_some(path)
    };
    let others = all.into_iter().filter(|pid| !own.contains(pid));
    let links = |process: PathBuf| entries(&process.join("fd")).chain(shared_mappings(&process));
    Ok(others.map(directory_of).flat_map(links).filter_map(written).collect())
}

/// The links to the files of a process's shared mappings, which need no descriptor.
fn shared_mappings(process: &Path) -> Vec<PathBuf> {
    let link = |line: &str| {
        let (range, rest) = line.split_once(' ')?;
        let (start, end) = range.split_once('-').filter(|_| rest.get(3..4) == Some("s"))?;
        let [start, end] = [start, end].map(|it| it.trim_start_matches('0'));
        Some(process.join(format!("map_files/{start}-{end}")))
    };
    let maps = fs::read(process.join("maps")).unwrap_or_default();
    String::from_utf8_lossy(&maps).lines().filter_map(link).collect()
}

fn directory_of(pid: i32) -> PathBuf {
    format!("/proc/{pid}").into()
}

/// A process that has exited has none.
fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

/// `None` for a file without a name, which the module either recreates or refuses.
fn target(link: &Path) -> Option<PathBuf> {
    fs::read_link(link).ok().filter(|path| path.is_absolute() && !is_deleted(path))
}

/// The mode of a link in `/proc` shows how its file was opened.
fn is_writable(link: &Path) -> bool {
    fs::symlink_metadata(link).is_ok_and(|it| it.mode() & libc::S_IWUSR != 0)
}

fn text(path: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    let _ = File::open(path).and_then(|file| file.take(TEXT_LEN_MAX).read_to_end(&mut bytes));
    bytes
}
