//! Unix sockets of a job whose home moves, other than the plain pairs of [`super::socket`]. A
//! socket is created anew if its peer is in the job, has been closed, or is the journal or SSSD.

use alloc::vec::Vec;

use ckpt::{
    object::fd::{
        unix::{Endpoint, Link, Socket, SOCK_DGRAM},
        FileKind,
    },
    Bytes,
};
use kapi::{
    fd::file_ref::{FileRef, Revalidate, MAY_WRITE},
    net::unix::Info,
    task::Task,
    Errno,
};
use netproto::Pid;
use sched_migrate::eligible::Fact;

use super::{path, socket, Holder, ObjectKind, Refusal};
use crate::proc::types::tree::ProcessTree;

type Result<T> = core::result::Result<T, Refusal>;

/// The datagram sockets of services that every node has, and that keep no state for a sender.
const LOGS: [&[u8]; 3] =
    [b"/dev/log", b"/run/systemd/journal/dev-log", b"/run/systemd/journal/socket"];

/// The socket of SSSD for users and groups. Its library keeps the connection after a lookup, and
/// connects again if that has been closed, even during a request.
const USER_DATABASE: &[u8] = b"/var/lib/sss/pipes/nss\0";

pub(super) static KIND: ObjectKind = ObjectKind {
    matches: |file, _| Task::current().is_ok_and(|viewer| file.unix_info(&viewer).is_some()),
    shared: Fact::HomeFile,
    describe,
};

fn require(condition: bool, fact: Fact) -> Result<()> {
    condition.then_some(()).ok_or(Refusal::Blocked(fact))
}

fn info_of(holder: Holder<'_>, file: &FileRef) -> Result<Info> {
    file.unix_info(&holder.member.task).ok_or(Refusal::Blocked(Fact::HomeSocket))
}

/// The socket to which it is connected, if the tree has that open.
#[inline(never)]
pub(super) fn peer<'a>(tree: &'a ProcessTree, file: &FileRef) -> Option<&'a FileRef> {
    let identity = file.unix_info(tree.scope()?)?.end.peer;
    let mut open = tree.all.iter().flat_map(|it| &it.snapshot.outline.fds).map(|fd| &fd.file);
    open.find(|it| it.identity() as u64 == identity)
}

fn describe(holder: Holder<'_>, file: &FileRef) -> Result<FileKind> {
    let info = info_of(holder, file)?;
    let (socket_type, link) = (info.end.settings.type_, link(holder, file, &info)?);
    // An accepted socket only shares the name of its listener.
    let is_bound = socket_type == SOCK_DGRAM || !info.has_peer;
    let path = if is_bound { bound_path(holder, file)? } else { Bytes::default() };
    let is_pair = matches!(link, Link::Connection | Link::Closed(_));
    // The restore sends the unread datagrams to the socket's name.
    let is_reachable = is_pair || !path.is_empty() || file.unix_name()?.first() == Some(&0);
    require(is_reachable || info.end.unread_len == 0, Fact::HomeSocketBusy)?;
    require(is_pair || info.end.passed == 0 || !holder.tree.is_frozen, Fact::HomeSocketBusy)?;
    // A restored process is in its Landlock sandbox before it gets its sockets.
    let is_sandboxed = holder.member.snapshot.outline.facts.sandboxed != 0;
    require(is_pair || !is_sandboxed, Fact::HomeSocket)?;
    let mut ends = Vec::new();
    add_endpoint(holder, file, &mut ends)?;
    if link == Link::Connection {
        add_endpoint(holder, peer(holder.tree, file).ok_or(Errno::ESTALE)?, &mut ends)?;
    }
    Ok(FileKind::UnixSocket(Socket { socket_type, link, path, ends }))
}

