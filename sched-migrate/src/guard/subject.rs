//! Names what a system call acts on, for the event that reports its return home.

use core::fmt;

use super::{calls::Call, int, Syscall};

/// The file that a call uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum File {
    /// The path at this address.
    Path(u64),
    /// This descriptor.
    Descriptor(u32),
}

/// Which argument of a call names its file.
#[rustfmt::skip]
pub fn file(syscall: &Syscall) -> Option<File> {
    use Call::*;
    const SUN_PATH_OFFSET: u64 = 2;
    const MAP_ANONYMOUS: u64 = 0x20;
    let [first, second, _, fourth, fifth, _] = syscall.args;
    Some(match Call::from_number(syscall.number)? {
        open | creat | stat | lstat | statfs | access | readlink | execve | chdir | chroot
        | truncate | mkdir | rmdir | unlink | rename | link | chmod | chown | umount2 | memfd_create
        | mq_open | mq_unlink => File::Path(first),
        openat | openat2 | newfstatat | statx | faccessat | faccessat2 | readlinkat | execveat
        | mkdirat | unlinkat | renameat | renameat2 | linkat | fchmodat | mount | name_to_handle_at
        | inotify_add_watch => File::Path(second),
        connect | bind => File::Path(second.wrapping_add(SUN_PATH_OFFSET)),
        ioctl | fcntl | flock | read | write | close | splice | tee | vmsplice | ftruncate
        | fallocate | fchmod | fchown | fstatfs | syncfs | fgetxattr | flistxattr | fsetxattr
        | fremovexattr => File::Descriptor(int(first)),
        mmap if fourth & MAP_ANONYMOUS == 0 => File::Descriptor(int(fifth)),
        _ => return None,
    })
}

type Names = &'static [(u32, &'static str)];

#[rustfmt::skip]
const IOCTLS: Names = &[
    (0x540e, "TIOCSCTTY"), (0x5410, "TIOCSPGRP"), (0x5412, "TIOCSTI"), (0x541b, "FIONREAD"),
    (0x5420, "TIOCPKT"), (0x5422, "TIOCNOTTY"), (0x5441, "TIOCGPTPEER"), (0x5452, "FIOASYNC"),
    (0x8946, "SIOCETHTOOL"), (0x4004_5431, "TIOCSPTLCK"), (0x4004_9409, "FICLONE"),
    (0x4008_6602, "FS_IOC_SETFLAGS"), (0x8008_6601, "FS_IOC_GETFLAGS"),
    (0xc020_660b, "FS_IOC_FIEMAP"),
];
#[rustfmt::skip]
const FCNTLS: Names = &[
    (4, "F_SETFL"), (5, "F_GETLK"), (6, "F_SETLK"), (7, "F_SETLKW"), (8, "F_SETOWN"),
    (9, "F_GETOWN"), (10, "F_SETSIG"), (11, "F_GETSIG"), (15, "F_SETOWN_EX"), (16, "F_GETOWN_EX"),
    (1024, "F_SETLEASE"), (1025, "F_GETLEASE"), (1026, "F_NOTIFY"), (1030, "F_DUPFD_CLOEXEC"),
    (1033, "F_ADD_SEALS"), (1034, "F_GET_SEALS"),
];
#[rustfmt::skip]
const PRCTLS: Names = &[
    (1, "PR_SET_PDEATHSIG"), (22, "PR_SET_SECCOMP"), (26, "PR_SET_TSC"), (33, "PR_MCE_KILL"),
    (35, "PR_SET_MM"), (53, "PR_SET_SPECULATION_CTRL"), (0x5961_6d61, "PR_SET_PTRACER"),
];
#[rustfmt::skip]
const FAMILIES: Names = &[
    (1, "AF_UNIX"), (2, "AF_INET"), (10, "AF_INET6"), (16, "AF_NETLINK"), (17, "AF_PACKET"),
    (29, "AF_CAN"), (31, "AF_BLUETOOTH"), (38, "AF_ALG"), (40, "AF_VSOCK"), (44, "AF_XDP"),
];

fn write_name(out: &mut dyn fmt::Write, names: Names, value: u32) -> fmt::Result {
    match names.iter().find(|(known, _)| *known == value) {
        Some((_, name)) => out.write_str(name),
        None => write!(out, "{value:#x}"),
    }
}

/// Writes the arguments that select what a call does, if it has any.
///
/// # Errors
/// Those of `out`.
pub fn write_command(out: &mut dyn fmt::Write, syscall: &Syscall) -> fmt::Result {
    let [first, second, third, ..] = syscall.args.map(int);
    match Call::from_number(syscall.number) {
        Some(Call::ioctl) => write_name(out, IOCTLS, second),
        Some(Call::fcntl) => write_name(out, FCNTLS, second),
        Some(Call::prctl) => write_name(out, PRCTLS, first),
        Some(Call::socket) => {
            write_name(out, FAMILIES, first)?;
            write!(out, " protocol {third}")
        }
        Some(Call::getsockopt | Call::setsockopt) => write!(out, "level {second} option {third}"),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

    use super::{super::tests::syscall, *};

    #[test]
    fn commands_and_files_are_named() {
        let check = |name, args: &[u64], command: &str, used| {
            let (call, mut text) = (syscall(name, args), String::new());
            write_command(&mut text, &call).expect("written");
            assert_eq!((text.as_str(), file(&call)), (command, used));
        };
        check("ioctl", &[3, 0x540e], "TIOCSCTTY", Some(File::Descriptor(3)));
        check("fcntl", &[3, 0x999], "0x999", Some(File::Descriptor(3)));
        check("socket", &[16, 3, 15], "AF_NETLINK protocol 15", None);
        check("openat", &[3, 4096], "", Some(File::Path(4096)));
        check("mmap", &[0, 1, 3, 0x21, 0], "", None);
    }
}
