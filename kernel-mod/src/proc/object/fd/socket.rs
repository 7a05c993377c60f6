//! Sockets. A Unix socket pair whose open ends are private to the tree is created anew, with its
//! unread messages. Any other socket stays on its node, and is used through a proxy.

use alloc::vec::Vec;

use ckpt::{
    object::{
        fd::{
            socket::{End, Pair, PairEnd},
            unix::{Endpoint, Link, Socket, SOCK_DGRAM},
            Earlier, FileKind, Files,
        },
        unix_state::{Addition, Attributes, UnixState},
    },
    Bytes,
};
use kapi::{
    alloc::collected,
    fd::file_ref::{self, FileRef},
    net::socket_pair::{self, Settings, DEFAULT_OPTIONS},
    Errno, Result,
};
use netproto::Pid;
use sched_migrate::{
    eligible::{Fact, Object},
    guard::SEND_BUFFER_MAX,
    table::Table,
};

use super::{connection, unix, O_PATH};
use crate::proc::{
    object::address,
    types::{
        file::is_proxy,
        queues::SHORT_QUEUE_MAX,
        tree::{Member, ProcessTree},
    },
};

const _: () = assert!(2 * SEND_BUFFER_MAX <= SHORT_QUEUE_MAX);

/// An end of a pair, with its state.
type Open<'a> = (&'a FileRef, socket_pair::End);

/// The ends of a pair that can be recreated: `file`, and the other one if the tree has it.
fn ends<'a>(tree: &'a ProcessTree, file: &'a FileRef) -> Option<(Open<'a>, Option<Open<'a>>)> {
    let viewer = &tree.all.first()?.task;
    let own = file.pair_end(viewer)?;
    let other = match own.peer as usize {
        0 => None,
        peer if tree.sharing.has_descriptor(peer) => {
            let peer = &tree.descriptors().find(|(_, it)| it.file.identity() == peer)?.1.file;
            Some((peer, peer.pair_end(viewer).filter(|it| it.peer == file.identity() as u64)?))
        }
        _ if may_be_in_flight(tree) => None,
        _ => return None,
    };
    // The first process that has an end creates the pair.
    let identities = [file.identity(), own.peer as usize];
    let (first, _) = tree.descriptors().find(|(_, it)| identities.contains(&it.file.identity()))?;
    let can_move = |it: &Open<'_>| can_move(tree, first, it);
    (can_move(&(file, own)) && other.iter().all(can_move)).then_some(((file, own), other))
}

/// Whether an unread message of one of its sockets has descriptors.
#[inline(never)]
pub(crate) fn has_files_in_flight(tree: &ProcessTree) -> bool {
    tree.descriptors()
        .any(|(member, fd)| fd.file.unix_info(&member.task).is_some_and(|it| it.end.passed != 0))
}

/// Whether a peer that the tree does not have open may be in a message. The freeze finds that out.
pub(super) fn may_be_in_flight(tree: &ProcessTree) -> bool {
    !tree.is_frozen && tree.queues.has_files
}

/// While the tree runs, its system calls hold references too, and its queues change.
fn can_move(tree: &ProcessTree, first: &Member, (file, end): &Open<'_>) -> bool {
    let is_in_tree = |pid| tree.all.iter().any(|it| it.process.pid.0 == pid);
    let is_as_new =
        Attributes { options: DEFAULT_OPTIONS, ..attributes(end) } == attributes_of_new(first);
    // The target may have no process with the creator's PID, so the pair is better off at home.
    let can_differ = tree.reader_version >= UnixState::CLUSTER_VERSION
        && !tree.copies_state
        && (!tree.is_at_home || is_in_tree(end.creator));
    let may_be_stranded = end.has_idle_options || end.settings.send_buffer > SEND_BUFFER_MAX;
    (is_as_new && end.peer != 0 || can_differ)
        && !(may_be_stranded && tree.is_automatic && tree.is_at_home)
        && (end.settings.owner == 0 || is_in_tree(end.settings.owner))
        && (!tree.is_frozen || tree.sharing.is_private(file) && tree.queues.can_carry(file, end))
}

