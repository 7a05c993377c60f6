//! epoll(7).
//!
//! An entry belongs to an open file, not to a descriptor. The program may have closed the
//! descriptor since it added the entry, or given its number to another file. The target then adds
//! the entry under a spare descriptor, and the module gives it its old number. The module also
//! disables the one-shot entries that have fired, which `epoll_ctl` cannot do.

use alloc::vec::Vec;

use ckpt::{
    limits::FDS_MAX,
    object::fd::{
        epoll::{Added, Epoll, Item, Source},
        FileKind, Files,
    },
};
use kapi::{
    alloc::collected,
    fd::{
        anon_files::EpollEntry,
        file_ref::{FileInfo, FileRef},
    },
    task::{current::CurrentTask, Task},
    Errno,
};
use sched_migrate::{eligible::Fact, table::Table};

use super::{is_named, signalfd, Holder, ObjectKind, Refusal};

/// The most entries of closed descriptors in an instance. Each takes a search of the whole tree.
const CLOSED_MAX: usize = 256;
/// `EPOLLERR` and `EPOLLHUP`, which `epoll_ctl` adds to every entry.
const ALWAYS_WATCHED: u32 = 0x18;

pub(super) static KIND: ObjectKind = ObjectKind {
    matches: |file, info| is_named(file, info, b"[eventpoll]"),
    shared: Fact::Epoll,
    describe,
};

fn describe(holder: Holder<'_>, file: &FileRef) -> Result<FileKind, Refusal> {
    // The descriptors and the entries of a running process change while they are compared.
    if !holder.tree.is_frozen {
        return Err(Errno::EAGAIN.into());
    }
    let mut entries = Entries { holder, instance: file, found: Table::new(), closed: Vec::new() };
    for line in file.fdinfo()?.lines() {
        entries.add(Item::parse(line).ok_or(Errno::EPROTO)?)?;
    }
    // The kernel orders the entries of a file by descriptor, so either all or none get spare ones.
    let items = entries.found.iter().map(|((_, identity), item)| {
        let source = entries.closed.iter().find(|it| it.0 == identity).map(|it| it.1);
        Ok(Item { source, ..*item })
    });
    Ok(FileKind::Epoll(Epoll { flags: file.info().flags, items: collected(items)? }))
}

/// The entries of an instance, matched with their files.
struct Entries<'a> {
    holder: Holder<'a>,
    instance: &'a FileRef,
    /// By descriptor and file identity.
    found: Table<(u32, usize), Item>,
    /// For each entry of a closed descriptor, the identity of its file and where that is open.
    closed: Vec<(usize, Source)>,
}

impl<'a> Entries<'a> {
    fn add(&mut self, item: Item) -> Result<(), Refusal> {
        let Self { holder, instance, .. } = *self;
        let fds = &holder.member.snapshot.outline.fds;
        let open = fds.binary_search_by_key(&item.fd, |it| it.fd).ok().and_then(|at| fds.get(at));
        let watched = match open.filter(|it| self.is_for(&item, &it.file)) {
            Some(open) => &open.file,
            None => self.find_closed(&item)?,
        };
        // A signalfd reports the signals of the process that has added it, which is not recorded.
        // A child that has just inherited the instance can be ruled out, because it watches none.
        if is_signalfd(watched) && has_other_watcher(holder, instance) {
            return Err(Refusal::Blocked(Fact::EpollSignals));
        }
        Ok(self.found.insert((item.fd, watched.identity()), item).map_err(Errno::from)?)
    }

    /// The entries of a closed descriptor and of its successor can look the same.
    fn is_for(&self, &Item { fd, events, data, .. }: &Item, file: &FileRef) -> bool {
        self.instance.has_epoll_entry(file, &EpollEntry { data, fd, events })
            && self.found.get((fd, file.identity())).is_none()
    }

