//! Finds the locks that outsiders have on the files of a group of jobs. The module does that for a
//! single job, but cannot tell a member of its group from an outsider.

use super::usage::target;
use crate::job_files::blocked::Blocked;
use crate::job_files::candidate::Candidate;
use nix::sys::stat::{major, minor};
use std::collections::HashSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A file of the plan that the jobs use, and that another process has locked. The result is exact
/// only if the jobs are stopped.
pub(crate) fn locked_by_outsider(jobs: &Candidate) -> Result<Option<PathBuf>, Blocked> {
    let tops = jobs.carried_paths();
    Ok(among(&jobs.pids()?.collect::<Vec<_>>(), &jobs.links()?, &tops))
}

fn among(pids: &[i32], links: &[PathBuf], tops: &[PathBuf]) -> Option<PathBuf> {
    let is_inside = |path: &PathBuf| tops.iter().any(|top| path.starts_with(top));
    let used = links.iter().filter_map(|link| Some((link, target(link).filter(is_inside)?)));
    let used: Vec<_> = used.collect();
    let table = fs::read_to_string("/proc/locks").unwrap_or_default();
    let infos: Vec<String> = used.iter().filter_map(|(link, _)| info(link)).collect();
    let lines = infos.iter().flat_map(|it| it.lines()).filter_map(|it| it.strip_prefix("lock:"));
    let own: HashSet<_> = lines.filter_map(held).collect();
    // A lock that only a mapping keeps is in no `fdinfo`.
    let is_own = |lock: &[&str; 7]| {
        own.contains(lock) || lock[3].parse().is_ok_and(|pid: i32| pids.contains(&pid))
    };
    let foreign: Vec<&str> =
        table.lines().filter_map(held).filter(|it| !is_own(it)).map(|it| it[4]).collect();
    let is_locked = |link: &Path| {
        let Ok(data) = fs::metadata(link) else { return false };
        let (major, minor) = (major(data.dev()), minor(data.dev()));
        // The table does not have the device number that Btrfs reports for a subvolume.
        let device = if major == 0 { String::new() } else { format!("{major:02x}:{minor:02x}") };
        foreign.iter().any(|file| file.ends_with(&format!("{device}:{}", data.ino())))
    };
    used.iter().find(|(link, _)| is_locked(link)).map(|(_, path)| path.clone())
}

fn info(link: &Path) -> Option<String> {
    let infos = link.parent().filter(|it| it.ends_with("fd"))?.with_file_name("fdinfo");
    fs::read_to_string(infos.join(link.file_name()?)).ok()
}

/// The words of a line such as `1: POSIX ADVISORY READ 7 08:01:12 0 EOF`, without its number. The
/// line of a process that waits for a lock has a further word.
fn held(line: &str) -> Option<[&str; 7]> {
    line.split_whitespace().skip(1).collect::<Vec<_>>().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsRawFd;

    #[test]
    fn only_the_lock_of_an_outsider_counts() {
        let top = tempfile::tempdir().expect("a directory");
        let (tops, path) = ([top.path().to_owned()], top.path().join("table"));
        let [holder, waiter] = [(); 2].map(|()| fs::File::create(&path).expect("created"));
        let links = [&waiter, &holder].map(|it| format!("/proc/self/fd/{}", it.as_raw_fd()).into());
        assert_eq!(among(&[], &links[..1], &tops), None);
        holder.lock().expect("free");
        assert_eq!(among(&[], &links[..1], &tops), Some(path));
        assert_eq!(among(&[], &links, &tops), None, "a member has it open");
        assert_eq!(among(&[std::process::id().cast_signed()], &links[..1], &tops), None);
    }
}
