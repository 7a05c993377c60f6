//! Finds the jobs of this home that cooperate through its files. With separate copies, each would
//! miss what the others write.

use super::plan::{is_of_the_node, TEMPORARY};
use super::usage::{directory_of, Usage};
use crate::cluster::record::JobRecord;
use crate::host::{cgroup, mounts, rights};
use crate::job::{writes, Jobs};
use crate::job_files::digest::path_of;
use nix::fcntl::{AtFlags, AT_FDCWD};
use nix::unistd::{faccessat, AccessFlags};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};

const SHELLS: [&str; 7] = ["sh", "bash", "dash", "zsh", "ksh", "tcsh", "fish"];
/// The programs between a user and a shell or a drain.
const INTERMEDIARIES: [&str; 3] = ["clusterctl", "sudo", "su"];
const NAMED_MAX: usize = 8;

/// What a job shares, and with whom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Shared {
    others: BTreeSet<u32>,
    directory: PathBuf,
    /// An entry that one job writes and another uses.
    entry: Option<PathBuf>,
}

impl fmt::Display for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named: Vec<_> = self.others.iter().take(NAMED_MAX).map(u32::to_string).collect();
        let jobs = if named.len() == 1 { "job" } else { "jobs" };
        write!(f, "it shares {} with {jobs} {}", self.directory.display(), named.join(", "))?;
        if self.others.len() > NAMED_MAX {
            write!(f, " and {} more", self.others.len() - NAMED_MAX)?;
        }
        match self.entry.as_ref().and_then(|it| it.file_name()) {
            Some(name) => write!(f, " (one writes {name:?}, which another uses)"),
            None => Ok(()),
        }
    }
}

/// What one job does in this node's directories.
#[derive(Default)]
struct Footprint {
    job: u32,
    /// In nanoseconds since 1970.
    started: i64,
    /// The directories in which it works, except for those that all of a user's programs share, and
    /// whether it may write to each.
    projects: BTreeMap<PathBuf, bool>,
    /// The entries that it has written, each with the time of the last write.
    written: Vec<(PathBuf, i64)>,
    /// The open and watched entries, and those that its command lines name.
    used: BTreeSet<PathBuf>,
    /// The open and watched entries. If one is a directory, the job uses all entries in that.
    open: BTreeSet<PathBuf>,
}

/// The jobs that share a directory of this node with another one.
pub(crate) fn shared_directories(jobs: &Jobs) -> BTreeMap<u32, Shared> {
    let mut ours = jobs.cluster.state().jobs.alive_at(jobs.node.own());
    ours.retain(|it| it.workspace.is_none());
    ours.retain(|it| it.uses_home_disk() || !writes::originals(it).is_empty());
    if ours.len() < 2 {
        return BTreeMap::new();
    }
    let mut nfs = mounts::nfs_of("self").unwrap_or_default();
    nfs.retain(|it| !it.is_served_here());
    let nfs: Vec<PathBuf> = nfs.iter().map(|it| it.path()).collect();
    compare(&ours.iter().filter_map(|it| footprint(jobs, it, &nfs)).collect::<Vec<_>>())
}

/// The jobs that are linked to one by what they share, directly or not, and that one itself.
pub(crate) fn group_of(all: &BTreeMap<u32, Shared>, job: u32) -> Vec<u32> {
    let (mut found, mut todo) = (BTreeSet::from([job]), vec![job]);
    while let Some(next) = todo.pop() {
        let others = all.get(&next).into_iter().flat_map(|it| &it.others);
        todo.extend(others.filter(|other| found.insert(**other)));
    }
    found.into_iter().collect()
}

