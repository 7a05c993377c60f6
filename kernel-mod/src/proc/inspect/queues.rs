//! Adds the files in the unread messages of a frozen tree to its snapshot.
//!
//! A file that no process has open gets a hidden descriptor in the process with the receiving
//! socket, and is then inspected, dumped and restored like any other. Whether a socket moves can
//! depend on such files, because its peer may be one. All are therefore added at first, and the
//! snapshot is taken again without those that have to stay in their messages.

use alloc::vec::Vec;

use ckpt::{
    limits::{FDS_MAX, RECORD_LEN_MAX, SHARED_LEN_MAX},
    object::{
        fd::epoll::Source,
        unix_state::{Passed, UnixState},
    },
};
use kapi::{fd::file_ref::FileRef, net::socket_pair::End, task::Fd, Errno, Result};
use sched_migrate::{eligible::Object, table::Table};

use super::{blockers, members};
use crate::proc::{
    object::fd::{self, socket},
    types::{
        outcome::Obstacles,
        queues::{Hidden, SHORT_QUEUE_MAX},
        tree::{Member, ProcessTree},
    },
};

/// The unread bytes of a tree up to which long queues move. The rest is left for its other files.
const UNREAD_MAX: usize = RECORD_LEN_MAX / 4 * 3;
/// The number of snapshots after which all descriptors stay in their messages.
const ROUNDS_MAX: u32 = 8;

/// Chooses the sockets whose descriptors move with them, over one or more snapshots.
#[derive(Default)]
pub(crate) struct Choice {
    /// By identity, the sockets that are left out.
    excluded: Table<usize, ()>,
    rounds: u32,
}

/// The search of one snapshot.
struct Search<'a> {
    tree: &'a mut ProcessTree,
    /// By file identity, the first descriptor.
    places: Table<usize, Source>,
    /// The sockets with unread messages that have yet to be visited, and their processes.
    pending: Vec<(u16, FileRef, End)>,
}

impl Choice {
    /// Fills [`ProcessTree::queues`] of a new snapshot.
    #[inline(never)]
    pub(crate) fn add_to(&self, tree: &mut ProcessTree) -> Result {
        let may_pass =
            self.rounds < ROUNDS_MAX && tree.reader_version >= UnixState::CLUSTER_VERSION;
        let (mut search, mut room) = (Search::new(tree)?, UNREAD_MAX);
        while let Some((member, socket, end)) = search.pending.pop() {
            let len = end.unread_len as usize;
            if end.unread_len <= SHORT_QUEUE_MAX {
                room = room.saturating_sub(len);
            } else if len <= room.min(SHARED_LEN_MAX) && !search.tree.is_relocation {
                room -= len;
                search.tree.queues.long.insert(socket.identity(), ())?;
            }
            if may_pass && end.passed != 0 && self.excluded.get(socket.identity()).is_none() {
                search.visit(member, &socket, &end)?;
            }
        }
        if tree.queues.passed.is_empty() {
            return Ok(());
        }
        members::note_users(tree)
    }

    /// Whether the snapshot can be used. Otherwise more sockets are left out of the next one: those
    /// that stay anyway, or else those with a file that would keep the whole tree from moving.
    #[inline(never)]
    pub(crate) fn accepts(&mut self, tree: &ProcessTree) -> Result<bool> {
        let before = self.excluded.len();
        // If the state is copied, a socket that stays is a blocker.
        for (_, Fd { file, .. }) in tree.descriptors().filter(|_| !tree.copies_state) {
            let has_passed = tree.queues.passed.get(file.identity()).is_some();
            if has_passed && !socket::is_private_pair(tree, file) {
                self.excluded.insert(file.identity(), ())?;
            }
        }
        if self.excluded.len() == before {
            tree.all.iter().try_for_each(|member| self.exclude_blocked(tree, member))?;
        }
        self.rounds += 1;
        Ok(self.excluded.len() == before)
    }

    #[inline(never)]
    fn exclude_blocked(&mut self, tree: &ProcessTree, member: &Member) -> Result {
        let own = || tree.queues.hidden_in(member.process.pid);
        if own().next().is_none() {
            return Ok(());
        }
        let mut obstacles = Obstacles::default();
        blockers::check(tree, member, false, &mut obstacles);
        for hidden in own() {
            if obstacles.blockers.iter().any(|it| it.object == Object::Descriptor(hidden.fd)) {
                self.excluded.insert(hidden.socket, ())?;
            }
        }
        Ok(())
    }
}

