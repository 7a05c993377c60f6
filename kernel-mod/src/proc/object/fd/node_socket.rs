//! The TCP, UDP and routing sockets of a job whose home moves or that is saved, other than those of
//! its own address. They are created anew if they have no peer, or one within the job. See
//! `docs/internals/job-objects.md`.

pub(crate) mod dump;
pub(crate) mod restore;

use alloc::vec::Vec;

use ckpt::{
    object::fd::inet::{Inet, Pending, Role},
    Bytes,
};
use kapi::{
    fd::file_ref::FileRef,
    net::{address::Socket, node_socket::Holder},
    Result,
};
use sched_migrate::eligible::Fact;

use crate::proc::types::tree::ProcessTree;

/// The first version that replaces the addresses of the old home. Only for cluster version 10.
const ADDRESSES_VERSION: u32 = 11;

/// Whether [`blocker`] decides about the file.
pub(crate) fn applies_to(tree: &ProcessTree, file: &FileRef) -> bool {
    tree.copies_state
        && tree.init.as_ref().is_some_and(|init| file.is_network_socket_of(init))
        && !tree.address.as_ref().is_some_and(|it| it.has(file))
}

/// The descriptors of all such sockets of the tree.
fn all(tree: &ProcessTree) -> impl Iterator<Item = &FileRef> {
    let open = tree.all.iter().flat_map(|it| &it.snapshot.outline.fds).map(|fd| &fd.file);
    open.filter(|file| applies_to(tree, file))
}

/// Whether the sockets are restored with their saved owners, and with capabilities.
fn is_privileged(tree: &ProcessTree) -> bool {
    tree.sockets.are_roots || tree.all.iter().any(|it| it.snapshot.outline.facts.euid == 0)
}

/// Why the socket keeps its job from moving.
#[inline(never)]
pub(crate) fn blocker(tree: &ProcessTree, file: &FileRef) -> Option<Fact> {
    let is_users = |uid| tree.all.iter().all(|it| it.snapshot.outline.facts.euid == uid);
    Some(match () {
        () if !file.is_movable_socket() || file.is_bound_to_device() => Fact::HomeSocketState,
        () if tree.is_used_outside(file) => Fact::HomeFile,
        () if !is_privileged(tree)
            && (file.is_privileged_socket() || !is_users(file.describe().uid)) =>
        {
            Fact::HomeSocketRights
        }
        // The dump reports any failure.
        () => return link_blocker(tree, file).ok()?,
    })
}

fn link_blocker(tree: &ProcessTree, file: &FileRef) -> Result<Option<Fact>> {
    let own = state_of(file)?;
    let is_bound = matches!(own.role(), Role::Datagram | Role::Unconnected | Role::Listener)
        && own.is_bound_to_node();
    let is_outside = match own.role() {
        Role::Ended | Role::Routing => false,
        _ if is_bound && !replaces_addresses(tree) => return Ok(Some(Fact::HomeSocketOlder)),
        // The restore would take it for one of the home's.
        _ if is_bound && !tree.init.as_ref().is_some_and(|it| it.has_address(own.local().ip())) => {
            return Ok(Some(Fact::HomeSocketAddress))
        }
        // The senders name the address in each call, and would go on reaching the old home.
        Role::Datagram if is_bound && own.peer().is_none() => {
            return Ok(Some(Fact::HomeSocketAddress))
        }
        _ if is_bound && has_twin(tree, &own) => return Ok(Some(Fact::HomeSocketAddress)),
        _ if tree.sockets.resets_connections => false,
        Role::Datagram => sends_outside(tree, &own),
        // A running job is about to accept them.
        Role::Listener => tree.is_frozen && has_outside_client(tree, file)?,
        Role::Unconnected => false,
        Role::Connecting | Role::Connection => peer_of(tree, file, &own)? == Peer::Outside,
    };
    Ok(is_outside.then_some(Fact::HomeSocketOutside))
}

