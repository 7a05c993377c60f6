//! Finds file systems that a job has mounted away from home.
//!
//! Such a mount exists only in this node's mount namespace of the job, so a process that moved
//! would silently see the directory underneath. The module cannot list mounts, because the kernel
//! exports no interface for that. Mounts at home are harmless: holonfs serves them to every node.

use super::Refusal;
use crate::host::text;
use holon_uapi::file::FS_TYPE;
use sched_migrate::eligible::{Fact, Object};
use std::path::Path;

/// The directories under which the job's init mounts this node's own file systems.
const NODE_LOCAL: [&str; 3] = ["/proc", "/sys", "/dev"];

/// The refusal for the process with this PID, if its job has such a mount.
pub(crate) fn refusal(host_pid: i32) -> Option<Refusal> {
    let table = text::read(format!("/proc/{host_pid}/mountinfo")).ok()?;
    let path = local_mount(&table)?.replace("\\040", " ");
    Some(Refusal::of(Fact::Mount.about(Object::Job), path.as_bytes()))
}

/// The mount point of the first such file system in a `mountinfo` table.
fn local_mount(table: &str) -> Option<&str> {
    let mounts = || {
        table.lines().filter_map(|line| {
            let (mount, source) = line.split_once(" - ")?;
            Some((mount.split(' ').nth(4)?, source.split(' ').next()?))
        })
    };
    mounts().find(|mount| *mount == ("/", FS_TYPE))?;
    let is_ours = |(path, _): &(&str, &str)| match *path {
        "/" => true,
        "/dev/shm" => false,
        _ => NODE_LOCAL.iter().any(|top| Path::new(path).starts_with(top)),
    };
    mounts().find(|mount| !is_ours(mount)).map(|(path, _)| path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mount_on_top_of_holonfs_counts() {
        let table = |root: &str, more: &str| {
            format!("9 1 0:5 / / rw - {root} 0:3 rw\n10 9 0:6 / /dev/pts rw - devpts x rw\n{more}")
        };
        let mount = "11 9 0:7 / /devel rw shared:1 - tmpfs none rw\n";
        assert_eq!(local_mount(&table(FS_TYPE, "")), None);
        assert_eq!(local_mount(&table(FS_TYPE, mount)), Some("/devel"));
        let shm = |kind| table(FS_TYPE, &format!("11 10 0:7 / /dev/shm rw - {kind} x rw\n"));
        assert_eq!(local_mount(&shm("tmpfs")), Some("/dev/shm"));
        assert_eq!(local_mount(&table("ext4", mount)), None);
    }
}
