//! Makes the calls on files that the kernel would answer without asking a proxy or holonfs.

use kapi::{
    fd::{
        control,
        file_ref::FileRef,
        io::{ioctl_arg, Kind},
        proxy,
    },
    fs::client,
    task::syscall_guard::{self, Action, Current},
    thread, uaccess, Errno, Result,
};
use netproto::msg::file::Control;
use sched_migrate::guard::{
    files::{Descriptor, FileType, Request, O_APPEND, O_NONBLOCK},
    Cause, Syscall,
};

use super::hold_call;
use crate::remote_fd::{End, Transfer};

/// Describes a descriptor of the caller, if it is open. `ioctl` is the request of such a call.
pub(super) fn descriptor(fd: u32, ioctl: Option<u32>) -> Option<Descriptor> {
    let file = client::resolve_fd(fd as i32).ok()?;
    let remote = proxy::operations_of(&file);
    let kind = match remote.map_or_else(|| file.describe().kind, |it| it.kind()) {
        Kind::Regular | Kind::Deleted => FileType::Regular,
        Kind::Directory => FileType::Directory,
        Kind::Pipe | Kind::Fifo => FileType::Pipe,
        Kind::Socket => FileType::Socket,
        Kind::Terminal => FileType::Terminal,
        Kind::Device | Kind::Block => FileType::Device,
        Kind::Anonymous | Kind::Remote => FileType::Anonymous,
    };
    Some(Descriptor {
        kind,
        shares_flags: remote.is_some_and(|it| it.shares_flags(&file)),
        forwards_ioctl: ioctl.is_some_and(|cmd| match kind {
            FileType::Socket => control::socket_forwards_ioctl(cmd),
            _ => ioctl_arg(cmd).is_some(),
        }),
    })
}

pub(super) fn forward(current: &Current, call: &Syscall, request: Request) -> Action {
    let args = call.args;
    current.defer(move |_| execute(request, args))
}

fn execute(request: Request, args: [u64; 6]) -> Result<u64> {
    let [first, second, third, fourth, fifth, sixth] = args;
    let file = || client::resolve_fd(first as i32);
    let transfer = |(from, from_at), (to, to_at), len| -> Result<Transfer> {
        Ok(Transfer { from: End::new(from as u32, from_at)?, to: End::new(to as u32, to_at)?, len })
    };
    match request {
        Request::GetFlags => change_flags(&file()?, 0, 0).map(u64::from),
        Request::SetFlags => set_flags(first as i32, third as u32),
        Request::SetNonblocking => {
            let flags = if uaccess::read::<u32>(third)? == 0 { 0 } else { O_NONBLOCK };
            change_flags(&file()?, O_NONBLOCK, flags).map(|_| 0)
        }
        Request::GetPipeSize => remote(&file()?)?.control(Control::PIPE_SIZE.0, 0, &mut []),
        Request::SetPipeSize => resize_pipe(&file()?, third as u32),
        Request::Unread => uaccess::write(third, &unread(&file()?)?).map(|()| 0),
        Request::RelativeLock => Err(Errno::ENOLCK),
        Request::Statfs => control::statfs(first, second).map(|()| 0),
        Request::Fstatfs => control::fstatfs(first as u32, second).map(|()| 0),
        Request::MapShared => map_shared(&client::resolve_fd(fifth as i32)?, args),
        Request::Writev => file()?.write_gathered(second, third as u32).map(|len| len as u64),
        Request::Splice => transfer((first, second), (third, fourth), fifth)?.splice(sixth as u32),
        Request::Sendfile => transfer((second, third), (first, 0), fourth)?.sendfile(),
        Request::CopyRange => {
            transfer((first, second), (third, fourth), fifth)?.copy_range(sixth as u32)
        }
    }
}

/// If another thread has replaced the descriptor since the verdict, the call is made again.
fn remote(file: &FileRef) -> Result<&dyn proxy::Operations> {
    proxy::operations_of(file).ok_or(Errno::ERESTARTNOINTR)
}

fn change_flags(file: &FileRef, mask: u32, flags: u32) -> Result<u32> {
    remote(file)?.change_flags(file, mask, flags)
}

fn set_flags(fd: i32, flags: u32) -> Result<u64> {
    /// `O_DIRECT` and `O_NOATIME`, which a holder refuses to change.
    const RARE: u32 = 0o40_000 | 0o1_000_000;
    let rare = if syscall_guard::is_guarded() { RARE } else { 0 };
    let file = FileRef::of_fd(fd)?;
    let shared = client::proxy_of(&file);
    let now = match change_flags(shared.unwrap_or(&file), O_APPEND | O_NONBLOCK | rare, flags) {
        Err(Errno::EOPNOTSUPP) => return Err(hold_call(Cause::FileOperation)),
        result => result?,
    };
    // `pwrite` does not go through the proxy of a shared file, and depends on `O_APPEND` too.
    shared.inspect(|_| file.set_flags(now));
    Ok(0)
}

/// The holder applies the limits of an unprivileged user.
fn resize_pipe(file: &FileRef, size: u32) -> Result<u64> {
    const CAP_SYS_RESOURCE: u32 = 24;
    match remote(file)?.control(Control::RESIZE_PIPE.0, size.into(), &mut []) {
        Err(Errno::EPERM) if syscall_guard::is_guarded() && thread::capable(CAP_SYS_RESOURCE) => {
            Err(hold_call(Cause::FileOperation))
        }
        result => result,
    }
}

/// Only an uncached mapping agrees with the reads and writes that go through the proxy, and with
/// the processes that share the open file. Without one, a job that is not balanced gets the
/// kernel's error for the proxy.
#[inline(never)]
fn map_shared(file: &FileRef, args: [u64; 6]) -> Result<u64> {
    remote(file)?;
    match open_uncached(file) {
        Ok(adopted) => control::mmap(&adopted, args),
        Err(Errno::EINTR) => Err(Errno::EINTR),
        Err(_) if syscall_guard::is_guarded() => Err(hold_call(Cause::FileOperation)),
        Err(_) => control::mmap(file, args),
    }
}

fn open_uncached(file: &FileRef) -> Result<FileRef> {
    let adopted = file.adopt_for_stores()?;
    adopted.uncached_ops().ok_or(Errno::ENODEV)?.uncache()?;
    Ok(adopted)
}

/// `FIONREAD` of a regular file, which is negative beyond its end.
#[inline(never)]
fn unread(file: &FileRef) -> Result<i32> {
    const SEEK_CUR: u32 = 1;
    Ok(file.attr()?.size.wrapping_sub(file.llseek(0, SEEK_CUR)?) as i32)
}