/// Whether another socket has its port on an address that a new home may replace by the same one.
fn has_twin(tree: &ProcessTree, own: &Inet) -> bool {
    let (role, local) = (own.role(), own.local());
    all(tree).filter_map(|file| state_of(file).ok()).any(|other| {
        let address = other.local().ip();
        // An IPv4 address is never replaced by 127.0.0.1.
        let may_merge = other.is_bound_to_node() || address.is_ipv6() && address.is_loopback();
        (other.role(), other.local().port()) == (role, local.port())
            && address != local.ip()
            && address.is_ipv4() == local.is_ipv4()
            && may_merge
    })
}

fn replaces_addresses(tree: &ProcessTree) -> bool {
    tree.reader_version >= ADDRESSES_VERSION
}

/// Whether the socket's peer is on this node, at an address that the restore can provide.
fn stays_on_node(tree: &ProcessTree, own: &Inet) -> bool {
    own.is_on_loopback() || replaces_addresses(tree) && own.has_near_peer()
}

/// The socket without its options and queues.
fn state_of(file: &FileRef) -> Result<Inet> {
    Ok(Inet { state: file.inet_state()?.into(), ..Inet::default() })
}

fn inet(Socket { state, options, unread, unsent }: Socket<Vec<u8>>) -> Inet {
    let [state, options, unread, unsent] = [state, options, unread, unsent].map(Bytes::from);
    Inet { flags: 0, state, options, unread, unsent }
}

/// Whether a socket of the tree with this role gets what `sender` sends.
fn has_receiver(tree: &ProcessTree, role: Role, sender: &Inet) -> bool {
    let receives = |it: Inet| it.role() == role && sender.peer().is_some_and(|to| it.covers(to));
    stays_on_node(tree, sender) && all(tree).any(|file| state_of(file).is_ok_and(receives))
}

fn sends_outside(tree: &ProcessTree, own: &Inet) -> bool {
    own.peer().is_some() && !has_receiver(tree, Role::Datagram, own)
}

/// The other end of a TCP connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Peer {
    /// The tree has it open, under this identity.
    Open(usize),
    /// It is in the queue of one of the tree's listeners.
    Unaccepted,
    /// Such a listener has yet to complete the handshake.
    Expected,
    /// It has been closed. Whoever had it, only its remaining data matters.
    Closed,
    /// It has been closed, and has delivered everything.
    Gone,
    Outside,
}

/// `beside` is any socket of the same network.
fn peer_of(tree: &ProcessTree, beside: &FileRef, own: &Inet) -> Result<Peer> {
    if !own.is_on_loopback() && !replaces_addresses(tree) || own.peer() == Some(own.local()) {
        return Ok(Peer::Outside);
    }
    let listens = || has_receiver(tree, Role::Listener, own);
    Ok(match beside.find_beside(&own.opposite()?.state)? {
        _ if own.role() == Role::Connecting && listens() => Peer::Expected,
        _ if own.role() == Role::Connecting => Peer::Outside,
        Holder::Open(identity) if tree.sharing.has_descriptor(identity) => Peer::Open(identity),
        Holder::Unaccepted if listens() => Peer::Unaccepted,
        Holder::HalfOpen if listens() => Peer::Expected,
        Holder::Closed => Peer::Closed,
        Holder::Nobody if own.has_fin() && stays_on_node(tree, own) => Peer::Gone,
        _ => Peer::Outside,
    })
}

/// The client of a connection that the listener has yet to accept.
fn client_of(tree: &ProcessTree, listener: &FileRef, it: &Pending) -> Result<Peer> {
    match it.socket.role() {
        Role::Ended if stays_on_node(tree, &it.socket) => Ok(Peer::Gone),
        _ => peer_of(tree, listener, &it.socket),
    }
}

fn has_outside_client(tree: &ProcessTree, listener: &FileRef) -> Result<bool> {
    for pending in inet(listener.inet_backlog()?).pending() {
        let pending = pending?;
        if pending.is_connected && client_of(tree, listener, &pending)? == Peer::Outside {
            return Ok(true);
        }
    }
    Ok(false)
}