fn attributes(end: &socket_pair::End) -> Attributes {
    Attributes {
        options: end.options,
        mode: end.mode,
        owner: (end.uid, end.gid),
        creator: Pid(end.creator),
        creator_ids: (end.creator_uid, end.creator_gid),
        is_disconnected: end.is_disconnected,
    }
}

fn attributes_of_new(creator: &Member) -> Attributes {
    let facts = &creator.snapshot.outline.facts;
    Attributes {
        options: DEFAULT_OPTIONS,
        mode: 0o777,
        owner: (facts.fsuid, facts.fsgid),
        creator: creator.process.pid,
        creator_ids: (facts.euid, facts.egid),
        is_disconnected: false,
    }
}

/// Whether it is an end of a pair that can be recreated.
#[inline(never)]
pub(crate) fn is_private_pair(tree: &ProcessTree, file: &FileRef) -> bool {
    ends(tree, file).is_some()
}

/// Whether a frozen tree would leave the socket behind on a node other than the home.
fn is_stranded(tree: &ProcessTree, file: &FileRef) -> bool {
    tree.is_frozen
        && !tree.is_at_home
        && !is_proxy(file)
        && !tree.address.as_ref().is_some_and(|it| it.has(file))
        && !is_private_pair(tree, file)
}

/// Whether [`is_stranded`] holds for any. The cause may be a reference that is about to go.
#[inline(never)]
pub(crate) fn is_any_stranded(tree: &ProcessTree) -> bool {
    tree.descriptors().filter(|_| !tree.is_at_home).any(|(_, fd)| {
        let info = fd.file.info();
        info.kind == file_ref::KIND_SOCKET
            && info.flags & O_PATH == 0
            && is_stranded(tree, &fd.file)
    })
}

/// Makes the kernel close the sockets that only each other's messages refer to. One of these may be
/// the peer of a stranded socket. The close of any Unix socket starts that search.
#[inline(never)]
pub(crate) fn collect_garbage() {
    socket_pair::create(SOCK_DGRAM).into_iter().flatten().for_each(FileRef::pair_close);
}

/// Why a socket keeps its tree from moving.
#[inline(never)]
pub(super) fn blocker(tree: &ProcessTree, file: &FileRef) -> Option<Fact> {
    match () {
        () if !file.describe().can_serve => Some(Fact::SocketFamily),
        () if tree.is_automatic && is_stranded(tree, file) => Some(Fact::SocketStranded),
        () if !tree.address.as_ref().is_some_and(|it| it.has(file)) => None,
        () if tree.is_automatic => Some(Fact::AddressBalanced),
        () => address::blocker(tree, file),
    }
}

/// For each pair that an image describes, where that is, by the identity of its second end.
#[derive(Default)]
pub(super) struct Described(Table<usize, Earlier>);

impl Described {
    /// Notes the second end of the pair that is described `at` this place.
    pub(super) fn expect(&mut self, second: &FileRef, at: Earlier) -> Result {
        Ok(self.0.insert(second.identity(), at)?)
    }

    pub(super) fn second_end(&self, file: &FileRef) -> Option<FileKind> {
        self.0.get(file.identity()).map(|of| FileKind::SocketPairEnd(PairEnd { of: *of }))
    }

