//! Decides on calls whose path lookup enters `/proc`, `/sys` or `/dev`, which belong to the node.
//!
//! holonfs reports when a lookup reaches one of these mount points, so other paths cost nothing,
//! and a symbolic link or a relative path cannot slip through. The call may continue only if its
//! path is, literally, one whose file means the same on every node.

use super::{calls::Call, Caller, Cause, FileClass, Syscall, Verdict};

/// The size of a buffer that holds every path which may stay on this node, except for very long
/// names in `/dev/shm`.
pub const PATH_LEN_MAX: usize = 128;

/// A file system of the node in a job's root directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mount {
    /// `/proc`.
    Proc,
    /// `/sys`.
    Sys,
    /// `/dev`.
    Dev,
}

impl Mount {
    /// The one on this entry of the root directory.
    pub fn named(name: &[u8]) -> Option<Self> {
        match name {
            b"proc" => Some(Self::Proc),
            b"sys" => Some(Self::Sys),
            b"dev" => Some(Self::Dev),
            _ => None,
        }
    }
}

/// What a call does with a path, in ascending order of effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Access {
    Inspect,
    Read,
    Write,
    Change,
}

/// The caller's own entries of `/proc` that mention neither other processes nor mounts.
const OWN: &[&[u8]] = &[
    b"auxv",
    b"cgroup",
    b"cmdline",
    b"comm",
    b"cwd",
    b"environ",
    b"exe",
    b"fd",
    b"limits",
    b"maps",
    b"smaps",
    b"smaps_rollup",
    b"statm",
];

/// Properties of the kernel, and the CPU counts, which libraries read when a program starts.
const KERNEL: &[&[u8]] = &[
    b"/proc/filesystems",
    b"/proc/sys/crypto/fips_enabled",
    b"/proc/sys/kernel/cap_last_cap",
    b"/proc/sys/kernel/ngroups_max",
    b"/proc/sys/kernel/osrelease",
    b"/proc/sys/kernel/random/uuid",
    b"/proc/sys/vm/overcommit_memory",
    b"/sys/devices/system/cpu/online",
    b"/sys/devices/system/cpu/possible",
    b"/sys/fs/selinux",
    b"/sys/kernel/mm/transparent_hugepage/enabled",
    b"/sys/kernel/mm/transparent_hugepage/hpage_pmd_size",
];

/// Decides where a call runs when one of its lookups enters a file system of the node.
pub fn enter(mount: Mount, syscall: &Syscall, caller: &dyn Caller) -> Verdict {
    let mut buffer = [0; PATH_LEN_MAX];
    let mut is_same = |address: u64, access| {
        let path = caller.string(address, &mut buffer);
        path.is_some_and(|path| is_same_everywhere(path, mount, access, caller))
    };
    let [first, second, third, fourth, ..] = syscall.args;
    let is_local = match Call::from_number(syscall.number) {
        Some(Call::stat | Call::lstat | Call::access | Call::readlink | Call::statfs) => {
            is_same(first, Access::Inspect)
        }
        Some(
            Call::newfstatat | Call::statx | Call::faccessat | Call::faccessat2 | Call::readlinkat,
        ) => is_same(second, Access::Inspect),
        Some(Call::execve) => is_same(first, Access::Read),
        Some(Call::open) => is_same(first, opening(second)),
        Some(Call::openat) => is_same(second, opening(third)),
        Some(Call::creat) => is_same(first, Access::Write),
        Some(Call::unlink | Call::mkdir | Call::rmdir | Call::chmod) => {
            is_same(first, Access::Change)
        }
        Some(Call::unlinkat | Call::mkdirat | Call::fchmodat) => is_same(second, Access::Change),
        Some(Call::link | Call::rename) => {
            is_same(first, Access::Change) && is_same(second, Access::Change)
        }
        Some(Call::linkat | Call::renameat | Call::renameat2) => {
            is_same(second, Access::Change) && is_same(fourth, Access::Change)
        }
        _ => false,
    };
    if is_local {
        Verdict::Local
    } else {
        Verdict::Home(Cause::NodeFile)
    }
}

fn opening(flags: u64) -> Access {
    const ACCESS_MODE: u64 = 3;
    if flags & ACCESS_MODE == 0 {
        Access::Read
    } else {
        Access::Write
    }
}

fn is_same_everywhere(path: &[u8], mount: Mount, access: Access, caller: &dyn Caller) -> bool {
    if path.split(|byte| *byte == b'/').any(|name| name == b"..") {
        return false;
    }
    if let Some(name) = path.strip_prefix(b"/dev/") {
        return is_same_device(name, mount, access, caller);
    }
    if let Some(entry) = own_entry(path, caller.pid()) {
        return match entry.strip_prefix(b"fd/") {
            Some(fd) => can_reopen(number(fd), access, caller),
            None => OWN.contains(&entry) && access <= Access::Read,
        };
    }
    match access {
        // `realpath` inspects each directory on the way.
        Access::Inspect if matches!(path, b"/dev" | b"/proc" | b"/proc/self") => true,
        Access::Inspect | Access::Read => KERNEL.contains(&path) || is_cpu_quota(path),
        Access::Write | Access::Change => false,
    }
}

fn is_same_device(name: &[u8], mount: Mount, access: Access, caller: &dyn Caller) -> bool {
    match name {
        b"null" | b"zero" | b"full" | b"random" | b"urandom" | b"tty" => access <= Access::Write,
        b"stdin" => can_reopen(Some(0), access, caller),
        b"stdout" => can_reopen(Some(1), access, caller),
        b"stderr" => can_reopen(Some(2), access, caller),
        b"fd" => access <= Access::Read,
        b"shm" => access == Access::Inspect,
        // `/dev/shm` is the home's, but a symbolic link there may lead into another mount.
        _ if name.starts_with(b"shm/") => mount == Mount::Dev,
        _ => can_reopen(name.strip_prefix(b"fd/").and_then(number), access, caller),
    }
}

/// A forwarded regular file can be neither truncated nor given a position of its own.
fn can_reopen(fd: Option<u32>, access: Access, caller: &dyn Caller) -> bool {
    fd.is_some_and(|fd| match access {
        Access::Inspect => true,
        Access::Read | Access::Write => caller.file(fd) != FileClass::RemoteRegular,
        Access::Change => false,
    })
}

/// Runtimes limit their count of CPUs by the cgroup's quota.
fn is_cpu_quota(path: &[u8]) -> bool {
    path.starts_with(b"/sys/fs/cgroup/")
        && (path.ends_with(b"/cpu.max") || path.ends_with(b"/cgroup.controllers"))
}

/// The rest of a path that leads into the caller's own directory in `/proc`.
fn own_entry(path: &[u8], pid: u32) -> Option<&[u8]> {
    let mut parts = path.strip_prefix(b"/proc/")?.splitn(2, |byte| *byte == b'/');
    let (directory, entry) = (parts.next()?, parts.next()?);
    let is_own = matches!(directory, b"self" | b"thread-self") || number(directory) == Some(pid);
    is_own.then(|| entry.strip_suffix(b"/").unwrap_or(entry))
}

fn number(digits: &[u8]) -> Option<u32> {
    core::str::from_utf8(digits).ok()?.parse().ok()
}
