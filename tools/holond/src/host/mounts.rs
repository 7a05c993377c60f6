//! Reads mount tables, and mounts the NFS file systems of portable jobs.

use super::text;
use anyhow::{Context, Result};
use nix::mount::{mount, MsFlags};
use nix::poll::{poll, PollFd, PollFlags, PollTimeout};
use procfs::process::MountInfo;
use serde::{Deserialize, Serialize};
use std::ffi::OsString;
use std::fs::File;
use std::net::{IpAddr, UdpSocket};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

/// The directories that a portable job gets from elsewhere, even if they are on NFS.
const REPLACED: [&str; 7] = ["/proc", "/sys", "/dev", "/run", "/tmp", "/var/tmp", "/etc"];

/// A mounted NFS file system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NfsMount {
    /// The mount point, as `mountinfo` escapes it.
    point: String,
    /// `server:/directory`, escaped in the same way.
    pub(crate) source: String,
    /// `nfs` or `nfs4`.
    fs_type: String,
    /// The options of the mount point, such as `nosuid`.
    flags: Vec<String>,
    /// The options of the file system, such as `vers=4.2`.
    options: Vec<String>,
}

/// The mount table of a process, given as a PID or as `self`.
pub(crate) fn table_of(process: impl std::fmt::Display) -> Result<Vec<MountInfo>> {
    text_of(process).map(|table| parse(&table))
}

/// The mount points of this node.
pub(crate) fn points<T: FromIterator<PathBuf>>() -> Result<T> {
    let point = |it: &MountInfo| PathBuf::from(unescape(&it.mount_point.to_string_lossy()));
    Ok(table_of("self")?.iter().map(point).collect())
}

/// The mount table of a process. Parsing it takes several times as long as reading it.
pub(crate) fn text_of(process: impl std::fmt::Display) -> Result<String> {
    let path = format!("/proc/{process}/mountinfo");
    text::read(&path).context(path)
}

/// Detects mounts, unmounts and remounts in the namespace of a process, which it keeps alive.
pub(crate) struct Watch(File);

impl Watch {
    pub(crate) fn begin(pid: i32) -> Option<Self> {
        File::open(format!("/proc/{pid}/mountinfo")).ok().map(Self)
    }

    /// Returns the watch if nothing has changed since its beginning.
    pub(crate) fn if_unchanged(self) -> Option<Self> {
        let events =
            poll(&mut [PollFd::new(self.0.as_fd(), PollFlags::POLLPRI)], PollTimeout::ZERO);
        (events == Ok(0)).then_some(self)
    }
}

pub(crate) fn parse(table: &str) -> Vec<MountInfo> {
    table.lines().filter_map(|line| MountInfo::from_line(line).ok()).collect()
}

pub(crate) fn is_nfs(mount: &MountInfo) -> bool {
    matches!(mount.fs_type.as_str(), "nfs" | "nfs4")
}

/// The NFS mounts of a process that a portable job can have, each after those that contain it.
pub(crate) fn nfs_of(process: impl std::fmt::Display) -> Result<Vec<NfsMount>> {
    let table = text_of(process)?;
    Ok(if table.contains(" - nfs") { nfs_in(&parse(&table)) } else { Vec::new() })
}

fn nfs_in(table: &[MountInfo]) -> Vec<NfsMount> {
    let is_usable = |(index, it): &(usize, &MountInfo)| {
        let is_covered = table[index + 1..].iter().any(|later| later.mount_point == it.mount_point);
        let is_replaced = REPLACED.iter().any(|top| it.mount_point.starts_with(top));
        is_nfs(it) && !is_covered && !is_replaced && it.mount_point != Path::new("/")
    };
    let described = |(_, it): (usize, &MountInfo)| {
        let word = |(key, value): (&String, &Option<String>)| match value {
            Some(value) => format!("{key}={value}"),
            None => key.clone(),
        };
        NfsMount {
            point: it.mount_point.to_string_lossy().into_owned(),
            source: it.mount_source.clone().unwrap_or_default(),
            fs_type: it.fs_type.clone(),
            flags: it.mount_options.keys().cloned().collect(),
            options: it.super_options.iter().map(word).collect(),
        }
    };
    let mut all: Vec<NfsMount> =
        table.iter().enumerate().filter(is_usable).map(described).collect();
    all.sort_by_key(NfsMount::path);
    all
}

