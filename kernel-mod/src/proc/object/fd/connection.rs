//! Recreates a Unix socket that has or had a peer in the tree, as a socket pair. The caller has the
//! credentials of the process.

use alloc::vec::Vec;

use ckpt::object::{
    fd::{
        epoll::Source,
        socket::End,
        unix::{Link, Socket},
        FileKind,
    },
    unix_state::{Addition, Attributes},
};
use kapi::{
    fd::file_ref::FileRef,
    net::socket_pair,
    task::{current::CurrentTask, Task},
    Errno, Result,
};
use netproto::Pid;

use super::{socket, unix_restore};

/// The other parts of the tree that is being restored.
pub(crate) trait Tree {
    /// Finds a process of the image.
    fn task(&self, pid: Pid) -> Option<Task>;
    /// Waits until that process has its descriptors, and returns this one's file.
    fn file(&self, source: Source) -> Result<FileRef>;
}

/// Whether [`Connection`] restores this description.
pub(crate) fn applies_to(kind: &FileKind) -> bool {
    has_second_end(kind)
        || matches!(kind, FileKind::UnixSocket(Socket { link: Link::Closed(_), .. }))
}

/// Whether the description includes a peer that is open.
pub(super) fn has_second_end(kind: &FileKind) -> bool {
    matches!(
        kind,
        FileKind::SocketPair(_) | FileKind::UnixSocket(Socket { link: Link::Connection, .. })
    )
}

/// A new pair that has yet to get its messages and settings.
pub(crate) struct Connection<'a> {
    kind: &'a FileKind,
    additions: [Option<&'a Addition>; 2],
    files: [FileRef; 2],
}

impl<'a> Connection<'a> {
    #[inline(never)]
    pub(crate) fn new(
        current: &CurrentTask,
        kind: &'a FileKind,
        additions: [Option<&'a Addition>; 2],
    ) -> Result<Self> {
        let files = match kind {
            FileKind::SocketPair(pair) => socket_pair::create(pair.socket_type)?,
            FileKind::UnixSocket(saved) => unix_restore::create_pair(current, saved)?,
            _ => return Err(Errno::EINVAL),
        };
        Ok(Self { kind, additions, files })
    }

    /// The first end, and the second unless it is closed.
    pub(crate) fn ends(&self) -> (FileRef, Option<FileRef>) {
        let [first, second] = &self.files;
        (first.clone(), has_second_end(self.kind).then(|| second.clone()))
    }

    /// Whether [`Self::fill`] needs the descriptors of the tree.
    pub(crate) fn passes_files(&self) -> bool {
        self.additions.iter().flatten().any(|it| !it.passed.is_empty())
    }

    /// The messages come first, because a shutdown would refuse them and `O_ASYNC` would report
    /// them. The same goes for the close of the peer.
    #[inline(never)]
    pub(crate) fn fill(self, current: &CurrentTask, tree: &dyn Tree) -> Result {
        let Self { kind, additions, files } = self;
        for (side, (peer, addition)) in files.iter().rev().zip(additions).enumerate() {
            if let Some((_, end)) = saved_end(kind, side) {
                queue(current, peer, end, addition, tree)?;
            }
        }
        let [first, second] = files;
        let second = match has_second_end(kind) {
            true => Some(second),
            false => {
                second.pair_close();
                None
            }
        };
        for (side, (file, addition)) in
            [&first].into_iter().chain(&second).zip(additions).enumerate()
        {
            if let FileKind::UnixSocket(saved) = kind {
                let it = saved.ends.get(side).ok_or(Errno::EINVAL)?;
                file.unix_apply(it.options, tree.task(it.peer_pid).as_ref())?;
            }
            addition.and_then(|it| it.attributes.as_ref()).map_or(Ok(()), |it| adopt(file, it))?;
            let (socket_type, end) = saved_end(kind, side).ok_or(Errno::EINVAL)?;
            socket::apply(file, socket_type, end)?;
        }
        Ok(())
    }
}

/// The type and the state of one end.
fn saved_end(kind: &FileKind, side: usize) -> Option<(u32, &End)> {
    match kind {
        FileKind::SocketPair(it) => Some((it.socket_type, it.ends.get(side)?)),
        FileKind::UnixSocket(it) => Some((it.socket_type, &it.ends.get(side)?.end)),
        _ => None,
    }
}

/// Sends the unread messages of an end from its peer.
fn queue(
    current: &CurrentTask,
    peer: &FileRef,
    end: &End,
    addition: Option<&Addition>,
    tree: &dyn Tree,
) -> Result {
    let mut passed = addition.into_iter().flat_map(|it| &it.passed).peekable();
    for (index, message) in (0..).zip(end.messages()) {
        // The kernel takes the files of a message only from the caller's descriptors.
        let mut fds = Vec::new();
        let mut send = || {
            while let Some(it) = passed.next_if(|it| it.message == index) {
                fds.try_reserve(1)?;
                fds.push(current.install(&tree.file(it.source)?, 0)?);
            }
            peer.pair_send(message, &fds)
        };
        let sent = send();
        fds.into_iter().map(|fd| current.close(fd)).fold(sent, Result::and)?;
    }
    passed.next().map_or(Ok(()), |_| Err(Errno::EINVAL))
}

fn adopt(file: &FileRef, attributes: &Attributes) -> Result {
    let Attributes { options, mode, owner: (uid, gid), creator, creator_ids, is_disconnected } =
        *attributes;
    file.pair_adopt(&socket_pair::End {
        creator: creator.0,
        creator_uid: creator_ids.0,
        creator_gid: creator_ids.1,
        mode,
        uid,
        gid,
        is_disconnected,
        ..Default::default()
    })?;
    file.unix_apply(options, None)
}
