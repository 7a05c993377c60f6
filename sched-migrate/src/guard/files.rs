//! The calls whose verdict depends on the kind of file that they use.

#[cfg(test)]
pub(super) mod tests;

use super::{
    calls::Call,
    int, sockets, Caller, Cause, FileClass, Forward,
    Verdict::{self, Home, Local, PreferHome},
};

/// The status flag that makes each write append.
pub const O_APPEND: u32 = 0o2000;
/// The status flag that makes reads and writes fail instead of waiting.
pub const O_NONBLOCK: u32 = 0o4000;
/// The ioctl that counts the unread bytes.
pub const FIONREAD: u32 = 0x541b;

/// A call that the module makes itself, because the kernel would not ask the node with the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// `F_GETFL`.
    GetFlags,
    /// `F_SETFL`.
    SetFlags,
    /// `FIONBIO`.
    SetNonblocking,
    /// `F_GETPIPE_SZ`.
    GetPipeSize,
    /// `F_SETPIPE_SZ`.
    SetPipeSize,
    /// `FIONREAD` of a regular file.
    Unread,
    /// `statfs`.
    Statfs,
    /// `fstatfs`.
    Fstatfs,
    /// `writev` to a regular file, which the kernel would split into a write for each buffer.
    Writev,
    /// `splice`.
    Splice,
    /// `sendfile`.
    Sendfile,
    /// `copy_file_range`.
    CopyRange,
    /// `mmap` of a regular file, shared and writable. It works if the home has the file in memory.
    MapShared,
    /// A record lock that is relative to the position or the size of a remote file. It fails.
    RelativeLock,
}

/// The type of a file, on whichever node it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileType {
    /// A regular file.
    Regular,
    /// A directory.
    Directory,
    /// A pipe, with or without a name.
    Pipe,
    /// A socket.
    Socket,
    /// A terminal.
    Terminal,
    /// Any other device.
    Device,
    /// An anonymous inode, such as an inotify instance.
    Anonymous,
}

/// What the rules need to know about an open descriptor, beyond its [`FileClass`].
#[derive(Clone, Copy, Debug)]
pub struct Descriptor {
    /// The type of its file.
    pub kind: FileType,
    /// It is a proxy whose status flags are those of the holder's file.
    pub shares_flags: bool,
    /// A proxy for such a file forwards the ioctl in question.
    pub forwards_ioctl: bool,
}

pub(super) fn check(call: Call, args: &[u64; 6], caller: &dyn Caller) -> Verdict {
    const RWF_NOWAIT: u32 = 8;
    let [first, second, third, _, fifth, sixth] = args.map(int);
    let is_regular = |fd| caller.file(fd) == FileClass::RemoteRegular;
    let is_pipe = |fd| is_remote(caller.file(fd)) && type_of(fd, caller) == Some(FileType::Pipe);
    match call {
        Call::writev if is_regular(first) => forward(Request::Writev),
        Call::splice if [first, third].into_iter().any(|fd| is_regular(fd) || is_pipe(fd)) => {
            forward(Request::Splice)
        }
        Call::sendfile if is_regular(first) || is_regular(second) => {
            match type_of(second, caller) {
                Some(FileType::Device) => unsupported(caller),
                _ => forward(Request::Sendfile),
            }
        }
        // Only a real pipe can take the data of a socket.
        Call::sendfile if type_of(second, caller) == Some(FileType::Socket) && is_pipe(first) => {
            unsupported(caller)
        }
        Call::copy_file_range if is_regular(first) || is_regular(third) => {
            forward(Request::CopyRange)
        }
        Call::preadv2 | Call::pwritev2 if sixth & RWF_NOWAIT != 0 => {
            match (caller.file(first), type_of(first, caller)) {
                (FileClass::Local, _) | (_, Some(FileType::Socket)) => Local,
                _ => unsupported(caller),
            }
        }
        Call::preadv2 | Call::pwritev2 => Local,
        Call::tee => unless_remote(&[first, second], caller),
        Call::vmsplice => unless_remote(&[first], caller),
        Call::mmap if is_regular(fifth) && can_be_uncached(args) => forward(Request::MapShared),
        Call::mmap if is_regular(fifth) || type_of(fifth, caller) == Some(FileType::Device) => {
            unless_remote(&[fifth], caller)
        }
        // Proxies for pipes, sockets and terminals fail the last three as the real files do.
        Call::writev
        | Call::splice
        | Call::sendfile
        | Call::copy_file_range
        | Call::mmap
        | Call::ftruncate
        | Call::fallocate => Local,
        Call::ioctl => ioctl(first, second, caller),
        Call::fcntl => fcntl(first, second, args[2], caller),
        Call::flock => lock(first, caller),
        // An instance that has stayed at home can be read from anywhere, but changed only there.
        Call::inotify_add_watch | Call::inotify_rm_watch => match caller.file(first) {
            FileClass::Remote => Home(Cause::FileOperation),
            _ => Local,
        },
        Call::statfs => forward(Request::Statfs),
        Call::fstatfs => forward(Request::Fstatfs),
        Call::fchmod | Call::fchown if type_of(first, caller) == Some(FileType::Socket) => Local,
        // The rest concern attributes. Those with a path use the descriptor if the path is empty.
        _ if is_regular(first) => Local,
        _ => unless_remote(&[first], caller),
    }
}