impl<'a> Search<'a> {
    fn new(tree: &'a mut ProcessTree) -> Result<Self> {
        let (mut places, mut pending) = (Table::new(), Vec::new());
        for (member, process) in (0..).zip(&tree.all) {
            for Fd { fd, file, .. } in &process.snapshot.outline.fds {
                if places.get(file.identity()).is_none() {
                    places.insert(file.identity(), Source { member, fd: *fd })?;
                    pending.try_reserve(1)?;
                    pending.extend(with_unread(tree, member, file));
                }
            }
        }
        Ok(Self { tree, places, pending })
    }

    /// Adds all files in the messages of a socket, or none.
    #[inline(never)]
    fn visit(&mut self, member: u16, socket: &FileRef, end: &End) -> Result {
        let holder = self.tree.all.get(usize::from(member)).ok_or(Errno::EINVAL)?;
        if holder.snapshot.outline.fds.len() + end.passed as usize > FDS_MAX {
            return Ok(());
        }
        let files = match socket.pair_passed(end) {
            // A process outside the tree is reading, or this kernel's messages cannot be examined.
            Err(Errno::EBUSY | Errno::ESTALE) => return Ok(()),
            other => other?,
        };
        if !files.iter().all(|(_, file)| self.can_pass(holder, file)) {
            return Ok(());
        }
        let mut passed = Vec::new();
        passed.try_reserve_exact(files.len())?;
        self.tree.queues.repeated.try_reserve(files.len())?;
        for (message, file) in files {
            let source = match self.places.get(file.identity()) {
                Some(source) => {
                    self.tree.queues.repeated.push(file.identity());
                    *source
                }
                None => self.hide(member, socket, file)?,
            };
            passed.push(Passed { message, source });
        }
        Ok(self.tree.queues.passed.insert(socket.identity(), passed)?)
    }

    /// The daemon finds the files that a new home needs, and the sockets of the job's address, by
    /// the descriptors that the processes really have.
    fn can_pass(&self, holder: &Member, file: &FileRef) -> bool {
        let is_known = || self.places.get(file.identity()).is_some();
        let is_pair = || file.pair_end(&holder.task).is_some();
        !self.tree.address.as_ref().is_some_and(|it| it.has(file))
            && (!self.tree.is_relocation || is_known() || fd::is_self_contained(file) || is_pair())
    }

    /// Gives a file the lowest number that the process does not use.
    fn hide(&mut self, member: u16, socket: &FileRef, file: FileRef) -> Result<Source> {
        self.pending.try_reserve(1)?;
        self.pending.extend(with_unread(self.tree, member, &file));
        let ProcessTree { all, queues, .. } = &mut *self.tree;
        let Member { process, task, snapshot, .. } =
            all.get_mut(usize::from(member)).ok_or(Errno::EINVAL)?;
        let outline = &mut snapshot.outline;
        let index = (0..).zip(&outline.fds).take_while(|(number, it)| it.fd == *number).count();
        let (fd, locks) = (index as u32, task.locks(&file));
        self.places.insert(file.identity(), Source { member, fd })?;
        if !locks.is_empty() {
            outline.locks.try_reserve(1)?;
            outline.locks.push((Object::Descriptor(fd), locks));
        }
        outline.fds.try_reserve(1)?;
        outline.fds.insert(index, Fd { fd, cloexec: true, file });
        queues.hidden.try_reserve(1)?;
        queues.hidden.push(Hidden { holder: process.pid, fd, socket: socket.identity() });
        Ok(Source { member, fd })
    }
}

/// The entry of [`Search::pending`], if the file is a socket that may move with unread messages.
fn with_unread(tree: &ProcessTree, member: u16, file: &FileRef) -> Option<(u16, FileRef, End)> {
    let viewer = &tree.all.first()?.task;
    let end = match tree.copies_state {
        true => file.unix_info(viewer).filter(|it| it.has_peer)?.end,
        false => file.pair_end(viewer)?,
    };
    (end.unread_len != 0).then(|| (member, file.clone(), end))
}
