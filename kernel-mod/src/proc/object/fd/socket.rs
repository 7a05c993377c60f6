//! Sockets. A Unix socket pair whose ends are both private to the tree is created anew, with its
//! unread data. Any other socket stays on its node, and is used through a proxy.

use ckpt::{
    object::fd::{
        socket::{End, Pair, PairEnd},
        Earlier, FileKind,
    },
    Bytes,
};
use kapi::{
    fd::file_ref::{self, FileRef},
    net::socket_pair::{self, Settings},
    Errno, Result,
};
use sched_migrate::{eligible::Fact, table::Table};

use crate::proc::{object::address, types::tree::ProcessTree};

/// The ends of a pair that can be recreated, starting with `file`. While the tree runs, its system
/// calls hold references too, so it is only checked that the tree has both ends.
fn ends<'a>(
    tree: &'a ProcessTree,
    file: &'a FileRef,
) -> Option<[(&'a FileRef, socket_pair::End); 2]> {
    let viewer = &tree.all.first()?.task;
    let own = file.pair_end(viewer).filter(|it| tree.sharing.has_descriptor(it.peer as usize))?;
    let open = || {
        tree.all.iter().flat_map(|it| it.snapshot.outline.fds.iter().map(move |fd| (it, &fd.file)))
    };
    let (_, peer) = open().find(|(_, it)| it.identity() as u64 == own.peer)?;
    let other = peer.pair_end(viewer).filter(|it| it.peer == file.identity() as u64)?;
    // The first process that has an end creates the pair, and becomes its `SO_PEERCRED`.
    let identities = [file.identity(), peer.identity()];
    let (first, _) = open().find(|(_, it)| identities.contains(&it.identity()))?;
    let facts = &first.snapshot.outline.facts;
    let is_in_tree = |pid| pid == 0 || tree.all.iter().any(|it| it.process.pid.0 == pid);
    let can_move = |(file, end): &(&FileRef, socket_pair::End)| {
        [end.creator, end.creator_uid, end.creator_gid]
            == [first.process.pid.0, facts.euid, facts.egid]
            && is_in_tree(end.settings.owner)
            && (!tree.is_frozen || tree.sharing.is_private(file))
    };
    Some([(file, own), (peer, other)]).filter(|ends| ends.iter().all(can_move))
}

/// Whether it is an end of a pair that can be recreated.
#[inline(never)]
pub(super) fn is_private_pair(tree: &ProcessTree, file: &FileRef) -> bool {
    ends(tree, file).is_some()
}

/// Why a socket keeps its tree from moving.
#[inline(never)]
pub(super) fn blocker(tree: &ProcessTree, file: &FileRef) -> Option<Fact> {
    match () {
        () if !file.describe().can_serve => Some(Fact::SocketFamily),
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
        let Some([own, other]) = is_socket.then(|| ends(tree, file)).flatten() else {
            return Ok(None);
        };
        self.expect(other.0, at)?;
        let mut ends = alloc::vec::Vec::new();
        ends.try_reserve_exact(2)?;
        for (file, end) in [own, other] {
            ends.push(dump(tree, file, &end)?);
        }
        Ok(Some(FileKind::SocketPair(Pair { socket_type: own.1.settings.type_, ends })))
    }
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

/// Creates both ends in the calling process.
#[inline(never)]
pub(crate) fn create(pair: &Pair) -> Result<[FileRef; 2]> {
    let files = socket_pair::create(pair.socket_type)?;
    // The data comes first, because a shutdown would refuse it and `O_ASYNC` would report it.
    for (end, peer) in pair.ends.iter().zip(files.iter().rev()) {
        end.messages().try_for_each(|message| peer.pair_send(message))?;
    }
    for (end, file) in pair.ends.iter().zip(&files) {
        apply(file, pair.socket_type, end)?;
    }
    Ok(files)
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