    /// Describes the file at the place `at` of the image, if it is the first end of such a pair.
    #[inline(never)]
    pub(super) fn describe(
        &mut self,
        tree: &ProcessTree,
        file: &FileRef,
        at: Earlier,
    ) -> Result<Option<FileKind>> {
        let is_socket = file.info().kind == file_ref::KIND_SOCKET;
        let Some(((_, own), other)) = is_socket.then(|| ends(tree, file)).flatten() else {
            return Ok(None);
        };
        let (socket_type, end) = (own.settings.type_, dump(tree, file, &own)?);
        let Some((peer, other)) = other else {
            let [name, path, peer_name] = Default::default();
            let ends =
                collected([Ok(Endpoint { end, name, options: own.options, peer_pid: Pid(0) })])?;
            let link = Link::Closed(peer_name);
            return Ok(Some(FileKind::UnixSocket(Socket { socket_type, link, path, ends })));
        };
        self.expect(peer, at)?;
        let ends = collected([Ok(end), dump(tree, peer, &other)])?;
        Ok(Some(FileKind::SocketPair(Pair { socket_type, ends })))
    }
}

/// What the descriptions in the table of a process leave out.
#[inline(never)]
pub(crate) fn state(tree: &ProcessTree, member: &Member, table: &Files) -> Result<UnixState> {
    if tree.reader_version < UnixState::CLUSTER_VERSION {
        return Ok(UnixState::default());
    }
    let mut additions = Vec::new();
    for (first, kind) in table.each() {
        if !matches!(kind, FileKind::SocketPair(_) | FileKind::UnixSocket(_)) {
            continue;
        }
        let file = member.snapshot.file_of(Object::Descriptor(first.fd)).ok_or(Errno::EIO)?;
        let pair = ends(tree, file);
        let peer = match pair {
            Some((_, other)) => other.map(|(peer, _)| peer),
            None => unix::peer(tree, file),
        };
        let is_pair = pair.is_some();
        for (is_second, file) in
            [(false, Some(file)), (true, peer.filter(|_| connection::has_second_end(kind)))]
        {
            let Some(file) = file else { continue };
            let attributes = file.pair_end(&member.task).as_ref().map(attributes);
            let attributes = attributes.filter(|it| is_pair && *it != attributes_of_new(member));
            let passed = tree.queues.passed.get(file.identity()).into_iter().flatten();
            let passed = collected(passed.copied().map(Ok))?;
            if attributes.is_some() || !passed.is_empty() {
                additions.try_reserve(1)?;
                additions.push(Addition { group: first.group, is_second, attributes, passed });
            }
        }
    }
    let hidden = tree.queues.hidden_in(member.process.pid);
    Ok(UnixState { hidden: collected(hidden.map(|it| Ok(it.fd)))?, additions })
}

pub(super) fn dump(tree: &ProcessTree, file: &FileRef, end: &socket_pair::End) -> Result<End> {
    let settings = &end.settings;
    let mut fds = tree.all.iter().flat_map(|it| &it.snapshot.outline.fds);
    Ok(End {
        fd: fds.find(|it| it.file.identity() == file.identity()).ok_or(Errno::EIO)?.fd,
        flags: settings.flags,
        shutdown: settings.shutdown,
        buffer_locks: settings.buffer_locks,
        send_buffer: settings.send_buffer,
        receive_buffer: settings.receive_buffer,
        send_timeout_ms: settings.send_timeout_ms.try_into().ok(),
        receive_timeout_ms: settings.receive_timeout_ms.try_into().ok(),
        owner: settings.owner,
        signal: settings.signal,
        unread: Bytes::from(file.pair_unread(end)?),
    })
}

pub(super) fn apply(file: &FileRef, socket_type: u32, end: &End) -> Result {
    let timeout = |ms: Option<u64>| ms.map_or(-1, |ms| ms as i64);
    let settings = Settings {
        type_: socket_type,
        flags: end.flags,
        shutdown: end.shutdown,
        buffer_locks: end.buffer_locks,
        send_buffer: end.send_buffer,
        receive_buffer: end.receive_buffer,
        send_timeout_ms: timeout(end.send_timeout_ms),
        receive_timeout_ms: timeout(end.receive_timeout_ms),
        owner: end.owner,
        signal: end.signal,
    };
    file.pair_apply(&settings, end.fd)
}