#[inline(never)]
fn link(holder: Holder<'_>, file: &FileRef, info: &Info) -> Result<Link> {
    let (name, is_datagram) = (file.unix_peer_name()?, info.end.settings.type_ == SOCK_DGRAM);
    Ok(match peer(holder.tree, file) {
        _ if info.listens => Link::Listener(info.backlog_max),
        _ if !info.has_peer => Link::None,
        _ if info.is_peer_closed => Link::Closed(Bytes::from(name)),
        // The listener has yet to accept the connection.
        None if info.end.peer == 0 => return Err(Refusal::Blocked(Fact::HomeSocketBusy)),
        None if socket::may_be_in_flight(holder.tree) => return Err(Errno::EAGAIN.into()),
        None if !is_datagram && name.starts_with(USER_DATABASE) => Link::Closed(Bytes::from(name)),
        None => {
            let log = LOGS.iter().find(|it| is_datagram && name.strip_suffix(b"\0") == Some(it));
            let log = log.ok_or(Refusal::Blocked(Fact::HomeSocketPeer))?;
            Link::SendsTo(Bytes::copy_of(log).map_err(Errno::from)?)
        }
        Some(_) if !is_datagram => Link::Connection,
        Some(other) if name.is_empty() => {
            let is_mutual =
                peer(holder.tree, other).is_some_and(|it| it.identity() == file.identity());
            require(is_mutual && file.unix_name()?.is_empty(), Fact::HomeSocket)?;
            Link::Connection
        }
        // A socket that has connected to a third one would refuse to be connected to again.
        Some(other) if has_other_peer(holder, other, file)? => {
            return Err(Refusal::Blocked(Fact::HomeSocket))
        }
        Some(other) => match other.unix_inode()? {
            Some(inode) => Link::SendsTo(path_of(holder, &inode)?),
            None => Link::SendsTo(Bytes::from(name)),
        },
    })
}

#[inline(never)]
fn has_other_peer(holder: Holder<'_>, file: &FileRef, than: &FileRef) -> Result<bool> {
    info_of(holder, file).map(|it| it.has_peer && it.end.peer != than.identity() as u64)
}

/// Empty if the socket has no inode, or a deleted one.
#[inline(never)]
fn bound_path(holder: Holder<'_>, file: &FileRef) -> Result<Bytes> {
    let Some(inode) = file.unix_inode()?.filter(|it| it.info().unlinked == 0) else {
        return Ok(Bytes::default());
    };
    let path = path_of(holder, &inode)?;
    require(inode.is_replaceable_by(&holder.member.task), Fact::HomeSocketPath).map(|()| path)
}

/// The path under which the process can connect to a socket inode.
#[inline(never)]
fn path_of(holder: Holder<'_>, inode: &FileRef) -> Result<Bytes> {
    let info = inode.info();
    let is_usable = info.by_program == 0
        && !path::is_on_nfs(&info)
        && inode.check_reachable(&holder.member.task, MAY_WRITE, Revalidate::Always).is_ok();
    require(is_usable, Fact::HomeSocketPath)?;
    Ok(Bytes::from(inode.path()?))
}

#[inline(never)]
fn add_endpoint(holder: Holder<'_>, file: &FileRef, ends: &mut Vec<Endpoint>) -> Result<()> {
    let Info { mut end, options, is_busy, is_peer_closed, .. } = info_of(holder, file)?;
    // A running job is likely to have emptied the socket by the time of the freeze. Reading it
    // could also block the job, or take its pending error.
    if !holder.tree.is_frozen {
        end.unread_len = 0;
    }
    let can_carry = !is_busy && holder.tree.queues.can_carry(file, &end);
    require(can_carry || !holder.tree.is_frozen, Fact::HomeSocketBusy)?;
    // The user in `SO_PEERCRED` will be that of the process that recreates the socket.
    let facts = &holder.member.snapshot.outline.facts;
    let is_same_user = [end.creator_uid, end.creator_gid] == [facts.euid, facts.egid];
    let has_no_peer = end.creator == 0 && (!is_peer_closed || end.unread_len == 0);
    require(is_same_user || has_no_peer, Fact::HomeSocketPeer)?;
    ends.try_reserve(1).map_err(Errno::from)?;
    ends.push(Endpoint {
        end: socket::dump(holder.tree, file, &end)?,
        name: Bytes::from(file.unix_name()?),
        options,
        peer_pid: Pid(end.creator),
    });
    Ok(())
}
