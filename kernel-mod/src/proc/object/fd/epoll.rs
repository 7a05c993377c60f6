//! epoll(7).
//!
//! An entry belongs to an open file, not to a descriptor. The program may have closed the
//! descriptor since it added the entry, or given its number to another file. The target adds the
//! entries by descriptor, so each has to be matched with the file that has its number now.

use alloc::{string::String, vec::Vec};

use ckpt::object::fd::{
    epoll::{Epoll, Listed},
    FileKind,
};
use kapi::{fd::file_ref::FileRef, Errno};
use sched_migrate::eligible::Fact;

use super::{eventfd, is_named, kind_of, signalfd, timerfd, Holder, ObjectKind, Refusal};

pub(super) static KIND: ObjectKind = ObjectKind {
    matches: |file, info| is_named(file, info, b"[eventpoll]"),
    shared: Fact::Epoll,
    automatic: Some(Fact::EpollBalanced),
    describe,
};

fn describe(holder: Holder<'_>, file: &FileRef) -> Result<FileKind, Refusal> {
    // The descriptors and the entries of a running process change while they are compared.
    if !holder.tree.is_frozen {
        return Err(Errno::EAGAIN.into());
    }
    let (marks, mut items) = (Marks::set(holder)?, Vec::new());
    let (text, fds): (String, _) = (file.fdinfo()?, &holder.member.snapshot.outline.fds);
    for line in text.lines() {
        let Listed { item, position, inode, device } = Listed::parse(line).ok_or(Errno::EPROTO)?;
        let found = fds.binary_search_by_key(&item.fd, |it| it.fd).ok().and_then(|at| fds.get(at));
        let watched = found.map(|it| &it.file).filter(|watched| {
            let info = watched.info();
            (info.ino, info.dev, info.pos) == (inode, device, position)
        });
        let watched = watched.ok_or(Refusal::Blocked(Fact::EpollStale))?;
        if item.is_disabled() && !stays_quiet(watched) {
            return Err(Refusal::Blocked(Fact::EpollDisabled));
        }
        // A signalfd reports the signals of the process that has added it, which is not recorded.
        // A child that has just inherited the instance can be ruled out, because it watches none.
        if (signalfd::KIND.matches)(watched, &watched.info()) && has_other_watcher(holder, file) {
            return Err(Refusal::Blocked(Fact::EpollSignals));
        }
        items.try_reserve(1).map_err(Errno::from)?;
        items.push(item);
    }
    drop(marks);
    Ok(FileKind::Epoll(Epoll { flags: file.info().flags, items }))
}

fn has_other_watcher(Holder { member, tree }: Holder<'_>, file: &FileRef) -> bool {
    let others =
        tree.all.iter().filter(|it| it.process != member.process && it.task.watches_signals());
    others.flat_map(|it| &it.snapshot.outline.fds).any(|fd| fd.file.identity() == file.identity())
}

/// Whether the file never reports `EPOLLERR` or `EPOLLHUP`. `epoll_ctl` adds those two to every
/// entry, so it cannot recreate a disabled entry for any other file.
fn stays_quiet(file: &FileRef) -> bool {
    let info = file.info();
    let kinds = [&KIND, &eventfd::KIND, &signalfd::KIND, &timerfd::KIND];
    kinds.iter().any(|kind| (kind.matches)(file, &info))
}

/// Gives each pipe and object of a frozen process a different position, until it is dropped.
///
/// `fdinfo` identifies the file of an entry by its inode and its position. All anonymous files
/// share one inode, as do the ends of a pipe, and none of them has any use for its position.
struct Marks<'a>(Vec<(&'a FileRef, u64)>);

impl<'a> Marks<'a> {
    fn set(Holder { member, tree }: Holder<'a>) -> kapi::Result<Self> {
        let (fds, mut this) = (&member.snapshot.outline.fds, Self(Vec::new()));
        this.0.try_reserve_exact(fds.len())?;
        for fd in fds.iter().filter(|fd| tree.sharing.is_private(&fd.file)) {
            let info = fd.file.info();
            let is_pipe = fd.file.pipe().is_some() || fd.file.fifo().is_some();
            if is_pipe || fd.file.is_inotify() || kind_of(&fd.file, &info).is_some() {
                this.0.push((&fd.file, info.pos));
                fd.file.set_unused_position(u64::from(fd.fd) + 1);
            }
        }
        Ok(this)
    }
}

impl Drop for Marks<'_> {
    fn drop(&mut self) {
        // A file with two descriptors is listed twice, the second time with its first mark.
        self.0.iter().rev().for_each(|(file, position)| file.set_unused_position(*position));
    }
}
