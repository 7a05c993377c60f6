//! Reports the files of its first home that a portable job has looked for, but was not given.
//!
//! Each has a stub in the job's root, for which the module fails every lookup with `ENOENT`. It
//! then sets the access time of the stub, and that of the root, which is all that is polled.

use super::carried::STUB_OWNER;
use super::Jobs;
use crate::init::portable::{below, ABSENT_LISTING, WRITABLE_ROOT};
use anyhow::Result;
use holon_api::rows::EventRow;
use holon_api::EventKind;
use nix::dir::Dir;
use nix::fcntl::{openat, AtFlags, OFlag};
use nix::sys::stat::{fstatat, futimens, Mode};
use nix::sys::time::TimeSpec;
use parking_lot::Mutex;
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The access time of a stub that has not been looked for.
pub(crate) const UNSEEN: TimeSpec = TimeSpec::new(0, 0);

/// The end of a job must not overtake a report that has begun.
static REPORTING: Mutex<()> = Mutex::new(());

fn portable(jobs: &Jobs) -> Vec<u32> {
    let (state, own) = (jobs.cluster.state(), jobs.node.own());
    let ours = state.jobs.all().filter(|it| it.home == own && !it.state().is_over());
    ours.filter(|it| it.is_portable() && !it.is_service()).map(|it| it.job).collect()
}

/// The tmpfs of a portable job's root, if it has absent entries. The stubs of an ordinary job that
/// is away are of another kind, and their access times mean nothing.
fn top_of(jobs: &Jobs, job: u32) -> Option<PathBuf> {
    let root = PathBuf::from(format!("/proc/{}/root", jobs.inits.get(job)?.pid));
    below(&root, ABSENT_LISTING).exists().then(|| below(&root, WRITABLE_ROOT))
}

/// Whether [`collect_all`] has something to do. It does not block.
pub(crate) fn has_news(jobs: &Jobs) -> bool {
    let mut tops = portable(jobs).into_iter().filter_map(|job| top_of(jobs, job)?.metadata().ok());
    tops.any(|it| it.atime() != UNSEEN.tv_sec())
}

pub(crate) fn collect_all(jobs: &Jobs) {
    portable(jobs).into_iter().for_each(|job| collect(jobs, job));
}

/// Puts what a job of this home has looked for into its record.
pub(crate) fn collect(jobs: &Jobs, job: u32) {
    // The root of any other job is the node's, whose `/.holon` is not this.
    let is_portable = jobs.cluster.job(job).is_some_and(|it| it.is_portable());
    let Some(Ok(top)) = top_of(jobs, job).filter(|_| is_portable).map(File::open) else { return };
    let _reporting = REPORTING.lock();
    match take_sought(&top) {
        Ok(all) => report(jobs, job, &all),
        Err(error) => log::warn!("cannot read which files job {job} has missed: {error:#}"),
    }
}

/// Notes paths as unavailable, and logs an event for each that is new.
pub(crate) fn report(jobs: &Jobs, job: u32, paths: &[PathBuf]) {
    let Some(mut given) = jobs.cluster.job(job).map(|it| it.given) else { return };
    let new: Vec<_> = paths.iter().filter_map(|path| given.note_unavailable(path)).collect();
    if new.is_empty() {
        return;
    }
    note(jobs, job, paths);
    for path in new {
        let (kind, object) = (EventKind::FileUnavailable.into(), Some(path));
        let reason = Some("start the job with --carry for it".into());
        jobs.node.note(EventRow { kind, job: Some(job), object, reason, ..EventRow::default() });
    }
}

/// The same without events.
pub(crate) fn note(jobs: &Jobs, job: u32, paths: &[PathBuf]) {
    jobs.cluster.change_job(job, |record| {
        paths.iter().for_each(|path| drop(record.given.note_unavailable(path)));
    });
}

/// The stubs that have been looked for, or none if that has not happened since the last call.
fn take_sought(top: &File) -> Result<Vec<PathBuf>> {
    if top.metadata()?.atime() == UNSEEN.tv_sec() {
        return Ok(Vec::new());
    }
    // A lookup that the search misses sets it again.
    futimens(top, &UNSEEN, &TimeSpec::UTIME_OMIT)?;
    let (mut pending, mut all) = (vec![PathBuf::from(".")], Vec::new());
    while let Some(parent) = pending.pop() {
        let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_NOATIME | OFlag::O_CLOEXEC;
        let directory = openat(top, &parent, flags, Mode::empty())?;
        for entry in Dir::from_fd(directory.try_clone()?)?.iter() {
            let entry = entry?;
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            if name == "." || name == ".." {
                continue;
            }
            let stat = fstatat(&directory, name, AtFlags::AT_SYMLINK_NOFOLLOW)?;
            if stat.st_uid == STUB_OWNER {
                let path = Path::new("/").join(&parent).join(name).components().collect();
                all.extend((stat.st_atime != UNSEEN.tv_sec()).then_some(path));
            } else if stat.st_mode & libc::S_IFMT == libc::S_IFDIR {
                pending.push(parent.join(name));
            }
        }
    }
    all.sort();
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn a_lookup_is_found_once_the_root_shows_it() -> Result<()> {
        holon_simkit::needs_root!(Ok(()));
        let top = tempfile::tempdir()?;
        fs::create_dir(top.path().join("srv"))?;
        let touch = |name: &str, time| -> Result<()> {
            Ok(futimens(File::open(top.path().join(name))?, &time, &TimeSpec::UTIME_OMIT)?)
        };
        for name in ["srv/data", "srv/other"] {
            File::create(top.path().join(name))?;
            std::os::unix::fs::chown(top.path().join(name), Some(STUB_OWNER), None)?;
            touch(name, UNSEEN)?;
        }
        let root = File::open(&top)?;
        assert!(take_sought(&root)?.is_empty());
        ["srv/data", ""].iter().try_for_each(|name| touch(name, TimeSpec::UTIME_NOW))?;
        assert_eq!(take_sought(&root)?, [Path::new("/srv/data")]);
        assert!(take_sought(&root)?.is_empty());
        Ok(())
    }
}
