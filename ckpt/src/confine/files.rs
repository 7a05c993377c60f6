//! The descriptors of an untrusted image.

use super::{require, Refusal, Result, Rights};
use crate::object::fd::socket::End;
use crate::object::fd::{FileKind, Files};
use crate::object::task::RLIMIT_NOFILE;

pub(super) fn confine(rights: &Rights, files: &mut Files) -> Result {
    let fits = files.fds.iter().all(|it| u64::from(it.fd) < rights.limits[RLIMIT_NOFILE]);
    require(fits, Refusal::Limit("open files"))?;
    files.descriptions.iter_mut().try_for_each(|kind| description(rights, kind))
}

fn description(rights: &Rights, kind: &mut FileKind) -> Result {
    let owner = (rights.creds.user.fs, rights.creds.group.fs);
    match kind {
        FileKind::Remote(_) | FileKind::Handle(_) => return Err(Refusal::ForeignFile),
        FileKind::Pipe(pipe) => (pipe.user, pipe.group) = owner,
        FileKind::SocketPair(pair) => {
            pair.ends.iter_mut().try_for_each(|end| socket_end(rights, end))?;
        }
        // The module binds and connects it with the user's credentials.
        FileKind::UnixSocket(socket) => {
            socket.ends.iter_mut().try_for_each(|it| socket_end(rights, &mut it.end))?;
        }
        FileKind::Inet(socket) => {
            socket.confine(owner, rights.socket_buffer_max, rights.backlog_max);
            require(socket.has_valid_error(), Refusal::Invalid("socket errors"))?;
        }
        // These are opened with the user's credentials.
        FileKind::Path(_) | FileKind::Device(_) | FileKind::Fifo(_) | FileKind::KernelFile(_) => {}
        // These refer to other descriptions of the same images.
        FileKind::Shared(_) | FileKind::PipeEnd(_) | FileKind::SocketPairEnd(_) => {}
        // System calls create these.
        FileKind::EventFd(_)
        | FileKind::TimerFd(_)
        | FileKind::SignalFd(_)
        | FileKind::PidFd(_)
        | FileKind::ReapedPidFd(_)
        | FileKind::Epoll(_)
        | FileKind::HungUpTerminal(_)
        | FileKind::Inotify(_)
        | FileKind::IoUring(_) => {}
    }
    Ok(())
}

fn socket_end(rights: &Rights, end: &mut End) -> Result {
    /// Less than the kernel charges for an empty message.
    const OVERHEAD: usize = 256;
    let max = rights.socket_buffer_max;
    end.send_buffer = end.send_buffer.min(max);
    end.receive_buffer = end.receive_buffer.min(max);
    // The last message may overfill the buffer by its own size.
    let queued: usize = end.messages().map(|it| it.len() + OVERHEAD).sum();
    require(u32::try_from(queued / 2).is_ok_and(|it| it <= max), Refusal::Limit("socket buffers"))
}