/// Whether an `mmap` asks for shared, writable memory that needs no pages on this node.
fn can_be_uncached(args: &[u64; 6]) -> bool {
    const PROT_READ: u64 = 0x1;
    const PROT_WRITE: u64 = 0x2;
    const TYPE: u64 = 0xf;
    const SHARED: u64 = 0x1;
    const SHARED_VALIDATE: u64 = 0x3;
    /// `MAP_LOCKED`, `MAP_POPULATE` and `MAP_HUGETLB`.
    const NEEDS_PAGES: u64 = 0x2000 | 0x8000 | 0x4_0000;
    let [_, _, protection, flags, ..] = *args;
    protection & !PROT_READ == PROT_WRITE
        && matches!(flags & (TYPE | NEEDS_PAGES), SHARED | SHARED_VALIDATE)
}

fn forward(request: Request) -> Verdict {
    Verdict::Forward(Forward::Files(request))
}

fn unsupported(caller: &dyn Caller) -> Verdict {
    Home(Cause::FileOperation).if_balanced(caller)
}

pub(super) fn type_of(fd: u32, caller: &dyn Caller) -> Option<FileType> {
    caller.descriptor(fd, None).map(|it| it.kind)
}

pub(super) fn is_remote(file: FileClass) -> bool {
    !matches!(file, FileClass::Holonfs | FileClass::Local)
}

fn unless_remote(fds: &[u32], caller: &dyn Caller) -> Verdict {
    if fds.iter().any(|fd| is_remote(caller.file(*fd))) {
        unsupported(caller)
    } else {
        Local
    }
}

fn status_flags(fd: u32, request: Request, caller: &dyn Caller) -> Verdict {
    match caller.descriptor(fd, None) {
        Some(it) if it.shares_flags => forward(request),
        _ => Local,
    }
}

/// A lock is taken away from home only if the process can return with it.
fn lock(fd: u32, caller: &dyn Caller) -> Verdict {
    match (caller.file(fd), type_of(fd, caller)) {
        (_, None) | (FileClass::RemoteRegular | FileClass::Holonfs, _) => Local,
        (FileClass::Local, _) => PreferHome(Cause::Pins).if_balanced(caller),
        _ => unsupported(caller),
    }
}

/// The kernel would resolve `SEEK_CUR` and `SEEK_END` by the proxy, which has no position or size.
fn record_lock(fd: u32, address: u64, caller: &dyn Caller) -> Verdict {
    let mut type_and_whence = [0; 4];
    let is_relative = caller.file(fd) == FileClass::RemoteRegular
        && caller.read(address, &mut type_and_whence)
        && matches!(type_and_whence, [_, _, 1 | 2, 0]);
    if !is_relative {
        lock(fd, caller)
    } else if caller.is_balanced() {
        Home(Cause::FileOperation)
    } else {
        forward(Request::RelativeLock)
    }
}

