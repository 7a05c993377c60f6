//! Recreates Unix sockets. The caller has the credentials of the process.

use ckpt::object::fd::{
    unix::{Endpoint, Link, Socket, SOCK_DGRAM},
    FileKind, Files,
};
use kapi::{
    fd::file_ref::FileRef,
    net::{socket_pair, unix},
    task::current::CurrentTask,
    Errno, Result,
};

use super::{connection::Tree, socket, O_PATH};

const S_IFDIR: u32 = 0o40_000;
const S_IFSOCK: u32 = 0o140_000;

/// Creates the two named ends of a socket that has or had a peer. See [`super::connection`].
pub(super) fn create_pair(current: &CurrentTask, saved: &Socket) -> Result<[FileRef; 2]> {
    let own = saved.ends.first().ok_or(Errno::EINVAL)?;
    let peer_name = match &saved.link {
        Link::Closed(name) => name,
        _ => &saved.ends.get(1).ok_or(Errno::EINVAL)?.name,
    };
    let [file, peer] = socket_pair::create(saved.socket_type)?;
    match saved.socket_type {
        SOCK_DGRAM => bind(current, &file, saved, own)?,
        _ => file.unix_set_name(&own.name)?,
    }
    peer.unix_set_name(peer_name).map(|()| [file, peer])
}

/// Creates any other socket.
#[inline(never)]
pub(crate) fn create(current: &CurrentTask, saved: &Socket, tree: &dyn Tree) -> Result<FileRef> {
    let (own, file) = (saved.ends.first().ok_or(Errno::EINVAL)?, unix::create(saved.socket_type)?);
    bind(current, &file, saved, own)?;
    if let Link::Listener(backlog_max) = saved.link {
        file.unix_listen(backlog_max)?;
    }
    // The data comes first, because a shutdown would refuse it.
    if !own.end.unread.is_empty() {
        let sender = unix::create(SOCK_DGRAM)?;
        connect(current, &sender, if saved.path.is_empty() { &own.name } else { &saved.path })?;
        own.end.messages().try_for_each(|message| sender.pair_send(message, &[]))?;
    }
    socket::apply(&file, saved.socket_type, &own.end)?;
    file.unix_apply(own.options, tree.task(own.peer_pid).as_ref()).map(|()| file)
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