fn footprint(jobs: &Jobs, record: &JobRecord, nfs: &[PathBuf]) -> Option<Footprint> {
    let (init, account) = (jobs.inits.get(record.job)?, &record.account);
    let mut pids = cgroup::processes(init.instance).unwrap_or_default();
    pids.retain(|pid| *pid != init.pid && (record.has_log || !waits_for_user(*pid)));
    let (usage, originals) = (Usage::of_processes(pids), writes::originals(record));
    // Every home has the same files on NFS, unless the job carries them.
    let is_copied = |path: &PathBuf| match record.is_portable() {
        true => originals.iter().any(|top| path.starts_with(top)),
        false => !is_of_the_node(path) && !nfs.iter().any(|top| path.starts_with(top)),
    };
    let classify = || {
        let home = fs::canonicalize(&account.home).unwrap_or_else(|_| account.home.clone().into());
        let is_common = |path: &PathBuf| {
            home.starts_with(path)
                || TEMPORARY.iter().any(|it| path == Path::new(it))
                || usage.temporary.contains(path)
        };
        // Many jobs link to one data set, which they share only if one of them writes there.
        let is_data = |path: &PathBuf| record.given.data.iter().any(|it| path_of(it) == path);
        let named = Vec::from_iter(originals.iter().filter(|it| !is_data(it)).cloned());
        let working = if record.is_portable() { &named } else { &usage.working };
        let is_own = |path: &&PathBuf| is_copied(path) && !is_common(path);
        let may_write = |path: &PathBuf| {
            faccessat(AT_FDCWD, path, AccessFlags::W_OK, AtFlags::AT_EACCESS).is_ok()
        };
        let projects = working.iter().filter(is_own).map(|it| (it.clone(), may_write(it)));
        let open: BTreeSet<PathBuf> = usage.open.keys().filter(is_own).cloned().collect();
        Ok((projects.collect::<BTreeMap<_, _>>(), open))
    };
    let (projects, open) = rights::as_user(account, classify).ok()?;
    let being_written = usage.open.iter().filter(|(_, is_written)| **is_written);
    let mut written = jobs.writes.written(record);
    written.extend(being_written.map(|(path, _)| (path.clone(), i64::MAX)));
    written.retain(|(path, _)| is_copied(path) && !is_in_system_directory(path));
    let used = usage.named.iter().chain(&open).filter(|it| is_copied(it)).cloned().collect();
    let started = record.started.parse::<jiff::Timestamp>().unwrap_or_default();
    let started = started.as_millisecond().saturating_mul(1_000_000);
    Some(Footprint { job: record.job, started, projects, written, used, open })
}

/// No job carries such a file. Every `tmux` and `screen` appends to `/var/log/wtmp`, for example.
fn is_in_system_directory(path: &Path) -> bool {
    path.parent().is_some_and(is_of_the_node)
}

fn waits_for_user(pid: i32) -> bool {
    let read = |name| fs::read_to_string(directory_of(pid).join(name)).unwrap_or_default();
    is_interactive(read("comm").trim_end(), &read("cmdline"))
}

/// Whether a process only runs what its user types, so that its directory says nothing.
fn is_interactive(name: &str, command_line: &str) -> bool {
    let mut arguments = command_line.split_terminator('\0').skip(1);
    INTERMEDIARIES.contains(&name)
        || SHELLS.contains(&name) && arguments.all(|it| it.starts_with('-'))
}

