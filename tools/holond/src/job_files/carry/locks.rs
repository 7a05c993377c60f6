//! Holds the locks that a job had in its originals when it left them, so that a second instance
//! does not start to work there.

use super::original;
use super::results::has_ended;
use crate::cluster::record::carried::Carried;
use crate::cluster::record::{JobRecord, JobState};
use crate::host::rights;
use crate::job::carried::Place;
use crate::job_files::digest::path_of;
use crate::job_files::JobFiles;
use anyhow::Result;
use holon_api::arg::Arg;
use holon_api::request::Restart;
use holon_filetree::{Fs, Identity, Real};
use nix::fcntl::{fcntl, FcntlArg, OFlag};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::cell::LazyCell;
use std::collections::hash_map::{Entry, HashMap};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The most locks for one job. Each takes a descriptor of the daemon.
const LOCKS_MAX: usize = 64;

#[derive(PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Lock {
    path: Arg,
    is_exclusive: bool,
    /// The start and the length for `fcntl`, or `None` for `flock`.
    range: Option<(i64, i64)>,
}

/// Dropping a value releases its lock.
type Guards = HashMap<Lock, File>;

/// The locks that the daemon has, by job.
#[derive(Default)]
pub(super) struct Held(Mutex<HashMap<u32, Guards>>);

impl Lock {
    /// Parses a line of `/proc/locks`, such as `1: POSIX ADVISORY READ 7 08:01:12 0 EOF`.
    fn parse(path: &Path, line: &str) -> Option<Self> {
        let words: Vec<_> = line.split_whitespace().collect();
        let [_, kind, _, mode, _, _, start, last] = words[..] else { return None };
        let start: i64 = start.parse().ok()?;
        let range = match kind {
            "FLOCK" => None,
            "POSIX" | "OFDLCK" => Some((start, last.parse().map_or(0, |it: i64| it - start + 1))),
            _ => return None,
        };
        Some(Self { path: path.as_os_str().into(), is_exclusive: mode == "WRITE", range })
    }

    /// Takes it in the original with this index, as the job's user.
    fn take(&self, record: &JobRecord, index: usize) -> Result<File> {
        let path = path_of(&self.path).strip_prefix(record.carried[index].path())?;
        let tree = original::tree(record, index)?;
        let mut flags = OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
        flags.set(OFlag::O_WRONLY, self.is_exclusive && self.range.is_some());
        let file = rights::as_user(&record.account, || Ok(tree.open_path(path, flags)?))?;
        let kind = if self.is_exclusive { libc::F_WRLCK } else { libc::F_RDLCK };
        let Some((l_start, l_len)) = self.range else {
            let locked = if self.is_exclusive { file.try_lock() } else { file.try_lock_shared() };
            return Ok(locked.map(|()| file)?);
        };
        // A POSIX lock would end when the daemon closes the file after a scan.
        let lock = libc::flock { l_type: kind.try_into()?, l_whence: 0, l_start, l_len, l_pid: 0 };
        fcntl(&file, FcntlArg::F_OFD_SETLK(&lock))?;
        Ok(file)
    }
}

fn list_path(it: &JobFiles, record: &JobRecord) -> PathBuf {
    Place::parent_of(&it.node, record).join("locks.json")
}

/// By the name of each shared mapping in `map_files`, how `/proc/locks` names its file. A mapping
/// keeps the locks of its open file, but has no `fdinfo`.
fn shared_files(maps: &[u8]) -> HashMap<String, String> {
    let entry = |line: &str| {
        let words: Vec<_> = line.split_whitespace().collect();
        let [range, rights, _, device, inode, ..] = words[..] else { return None };
        let (start, end) = range.split_once('-').filter(|_| rights.ends_with('s'))?;
        let [start, end] = [start, end].map(|it| it.trim_start_matches('0'));
        Some((format!("{start}-{end}"), format!("{device}:{inode}")))
    };
    String::from_utf8_lossy(maps).lines().filter_map(entry).collect()
}

/// Whether a lock on a file that a job maps must be its own, since the module would otherwise have
/// refused the job. The module does not look at the locks on root's files that the job only reads.
fn is_own(lock: &Lock, is_writable: bool, owner: u32) -> bool {
    is_writable || lock.is_exclusive && owner != 0
}

/// The locks that a job has in these directories. `links` are its links in `/proc`.
fn find(directories: &[&Path], links: &[PathBuf]) -> Vec<Lock> {
    // Reading this waits for an RCU grace period, which most jobs do not need.
    let table = LazyCell::new(|| fs::read_to_string("/proc/locks").unwrap_or_default());
    let mut mapped: HashMap<PathBuf, HashMap<String, String>> = HashMap::new();
    let locks_of = |link: &PathBuf| {
        let is_inside = |path: &PathBuf| directories.iter().any(|top| path.starts_with(top));
        let path = fs::read_link(link).ok().filter(is_inside)?;
        let (parent, name) = (link.parent()?, link.file_name()?.to_str()?);
        if parent.ends_with("map_files") {
            let files = mapped
                .entry(parent.with_file_name("maps"))
                .or_insert_with_key(|maps| shared_files(&fs::read(maps).unwrap_or_default()));
            let file = files.get(name)?.as_str();
            let is_writable = link.symlink_metadata().ok()?.mode() & libc::S_IWUSR != 0;
            let owner = link.metadata().ok()?.uid();
            let all = table.lines().filter(|line| line.split_whitespace().any(|it| it == file));
            let all = all.filter_map(|line| Lock::parse(&path, line));
            return Some(Vec::from_iter(all.filter(|it| is_own(it, is_writable, owner))));
        }
        let infos = parent.ends_with("fd").then(|| parent.with_file_name("fdinfo"))?;
        let info = fs::read_to_string(infos.join(name)).ok()?;
        Some(info.lines().filter_map(|it| Lock::parse(&path, it.strip_prefix("lock:")?)).collect())
    };
    let mut all = Vec::new();
    for lock in links.iter().filter_map(locks_of).flatten() {
        if all.len() < LOCKS_MAX && !all.contains(&lock) {
            all.push(lock);
        }
    }
    all
}

