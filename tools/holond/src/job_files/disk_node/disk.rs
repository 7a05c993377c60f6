//! The part of the disk node: makes a job's files durable when it leaves, and finds them again.

use super::temporary::{Originals, Store, Uptime};
use crate::cluster::record::{log_path, JobRecord};
use crate::cluster::table::store;
use crate::host::{mounts, text};
use crate::job_files::libraries::identity::Identity;
use crate::job_files::libraries::survey::UsedFile;
use crate::job_files::JobFiles;
use anyhow::{ensure, Context, Result};
use procfs::process::MountInfo;
use std::fs;
use std::os::unix::fs::DirEntryExt;
use std::path::{Path, PathBuf};

/// The directory, in the daemon's own, that lists for each job what was mounted when it left.
pub(crate) const MOUNTS_DIR: &str = "mounts";

/// Makes everything durable that a job which has `left` will need after a power failure.
pub(crate) fn persist(it: &JobFiles, record: &JobRecord, left: Uptime) -> Result<()> {
    // A sweep that began before the job's move may still be removing the same directories.
    drop(it.sweeping.lock());
    Store::of(it, &record.account).save_since(left).context("cannot save its temporary files")?;
    let dir = it.node.state_dir.join(MOUNTS_DIR);
    let lines: String = file_systems()?.into_iter().map(|line| line + "\n").collect();
    fs::create_dir_all(&dir)
        .and_then(|()| store::put(&dir, &record.job.to_string(), lines.as_bytes()))
        .with_context(|| format!("cannot write to {}", dir.display()))?;
    nix::unistd::sync();
    Ok(())
}

/// A line for each mount that holds data: its mount point, and what identifies its file system.
fn file_systems() -> Result<Vec<String>> {
    Ok(mounts::table_of("self")?.iter().filter_map(describe).collect())
}

fn describe(mount: &MountInfo) -> Option<String> {
    const VOLATILE: [&str; 6] = ["tmpfs", "ramfs", "autofs", "nsfs", "rpc_pipefs", "squashfs"];
    let (point, source) = (mount.mount_point.to_str()?, mount.mount_source.as_deref()?);
    let is_below = |tops: &[&str]| tops.iter().any(|top| mount.mount_point.starts_with(top));
    // Containers have mounts whose names change.
    let is_of_container = is_below(&["/var/lib"]) && mount.fs_type == "overlay";
    if VOLATILE.contains(&&*mount.fs_type)
        || is_below(&["/proc", "/sys", "/dev", "/run"])
        || is_of_container
    {
        return None;
    }
    // The name of a device can change at a boot. A server is not asked, because it may not reply.
    if !source.starts_with("/dev/") || mount.fs_type.starts_with("fuse") {
        return Some(format!("{point} {source}"));
    }
    let Identity([number, born]) = Identity::at(Path::new(&mounts::unescape(point)))?;
    Some(format!("{point} {number}:{born}"))
}

/// Without one of its file systems, the job would get `ENOENT` for files that exist.
fn check_mounts(list: &Path, is_needed: impl Fn(&Path) -> bool) -> Result<()> {
    let wanted = text::read(list).with_context(|| {
        format!("this is not the disk that the job has left: {}", list.display())
    })?;
    let point =
        |line: &str| PathBuf::from(mounts::unescape(line.split(' ').next().unwrap_or(line)));
    let present = file_systems()?;
    let wanted = wanted.lines().filter(|line| is_needed(&point(line)));
    for line in wanted.filter(|line| !present.iter().any(|it| it == line)) {
        // Looking at a directory lets an automounter mount it.
        let _ = fs::metadata(point(line).join("."));
        ensure!(
            file_systems()?.iter().any(|it| it == line),
            "{} does not have the file system that the job has left; mount it, or delete its line \
             in {} if the job does not need it",
            point(line).display(),
            list.display()
        );
    }
    Ok(())
}

fn mount_list(it: &JobFiles, record: &JobRecord) -> PathBuf {
    it.node.state_dir.join(MOUNTS_DIR).join(record.job.to_string())
}

