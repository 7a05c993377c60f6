//! The descriptors of an untrusted image.

use alloc::vec::Vec;

use super::{require, Refusal, Result, Rights};
use crate::id::Pid;
use crate::object::creds::Creds;
use crate::object::fd::node_socket::{NodeSocket, Source};
use crate::object::fd::pty::{Master, DEFAULT_GROUP};
use crate::object::fd::socket::End;
use crate::object::fd::unix::{Link, Socket, NAME_LEN_MAX, SOCK_DGRAM};
use crate::object::fd::{FileKind, Files};
use crate::object::task::RLIMIT_NOFILE;
use crate::object::unix_state::{Attributes, UnixState};

pub(super) fn confine(rights: &Rights, files: &mut Files) -> Result {
    let fits = files.fds.iter().all(|it| u64::from(it.fd) < rights.limits[RLIMIT_NOFILE]);
    require(fits, Refusal::Limit("open files"))?;
    files.descriptions.iter_mut().try_for_each(|kind| description(rights, kind))
}

/// The module passes only descriptors that the tables of the same images have.
pub(super) fn unix_state(rights: &Rights, state: &mut UnixState) -> Result {
    let UnixState { hidden: _, additions } = state;
    for attributes in additions.iter_mut().flat_map(|it| &mut it.attributes) {
        let Attributes { options: _, mode: _, is_disconnected: _, owner, creator, creator_ids } =
            attributes;
        let Creds { user, group, .. } = &rights.creds;
        *owner = (user.fs, group.fs);
        (*creator, *creator_ids) = (Pid(0), (user.effective, group.effective));
    }
    let passed: usize = additions.iter().map(|it| it.passed.len()).sum();
    let fits = u64::try_from(passed).is_ok_and(|it| it <= rights.limits[RLIMIT_NOFILE]);
    require(fits, Refusal::Limit("open files"))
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
            sender_name(socket)?;
        }
        FileKind::Inet(socket) => {
            socket.confine(owner, rights.socket_buffer_max, rights.backlog_max);
            require(socket.has_valid_error(), Refusal::Invalid("socket errors"))?;
        }
        FileKind::PtyMaster(master) => terminal(rights, master),
        // It is opened through the master that the module has created for the same images.
        FileKind::PtySlave(_) => {}
        // The module binds and connects them as the user, and only to each other. Their queues are
        // charged to the job, and the size of a record is no more than TCP lets a user queue.
        FileKind::NodeSocket(NodeSocket { flags: _, place: _, source }) => {
            let Source::Here(set) = source else { return Ok(()) };
            for socket in set.sockets_mut() {
                socket.limit(rights.socket_buffer_max, rights.backlog_max);
                require(socket.has_valid_error(), Refusal::Invalid("socket errors"))?;
            }
        }
        // These are opened with the user's credentials.
        FileKind::Path(_) | FileKind::Device(_) | FileKind::Fifo(_) | FileKind::KernelFile(_) => {}
        // These refer to other descriptions of the same images.
        FileKind::Shared(_) | FileKind::PipeEnd(_) | FileKind::SocketPairEnd(_) => {}
        // So does this, and the module opens nothing else than a pidfd for it.
        FileKind::ReopenedPidFd(_) => {}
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

/// The terminal is a new one, and its session consists of the new processes. The holder of a master
/// can choose all of its state but the owner.
fn terminal(rights: &Rights, master: &mut Master) {
    let Master {
        user,
        group,
        flags: _,
        number: _,
        mode: _,
        session: _,
        foreground: _,
        settings: _,
        size: _,
        modes: _,
        packet_status: _,
        queues: _,
    } = master;
    *user = rights.creds.user.fs;
    if *group != rights.creds.group.fs && !rights.creds.groups.contains(group) {
        *group = DEFAULT_GROUP;
    }
}

/// The module checks the user's right to a socket's inode, but copies its name, to which a receiver
/// sends its replies. An absolute name therefore becomes the path of that inode, or else relative.
/// Anyone can bind any relative name, and the kernel checks an abstract one.
fn sender_name(socket: &mut Socket) -> Result {
    let can_connect = socket.socket_type == SOCK_DGRAM || socket.link == Link::None;
    for end in socket.ends.iter_mut().filter(|it| can_connect && it.name.starts_with(b"/")) {
        let mut name = Vec::<u8>::new();
        name.try_reserve_exact(NAME_LEN_MAX).map_err(|_| Refusal::NoMemory)?;
        if (1..NAME_LEN_MAX).contains(&socket.path.len()) {
            name.extend_from_slice(&socket.path);
            name.push(0);
        } else {
            name.extend(end.name.iter().skip_while(|byte| **byte == b'/'));
        }
        end.name = name.into();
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
