//! Recreates Unix sockets. The caller has the credentials of the process.

use ckpt::object::fd::{
    unix::{Endpoint, Link, Socket, SOCK_DGRAM},
    FileKind, Files,
};
use kapi::{
    fd::file_ref::FileRef,
    net::{socket_pair, unix},
    task::{current::CurrentTask, Task},
    Errno, Result,
};
use netproto::Pid;

use super::{socket, O_PATH};

const S_IFDIR: u32 = 0o40_000;
const S_IFSOCK: u32 = 0o140_000;

/// Returns the socket, and the second end of a connection. `task_of` finds a process of the image.
#[inline(never)]
pub(crate) fn create(
    current: &CurrentTask,
    saved: &Socket,
    task_of: &dyn Fn(Pid) -> Option<Task>,
) -> Result<(FileRef, Option<FileRef>)> {
    let own = saved.ends.first().ok_or(Errno::EINVAL)?;
    let (file, second) = match &saved.link {
        Link::Connection => {
            let other = saved.ends.get(1).ok_or(Errno::EINVAL)?;
            let [file, second] = create_pair(current, saved, own, &other.name)?;
            send_unread(other, &file)?;
            (file, Some(second))
        }
        Link::Closed(name) => {
            let [file, _] = create_pair(current, saved, own, name)?;
            (file, None)
        }
        _ => (create_single(current, saved, own)?, None),
    };
    // The data has come first, because a shutdown would refuse it.
    for (it, file) in saved.ends.iter().zip([&file].into_iter().chain(&second)) {
        socket::apply(file, saved.socket_type, &it.end)?;
        file.unix_apply(it.options, task_of(it.peer_pid).as_ref())?;
    }
    Ok((file, second))
}

fn create_pair(
    current: &CurrentTask,
    saved: &Socket,
    own: &Endpoint,
    peer_name: &[u8],
) -> Result<[FileRef; 2]> {
    let [file, peer] = socket_pair::create(saved.socket_type)?;
    match saved.socket_type {
        SOCK_DGRAM => bind(current, &file, saved, own)?,
        _ => file.unix_set_name(&own.name)?,
    }
    peer.unix_set_name(peer_name)?;
    send_unread(own, &peer).map(|()| [file, peer])
}

fn create_single(current: &CurrentTask, saved: &Socket, own: &Endpoint) -> Result<FileRef> {
    let file = unix::create(saved.socket_type)?;
    bind(current, &file, saved, own)?;
    if let Link::Listener(backlog_max) = saved.link {
        file.unix_listen(backlog_max)?;
    }
    if !own.end.unread.is_empty() {
        let sender = unix::create(SOCK_DGRAM)?;
        connect(current, &sender, if saved.path.is_empty() { &own.name } else { &saved.path })?;
        send_unread(own, &sender)?;
    }
    Ok(file)
}

fn send_unread(to: &Endpoint, from: &FileRef) -> Result {
    to.end.messages().try_for_each(|message| from.pair_send(message))
}

fn bind(current: &CurrentTask, file: &FileRef, saved: &Socket, own: &Endpoint) -> Result {
    if own.name.is_empty() {
        return Ok(());
    }
    let open = || FileRef::open_no_symlinks(&saved.path, O_PATH, S_IFSOCK);
    let inode = (!saved.path.is_empty()).then(open).transpose()?;
    current.unix_bind(file, &own.name, inode.as_ref())
}

/// The whole path may be too long for an address, so the lookup starts in its directory.
fn connect(current: &CurrentTask, file: &FileRef, target: &[u8]) -> Result {
    let (directory, name) = match target.iter().rposition(|byte| *byte == b'/') {
        Some(slash) if target.first() != Some(&0) => target.split_at(slash + 1),
        _ => (&b"/"[..], target),
    };
    current.unix_connect(file, name, &FileRef::open_no_symlinks(directory, O_PATH, S_IFDIR)?)
}

/// The descriptors of the connected datagram sockets, with their targets.
pub(crate) fn senders(files: &Files) -> impl Iterator<Item = (u32, &[u8])> {
    files.each().filter_map(|(first, kind)| match kind {
        FileKind::UnixSocket(Socket { link: Link::SendsTo(to), .. }) => Some((first.fd, &to[..])),
        _ => None,
    })
}

/// Connects the [`senders`], once all processes have bound their sockets.
pub(crate) fn connect_senders(current: &CurrentTask, files: &Files) -> Result {
    senders(files).try_for_each(|(fd, to)| connect(current, &FileRef::of_fd(fd as i32)?, to))
}