/// Makes sure that the originals of a job's carried directories are in place after a boot. Its
/// results must not end up underneath a later mount.
pub(crate) fn require_disk(it: &JobFiles, record: &JobRecord) -> Result<()> {
    let is_carried = |point: &Path| record.carried.iter().any(|it| it.path().starts_with(point));
    check_mounts(&mount_list(it, record), is_carried)?;
    Store::of(it, &record.account).restore().map(drop)
}

/// This node's files, ready for the return of one job.
pub(super) struct Disk {
    log: PathBuf,
    originals: Originals,
}

impl Disk {
    pub(super) fn open(it: &JobFiles, record: &JobRecord) -> Result<Self> {
        check_mounts(&mount_list(it, record), |_| true)?;
        let originals = Store::of(it, &record.account).restore()?;
        Ok(Self { log: log_path(record.job), originals })
    }

    /// The present path and identity of a file. `None` if it is gone, but the job has a copy.
    pub(super) fn find(&self, file: &UsedFile) -> Result<Option<(PathBuf, Identity)>> {
        let path = file.path();
        let is_same = |found: &Identity| self.originals.is_same(*found, file.identity);
        // The log comes back as a new file.
        let at = |path: PathBuf| {
            Identity::at(&path).filter(|it| path == self.log || is_same(it)).map(|it| (path, it))
        };
        // Log rotation renames a file within its directory.
        let renamed = || {
            let entries =
                fs::read_dir(path.parent().filter(|_| file.kind() == libc::S_IFREG)?).ok()?;
            entries
                .flatten()
                .filter(|it| it.ino() == file.identity.0[0])
                .find_map(|it| at(it.path()))
        };
        let found = at(path.into()).or_else(renamed);
        ensure!(
            found.is_some() || file.is_replaceable() || path == self.log,
            "{}, which the job has open, was moved, deleted or replaced; move it back, \
             or kill the job",
            path.display()
        );
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_followed_through_a_rename_and_never_confused_with_its_successor() {
        let dir = tempfile::tempdir().expect("a directory");
        let (path, rotated) = (dir.path().join("out"), dir.path().join("out.1"));
        fs::write(&path, "").expect("created");
        let identity = Identity::at(&path).expect("there");
        let (mode, name) = (libc::S_IFREG, path.as_os_str().into());
        let file = UsedFile {
            path: name,
            identity,
            mode,
            owner: (0, 0),
            acl: None,
            content: None,
            is_written: false,
            is_executed: false,
        };
        let disk = Disk { log: PathBuf::new(), originals: Originals::default() };
        assert_eq!(disk.find(&file).expect("found"), Some((path.clone(), identity)));
        fs::rename(&path, &rotated).and_then(|()| fs::write(&path, "")).expect("rotated");
        assert_eq!(disk.find(&file).expect("found"), Some((rotated.clone(), identity)));
        fs::remove_file(rotated).expect("removed");
        assert!(disk.find(&file).is_err());
        let mapped = UsedFile { content: Some((0, [0; 2])), ..file };
        assert_eq!(disk.find(&mapped).expect("replaceable"), None);
        assert!(disk.find(&UsedFile { is_written: true, ..mapped }).is_err());
    }

    #[test]
    fn a_file_system_of_an_unknown_type_is_required_too() {
        let lines = ["lustre", "tmpfs"].map(|kind| format!("9 1 0:5 / /x rw - {kind} nas rw\n"));
        let found: Vec<_> = mounts::parse(&lines.concat()).iter().map(describe).collect();
        assert_eq!(found, [Some("/x nas".into()), None]);
    }

    #[test]
    fn a_missing_file_system_or_list_prevents_the_return() {
        let dir = tempfile::tempdir().expect("a directory");
        let list = dir.path().join("7");
        assert!(check_mounts(&list, |_| true).is_err());
        fs::write(&list, file_systems().expect("listed").join("\n")).expect("written");
        check_mounts(&list, |_| true).expect("all are there");
        fs::write(&list, "/ 1:1\n").expect("written");
        assert!(check_mounts(&list, |_| true).is_err());
        check_mounts(&list, |_| false).expect("not needed");
    }
}