/// Decodes the octal escapes of a mount table.
pub(crate) fn unescape(text: &str) -> OsString {
    let mut parts = text.split('\\');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        match part.get(..3).and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
            Some(byte) => bytes.extend([byte].iter().chain(&part.as_bytes()[3..])),
            None => bytes.extend(b"\\".iter().chain(part.as_bytes())),
        }
    }
    OsString::from_vec(bytes)
}

impl NfsMount {
    pub(crate) fn path(&self) -> PathBuf {
        unescape(&self.point).into()
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.flags.iter().any(|flag| flag == "ro")
    }

    /// The same mount, but read-only if `condition` holds.
    pub(crate) fn read_only_if(mut self, condition: bool) -> Self {
        if condition {
            self.flags.retain(|flag| flag != "rw" && flag != "ro");
            self.flags.push("ro".into());
        }
        self
    }

    /// Whether this machine is the server.
    pub(crate) fn is_served_here(&self) -> bool {
        let address = self.options.iter().find_map(|it| it.strip_prefix("addr=")?.parse().ok());
        // Binding succeeds only for a local address.
        address.is_some_and(|address: IpAddr| UdpSocket::bind((address, 0)).is_ok())
    }

    /// Mounts the same directory at `target` with caches of its own. The existing mount may
    /// remember, for up to a minute, that a file which another client has created does not exist.
    pub(crate) fn mount_with_empty_cache(&self, target: &Path) -> nix::Result<()> {
        let known = [
            ("ro", MsFlags::MS_RDONLY),
            ("nosuid", MsFlags::MS_NOSUID),
            ("nodev", MsFlags::MS_NODEV),
            ("noexec", MsFlags::MS_NOEXEC),
            ("noatime", MsFlags::MS_NOATIME),
            ("nodiratime", MsFlags::MS_NODIRATIME),
            ("nosymfollow", MsFlags::from_bits_retain(libc::MS_NOSYMFOLLOW)),
        ];
        let set = known.into_iter().filter(|(name, _)| self.flags.iter().any(|it| it == name));
        let flags = set.fold(MsFlags::empty(), |all, (_, flag)| all | flag);
        let options =
            self.options.iter().map(String::as_str).filter(|it| !["rw", "ro"].contains(it));
        let options = options.chain(["nosharecache"]).collect::<Vec<_>>().join(",");
        let source = unescape(&self.source);
        mount(Some(source.as_os_str()), target, Some(&*self.fs_type), flags, Some(&*options))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(point: &str, kind: &str, address: &str) -> String {
        format!("9 1 0:5 / {point} ro,nosuid - {kind} nas:/x rw,vers=4.2,addr={address}\n")
    }

    #[test]
    fn only_visible_nfs_mounts_are_given_to_a_job() {
        let points = ["/", "/home/a\\040b", "/home", "/tmp/x", "/covered"];
        let table = points.map(|it| line(it, "nfs4", "192.0.2.1")).concat();
        let found = nfs_in(&parse(&(table + &line("/covered", "ext4", "192.0.2.1"))));
        let paths: Vec<PathBuf> = found.iter().map(NfsMount::path).collect();
        assert_eq!(paths, [Path::new("/home"), Path::new("/home/a b")]);
        assert!(found[0].is_read_only() && !found[0].is_served_here());
        assert!(nfs_in(&parse(&line("/x", "nfs", "127.0.0.1")))[0].is_served_here());
    }
}