fn compare(all: &[Footprint]) -> BTreeMap<u32, Shared> {
    let mut found = BTreeMap::new();
    let mut link = |pair: [&Footprint; 2], directory: &Path, entry: Option<&PathBuf>| {
        for (job, other) in [(pair[0].job, pair[1].job), (pair[1].job, pair[0].job)] {
            let new = || Shared {
                others: BTreeSet::new(),
                directory: directory.into(),
                entry: entry.cloned(),
            };
            found.entry(job).or_insert_with(new).others.insert(other);
        }
    };
    let mut users: HashMap<&Path, Vec<(&Footprint, Use)>> = HashMap::new();
    for it in all {
        let uses = (it.written.iter().map(|(path, _)| (path, Use::Written)))
            .chain(it.used.iter().map(|path| (path, Use::Named)))
            .chain(it.open.iter().map(|path| (path, Use::Open)))
            .chain(it.projects.iter().map(|(path, may_write)| (path, Use::Working(*may_write))));
        uses.for_each(|(path, how)| users.entry(path.as_path()).or_default().push((it, how)));
    }
    for it in all {
        let others = |path: &Path| {
            users.get(path).into_iter().flatten().filter(|(other, _)| other.job != it.job)
        };
        // The copy of a working directory has all that is below it.
        for (path, may_write) in &it.projects {
            for (other, how) in path.ancestors().flat_map(others) {
                if *how == Use::Working(true) || *how == Use::Working(false) && *may_write {
                    link([it, other], path, None);
                }
            }
        }
        for (path, time) in &it.written {
            let Some(parent) = path.parent() else { continue };
            // A job that names a directory need not care who has created that.
            let uses_entry = |how| how == Use::Written || !path.is_dir();
            let direct = others(path).filter(|(_, how)| uses_entry(*how));
            let listing = others(parent).filter(|(_, how)| *how == Use::Open);
            // What was complete before a job started is merely its input.
            for (other, _) in direct.chain(listing).filter(|(other, _)| other.started <= *time) {
                link([it, other], parent, Some(path));
            }
        }
    }
    found
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    Written,
    Named,
    Open,
    /// With whether the job may write there.
    Working(bool),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn working(job: u32, directory: &str, may_write: bool) -> Footprint {
        Footprint { job, projects: [(directory.into(), may_write)].into(), ..Footprint::default() }
    }

    fn writing(job: u32, names: &[&str]) -> Footprint {
        let written = names.iter().map(|name| (Path::new("/home/anna").join(name), 5)).collect();
        Footprint { job, written, ..Footprint::default() }
    }

    fn reasons(all: &[Footprint]) -> Vec<String> {
        compare(all).iter().map(|(job, shared)| format!("{job}: {shared}")).collect()
    }

    #[test]
    fn workers_in_one_directory_share_it_before_they_have_written() {
        let all = [working(1, "/p", true), working(2, "/p/sub", true), working(3, "/q", true)];
        assert_eq!(
            reasons(&all),
            ["1: it shares /p/sub with job 2", "2: it shares /p/sub with job 1"]
        );
        assert!(compare(&[working(1, "/p", false), working(2, "/p", false)]).is_empty());
    }

    #[test]
    fn jobs_in_a_home_directory_share_only_what_one_writes_and_another_uses() {
        let mut all: Vec<_> = (1..=3).map(|job| writing(job, &["table.csv"])).collect();
        all.push(writing(4, &["own.out"]));
        let found = reasons(&all);
        let first = "1: it shares /home/anna with jobs 2, 3 (one writes \"table.csv\", which \
                     another uses)";
        assert_eq!((found.len(), found[0].as_str()), (3, first));

        let reader = |started| Footprint {
            job: 5,
            started,
            used: ["/home/anna/own.out".into()].into(),
            ..Footprint::default()
        };
        assert_eq!(compare(&[writing(4, &["own.out"]), reader(4)]).len(), 2);
        assert!(compare(&[writing(4, &["own.out"]), reader(6)]).is_empty(), "a finished input");
        let watcher = Footprint { job: 5, open: ["/home/anna/in".into()].into(), ..reader(0) };
        assert_eq!(compare(&[writing(4, &["in/task"]), watcher]).len(), 2);
    }

    #[test]
    fn a_group_has_the_jobs_that_are_linked_through_others() {
        let files = [&["a"][..], &["b"], &["a", "b"], &["c"], &["c"], &["d"]];
        let all = compare(&Vec::from_iter((1..).zip(files).map(|(job, it)| writing(job, it))));
        assert_eq!([1, 5, 6].map(|job| group_of(&all, job)), [vec![1, 2, 3], vec![4, 5], vec![6]]);
    }

    #[test]
    fn the_record_of_logins_is_no_shared_file() {
        let all = ["/var/log/wtmp", "/var/log/app/out", "/tmp/a", "/var/tmp/a", "/home/anna/a"];
        let found = all.map(|it| is_in_system_directory(Path::new(it)));
        assert_eq!(found, [true, false, false, false, false]);
    }

    #[test]
    fn an_idle_shell_does_not_work_in_its_directory() {
        assert!(is_interactive("bash", "-bash\0") && is_interactive("sh", "sh\0-i\0"));
        assert!(!is_interactive("bash", "bash\0worker.sh\0"));
        assert!(!is_interactive("sh", "sh\0-c\0make\0") && !is_interactive("python3", "python3\0"));
    }
}