fn ioctl(fd: u32, request: u32, caller: &dyn Caller) -> Verdict {
    const TCGETS: u32 = 0x5401;
    const TIOCGPGRP: u32 = 0x540f;
    const TIOCGWINSZ: u32 = 0x5413;
    const FIONBIO: u32 = 0x5421;
    const FIONCLEX: u32 = 0x5450;
    const FIOCLEX: u32 = 0x5451;
    const FICLONE: u32 = 0x4004_9409;
    const TCGETS2: u32 = 0x802c_542a;
    /// `TIOCSCTTY`, `TIOCPKT`, `TIOCNOTTY`, `TIOCGPTPEER` and `TIOCSPTLCK`.
    const TERMINAL_SETUP: [u32; 5] = [0x540e, 0x5420, 0x5422, 0x5441, 0x4004_5431];
    let class = caller.file(fd);
    if class == FileClass::Local {
        return Local;
    }
    let Some(file) = caller.descriptor(fd, Some(request)) else { return Local };
    match (file.kind, request) {
        (FileType::Terminal, _) if TERMINAL_SETUP.contains(&request) => Home(Cause::JobControl),
        _ if class == FileClass::Remote && sockets::bypasses_proxy(request) => Home(Cause::Network),
        (_, FIONBIO) => status_flags(fd, Request::SetNonblocking, caller),
        (FileType::Regular, FIONREAD) => forward(Request::Unread),
        (_, TCGETS | TCGETS2 | TIOCGPGRP | TIOCGWINSZ | FIONCLEX | FIOCLEX) => Local,
        // Those of terminals fail with `ENOTTY` on other files, except perhaps on devices.
        _ if file.forwards_ioctl && file.kind != FileType::Device || !caller.is_balanced() => Local,
        (_, FICLONE) if class == FileClass::Holonfs => reflink(caller.home_fs_type(fd)),
        (FileType::Terminal, _) => PreferHome(Cause::JobControl),
        _ => Home(Cause::FileOperation),
    }
}

/// `cp` tries a reflink for every file, so it stays if the attempt would fail at home too.
fn reflink(fs_type: Option<u64>) -> Verdict {
    const EXT4: u64 = 0xef53;
    const TMPFS: u64 = 0x0102_1994;
    const F2FS: u64 = 0xf2f5_2010;
    match fs_type {
        Some(EXT4 | TMPFS | F2FS) => Local,
        _ => PreferHome(Cause::FileOperation),
    }
}

fn fcntl(fd: u32, command: u32, arg: u64, caller: &dyn Caller) -> Verdict {
    const DUPFD: u32 = 0;
    const SETFD: u32 = 2;
    const GETFL: u32 = 3;
    const SETFL: u32 = 4;
    const GETLK: u32 = 5;
    const SETLKW: u32 = 7;
    const SETOWN: u32 = 8;
    const GETOWN: u32 = 9;
    const SETSIG: u32 = 10;
    const GETSIG: u32 = 11;
    const SETOWN_EX: u32 = 15;
    const GETOWN_EX: u32 = 16;
    const OFD_GETLK: u32 = 36;
    const OFD_SETLKW: u32 = 38;
    const NOTIFY: u32 = 1026;
    const DUPFD_QUERY: u32 = 1027;
    const DUPFD_CLOEXEC: u32 = 1030;
    const SETPIPE_SZ: u32 = 1031;
    const GETPIPE_SZ: u32 = 1032;
    const ADD_SEALS: u32 = 1033;
    const GET_SEALS: u32 = 1034;
    match command {
        DUPFD..=SETFD | DUPFD_QUERY | DUPFD_CLOEXEC => Local,
        GETFL => status_flags(fd, Request::GetFlags, caller),
        SETFL => status_flags(fd, Request::SetFlags, caller),
        GETPIPE_SZ => pipe_size(fd, Request::GetPipeSize, caller),
        SETPIPE_SZ => pipe_size(fd, Request::SetPipeSize, caller),
        GETLK..=SETLKW | OFD_GETLK..=OFD_SETLKW => record_lock(fd, arg, caller),
        _ if caller.file(fd) == FileClass::Local => match (command, type_of(fd, caller)) {
            // A socket pair moves with its owner and its signal.
            (GETOWN | GETSIG | GETOWN_EX | GET_SEALS, _) | (_, None | Some(FileType::Socket)) => {
                Local
            }
            _ => PreferHome(Cause::Pins).if_balanced(caller),
        },
        ADD_SEALS | GET_SEALS => PreferHome(Cause::FileOperation),
        // dnotify would see only this node's changes. The others may come first, and would then
        // prevent the return.
        NOTIFY | SETOWN | SETSIG | SETOWN_EX
            if !caller.is_balanced() && type_of(fd, caller) == Some(FileType::Directory) =>
        {
            PreferHome(Cause::FileOperation)
        }
        _ => unsupported(caller),
    }
}

fn pipe_size(fd: u32, request: Request, caller: &dyn Caller) -> Verdict {
    match caller.descriptor(fd, None).filter(|it| it.kind == FileType::Pipe) {
        Some(_) if is_remote(caller.file(fd)) => forward(request),
        _ => Local,
    }
}