/// The entries on which [`find`] finds a lock of any kind.
pub(crate) fn locked_files(directories: &[&Path], links: &[PathBuf]) -> Vec<PathBuf> {
    find(directories, links).iter().map(|it| path_of(&it.path).into()).collect()
}

/// Stores the locks of a frozen job.
pub(super) fn note(
    it: &JobFiles,
    record: &JobRecord,
    directories: &[&Path],
    links: &[PathBuf],
) -> Result<()> {
    Ok(fs::write(list_path(it, record), serde_json::to_vec(&find(directories, links))?)?)
}

fn take_missing(it: &JobFiles, record: &JobRecord, held: &mut Guards, is_leaving: bool) {
    // A restart on this node would find its own lock taken.
    if record.restart == Restart::Exec {
        return;
    }
    let json = fs::read(list_path(it, record)).unwrap_or_default();
    for lock in serde_json::from_slice::<Vec<Lock>>(&json).unwrap_or_default() {
        let contains = |it: &Carried| {
            (is_leaving || it.copy_on.is_some()) && path_of(&lock.path).starts_with(it.path())
        };
        let Some(index) = record.carried.iter().position(contains) else { continue };
        let Entry::Vacant(entry) = held.entry(lock) else { continue };
        // Another program may have it, so the next tick tries again.
        if let Ok(guard) = entry.key().take(record, index) {
            entry.insert(guard);
        }
    }
}

/// Takes the locks of a job whose processes have just left.
pub(super) fn take_over(it: &JobFiles, record: &JobRecord) {
    take_missing(it, record, it.carried.locks.0.lock().entry(record.job).or_default(), true);
}

/// The files that the daemon has open for the locks of a job, or of its group.
pub(super) fn files(it: &JobFiles, job: u32) -> Vec<Identity> {
    let group = it.cluster.job(job).and_then(|record| record.group);
    let members = group.map_or_else(Vec::new, |group| it.cluster.state().jobs.members(&group.id));
    let all = it.carried.locks.0.lock();
    let own = members.iter().map(|it| it.job).chain([job]).filter_map(|job| all.get(&job));
    let identity = |file: &File| Some(Real::current().stat(file).ok()?.identity);
    own.flat_map(Guards::values).filter_map(identity).collect()
}

/// Makes way for a job that is about to take its locks itself. A group has one list of locks.
pub(super) fn release(it: &JobFiles, job: u32) {
    let group = it.cluster.job(job).and_then(|record| record.group);
    let members = group.map_or_else(Vec::new, |group| it.cluster.state().jobs.members(&group.id));
    let is_kept = |other: &u32| *other != job && members.iter().all(|it| it.job != *other);
    it.carried.locks.0.lock().retain(|other, _| is_kept(other));
}

/// Takes or releases a job's locks according to its record.
pub(super) fn update(it: &JobFiles, job: u32) {
    let (own, mut all) = (it.node.own(), it.carried.locks.0.lock());
    let is_moving = |it: &JobRecord| {
        !has_ended(it) && it.moving_to.is_some_and(|to| to == own || it.home == own)
    };
    let is_away =
        |it: &JobRecord| it.state() != JobState::Starting && it.awaited_on(own).next().is_some();
    match it.cluster.job(job) {
        // The move decides when the locks change hands.
        Some(record) if is_moving(&record) => {}
        Some(record) if is_away(&record) => {
            take_missing(it, &record, all.entry(job).or_default(), false);
        }
        _ => drop(all.remove(&job)),
    }
}

/// Releases the locks of jobs for which this node has stopped storing anything.
pub(super) fn update_held(it: &JobFiles) {
    let jobs: Vec<u32> = it.carried.locks.0.lock().keys().copied().collect();
    jobs.into_iter().for_each(|job| update(it, job));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_parsed_and_leases_are_left_out() {
        let parse = |line| Lock::parse(Path::new("/a"), line).map(|it| (it.is_exclusive, it.range));
        assert_eq!(parse("\t1: POSIX ADVISORY READ 7 8:1:2 4 5"), Some((false, Some((4, 2)))));
        let rest = parse("\t1: OFDLCK ADVISORY WRITE -1 8:1:2 4 EOF");
        assert_eq!(rest, Some((true, Some((4, 0)))));
        assert_eq!(parse("\t1: LEASE ACTIVE READ 7 8:1:2 0 EOF"), None);
    }

    #[test]
    fn only_a_shared_mapping_names_its_file() {
        let maps = "00400000-00401000 r--p 00000000 fe:01 7 /a\n\
                    00401000-00402000 rw-s 00000000 fe:01 8 /b c";
        let files = Vec::from_iter(shared_files(maps.as_bytes()));
        assert_eq!(files, [("401000-402000".to_owned(), "fe:01:8".to_owned())]);
    }

    #[test]
    fn a_lock_on_a_file_of_root_that_the_job_only_reads_may_be_foreign() {
        let line = "1: FLOCK ADVISORY WRITE 7 8:1:2 0 EOF";
        let lock = Lock::parse(Path::new("/a"), line).expect("valid");
        assert!(is_own(&lock, true, 0) && is_own(&lock, false, 1000));
        assert!(!is_own(&lock, false, 0));
    }
}