    fn find_closed(&mut self, item: &Item) -> Result<&'a FileRef, Refusal> {
        let refusal = Refusal::Blocked(Fact::EpollStale);
        if self.closed.len() == CLOSED_MAX {
            return Err(refusal);
        }
        let found = (0..).zip(&self.holder.tree.all).find_map(|(member, process)| {
            let open =
                process.snapshot.outline.fds.iter().find(|it| self.is_for(item, &it.file))?;
            Some((&open.file, Source { member, fd: open.fd }))
        });
        let (file, source) = found.ok_or(refusal)?;
        self.closed.try_reserve(1).map_err(Errno::from)?;
        self.closed.push((file.identity(), source));
        Ok(file)
    }
}

fn has_other_watcher(Holder { member, tree }: Holder<'_>, file: &FileRef) -> bool {
    let others =
        tree.all.iter().filter(|it| it.process != member.process && it.task.watches_signals());
    others.flat_map(|it| &it.snapshot.outline.fds).any(|fd| fd.file.identity() == file.identity())
}

/// Whether the file is an epoll instance.
pub(crate) fn is_instance(file: &FileRef) -> bool {
    (KIND.matches)(file, &file.info())
}

/// Whether the file is one whose entries are tied to the process that has added them.
pub(crate) fn is_signalfd(file: &FileRef) -> bool {
    (signalfd::KIND.matches)(file, &file.info())
}

/// The entries of running processes' instances whose descriptors do not lead to their files.
#[derive(Default)]
pub(crate) struct Closed {
    entries: Vec<(FileRef, EpollEntry)>,
    /// The identities of the instances that have been examined.
    seen: Table<usize, ()>,
}

impl Closed {
    /// Adds those of a process's file, if that is an instance. One with more than [`CLOSED_MAX`]
    /// cannot move anyway.
    #[inline(never)]
    pub(crate) fn add(&mut self, task: &Task, file: &FileRef, info: &FileInfo) -> kapi::Result {
        if !(KIND.matches)(file, info) || self.seen.get(file.identity()).is_some() {
            return Ok(());
        }
        self.seen.insert(file.identity(), ())?;
        let (fds, text) =
            (task.fds(FDS_MAX).unwrap_or_default(), file.fdinfo().unwrap_or_default());
        let is_open = |entry: &EpollEntry| {
            let open =
                fds.binary_search_by_key(&entry.fd, |it| it.fd).ok().and_then(|at| fds.get(at));
            open.is_some_and(|it| file.has_epoll_entry(&it.file, entry))
        };
        let items = text.lines().filter_map(Item::parse);
        let entries = items.map(|Item { fd, events, data, .. }| EpollEntry { data, fd, events });
        for entry in entries.filter(|it| !is_open(it)).take(CLOSED_MAX) {
            self.entries.try_reserve(1)?;
            self.entries.push((file.clone(), entry));
        }
        Ok(())
    }

    /// Removes those that watch this file, and returns whether there were any.
    pub(crate) fn remove(&mut self, watched: &FileRef) -> bool {
        let before = self.entries.len();
        self.entries.retain(|(instance, entry)| !instance.has_epoll_entry(watched, entry));
        self.entries.len() != before
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

/// Corrects the entries that the restorer has added, and closes their spare descriptors.
#[inline(never)]
pub(crate) fn finish(current: &CurrentTask, files: &Files) -> kapi::Result {
    let inexact =
        files.epoll_entries().filter(|it| it.item.source.is_some() || it.item.is_disabled());
    for Added { instance, fd, item } in inexact {
        let (instance, watched) = (FileRef::of_fd(instance as i32)?, FileRef::of_fd(fd as i32)?);
        let added = EpollEntry { data: item.data, fd, events: item.events | ALWAYS_WATCHED };
        instance.amend_epoll_entry(&watched, &added, item.fd, item.events)?;
        if item.source.is_some() {
            current.close(fd)?;
        }
    }
    Ok(())
}
