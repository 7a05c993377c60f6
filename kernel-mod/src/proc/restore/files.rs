//! Rebuilds the descriptor table of the calling process.

use alloc::vec::{self, Vec};

use ckpt::{
    calls::FIRST_FREE_FD,
    object::{
        fd::{
            epoll::Source as Descriptor,
            node_socket::{NodeSocket, Source},
            Earlier, FileKind, Files,
        },
        fs::{HomeFile, DELETED_SUFFIX},
        unix_state::UnixState,
        vma::Reopen,
    },
    FreezeImage,
};
use kapi::{
    alloc::collected,
    fd::file_ref::FileRef,
    task::{current::CurrentTask, Task},
    Errno, Result,
};
use netproto::Pid;

use super::{
    confined,
    incoming::{Incoming, Member},
};
use crate::{
    job,
    proc::object::{
        creds, directory,
        fd::{
            connection::{self, Connection, Tree},
            copied, fifo, inotify, io_uring, kernel_file, node_socket, path, pipe, remote, timerfd,
            unix_restore, O_PATH,
        },
        held, locks,
    },
    proc::types::copies::descriptor_id,
};

/// Opens the files of a manifest in its restore helper. A placed program gets them under their
/// numbers. For a running process they are kept until the freeze image says which it still has.
pub(crate) fn open_ahead(current: &CurrentTask, incoming: &Incoming, member: &Member) -> Result {
    if incoming.is_confined() {
        confined::drop_privileges(current, &member.manifest)?;
    }
    let fs = &member.manifest.fs;
    if incoming.is_returning() || fs.cwd.ends_with(DELETED_SUFFIX) {
        directory::enter_if_unreachable(current, incoming.process.job, fs)?;
    }
    let files = &member.manifest.files;
    let kinds = files.descriptions.iter();
    if incoming.is_exec() {
        let opened = collected(kinds.clone().map(|kind| open(incoming, kind)))?;
        kinds.zip(&opened).try_for_each(|(kind, file)| adjust(file, kind))?;
        return install(current, files, &opened);
    }
    let opened = collected(files.each().map(|(first, kind)| {
        incoming.note_progress();
        (!remote::changes_flags(kind))
            .then(|| open_as(incoming, member, first.fd, kind))
            .transpose()
    }))?;
    *member.prepared.lock() = opened;
    Ok(())
}

/// Installs the table of the freeze image, once the restorer has created the kernel objects. The
/// restorer's own descriptor `control` gets a number that is not in the table, which is returned.
#[inline(never)]
pub(crate) fn finish(
    current: &CurrentTask,
    incoming: &Incoming,
    member: &Member,
    part: &FreezeImage,
    control: u32,
) -> Result<u32> {
    node_socket::restore::keep_addresses(current, &part.former_addresses.0)?;
    let files = &part.files;
    let mut table = Rebuilt {
        current,
        incoming,
        member,
        prepared: core::mem::take(&mut *member.prepared.lock()),
        remote: vec::IntoIter::default(),
        next_created: FIRST_FREE_FD,
        opened: Vec::new(),
        unix_state: &part.unix_state,
        unfilled: Vec::new(),
    };
    table.opened.try_reserve_exact(files.descriptions.len())?;
    // The exec of the image has given the helper its own credentials back.
    current.with_creds(creds::prepare(current, &member.manifest.creds)?, || {
        table.remote = remote::open_late(files, &member.manifest.files)?.into_iter();
        files.each().try_for_each(|(first, kind)| table.add(first.fd, kind))
    })?;
    let (control, number) = (FileRef::of_fd(control as i32)?, files.first_unused());
    current.close_all();
    current.without_limits(|| {
        current.install_at(&control, number, false)?;
        install(current, files, &table.opened)?;
        install_locked(current, incoming, part)
    })?;
    io_uring::map_all(current, &member.memory()?.vmas.0)?;
    *member.locks.lock() = locks::claim(current, member.process(), &table.opened)?;
    member.progress.lock().has_files = true;
    member.wake.wake_all();
    pass_files(current, incoming, member, table.unfilled)?;
    connect_to_others(current, incoming, member, files)?;
    install_watched(current, incoming, files)?;
    member.progress.lock().has_taken_files = true;
    member.wake.wake_all();
    Ok(number)
}

impl Tree for Incoming {
    fn task(&self, pid: Pid) -> Option<Task> {
        self.members.iter().find(|it| it.process().pid == pid)?.task().ok()
    }

    fn file(&self, source: Descriptor) -> Result<FileRef> {
        let other = self.members.get(usize::from(source.member)).ok_or(Errno::EINVAL)?;
        // Any other number could be that of the restorer's own descriptor.
        if !other.freeze_image()?.files.has(source.fd) {
            return Err(Errno::EBADF);
        }
        self.wait(&other.wake, || other.progress.lock().has_files)?;
        other.task()?.file(source.fd)
    }
}

/// Queues the messages of the sockets that have descriptors in flight.
#[inline(never)]
fn pass_files(
    current: &CurrentTask,
    incoming: &Incoming,
    member: &Member,
    unfilled: Vec<Connection<'_>>,
) -> Result {
    unfilled.into_iter().try_for_each(|it| {
        incoming.note_progress();
        let creds = creds::prepare(current, &member.manifest.creds)?;
        current.with_creds(creds, || current.without_limits(|| it.fill(current, incoming)))
    })
}

/// Closes the descriptors that have stood for files in flight, once no process needs them.
#[inline(never)]
pub(super) fn close_hidden(current: &CurrentTask, incoming: &Incoming, hidden: &[u32]) -> Result {
    for other in incoming.members.iter().filter(|_| !hidden.is_empty()) {
        incoming.wait(&other.wake, || other.progress.lock().has_taken_files)?;
    }
    hidden.iter().try_for_each(|fd| current.close(*fd))
}

/// Gives the restorer descriptors for the locks that the process holds through mappings.
#[inline(never)]
fn install_locked(current: &CurrentTask, incoming: &Incoming, part: &FreezeImage) -> Result {
    part.locks.mapped(&part.files).try_for_each(|(_, id, fd)| {
        let file = incoming.adopted.lock().get(u64::from(id)).cloned();
        current.install_at(&file.ok_or(Errno::EINVAL)?, fd, false)
    })
}

/// Waits until all processes have their files, if this one sends to their sockets, or is about to
/// add inotify watches.
#[inline(never)]
fn connect_to_others(
    current: &CurrentTask,
    incoming: &Incoming,
    member: &Member,
    files: &Files,
) -> Result {
    if unix_restore::senders(files).count() + files.inotify_instances().count() == 0 {
        return Ok(());
    }
    for other in &incoming.members {
        incoming.wait(&other.wake, || other.progress.lock().has_files)?;
    }
    let creds = creds::prepare(current, &member.manifest.creds)?;
    current.with_creds(creds, || unix_restore::connect_senders(current, files))
}

/// See [`inotify::verify`].
#[inline(never)]
pub(super) fn verify_watches(current: &CurrentTask, member: &Member, files: &Files) -> Result {
    if files.inotify_instances().next().is_none() {
        return Ok(());
    }
    current.with_creds(creds::prepare(current, &member.manifest.creds)?, || inotify::verify(files))
}

/// Installs the spare descriptors under which the epoll entries of closed ones are added. It may
/// wait for any process, because none has to wait for this one any more.
#[inline(never)]
fn install_watched(current: &CurrentTask, incoming: &Incoming, files: &Files) -> Result {
    for (fd, source) in files.epoll_entries().filter_map(|it| Some((it.fd, it.item.source?))) {
        let file = incoming.file(source)?;
        current.without_limits(|| current.install_at(&file, fd, false))?;
    }
    Ok(())
}

/// The open files of a table that is being rebuilt.
struct Rebuilt<'a> {
    current: &'a CurrentTask,
    incoming: &'a Incoming,
    member: &'a Member,
    /// By their index in the manifest. Those that the process has closed since remain here.
    prepared: Vec<Option<FileRef>>,
    /// The remote files that were not opened ahead, and have yet to be added.
    remote: vec::IntoIter<FileRef>,
    /// The descriptor of the next object that the restorer has created.
    next_created: u32,
    opened: Vec<FileRef>,
    unix_state: &'a UnixState,
    /// The sockets whose messages have to wait for the tables of other processes.
    unfilled: Vec<Connection<'a>>,
}

impl<'a> Rebuilt<'a> {
    /// Gets the next open file, whose first descriptor is `fd`.
    fn add(&mut self, fd: u32, kind: &'a FileKind) -> Result {
        let file = match kind {
            FileKind::Shared(of) => self.earlier(*of)?,
            FileKind::PipeEnd(end) => pipe::open_end(&self.earlier(end.of)?, end.flags)?,
            FileKind::ReopenedPidFd(it) => self.earlier(it.of)?.reopen_reaped_pidfd(it.flags)?,
            FileKind::Pipe(it) => pipe::open(&self.created()?, it)?,
            FileKind::Fifo(it) if self.incoming.is_confined() => {
                confined::check_fifo(it).and_then(|()| fifo::open(it))?
            }
            FileKind::Fifo(it) => fifo::open(it)?,
            FileKind::Inet(it) => {
                job::address_of(self.incoming.process.job).ok_or(Errno::EINVAL)?.restore(it)?
            }
            FileKind::NodeSocket(it) => self.node_socket(it)?,
            FileKind::IoUring(it) => {
                io_uring::fill(self.current, self.created()?, it, self.member.manifest.task.nice)?
            }
            FileKind::TimerFd(it) => timerfd::restore_flags(self.created()?, it)?,
            _ if connection::applies_to(kind) => self.connection(kind)?,
            FileKind::Inotify(it) => inotify::fill(self.created()?, self.incoming.process.job, it)?,
            FileKind::UnixSocket(it) => unix_restore::create(self.current, it, self.incoming)?,
            FileKind::SocketPairEnd(end) => {
                let creator = self.finished(end.of.member)?.unwrap_or(self.member);
                let second = creator.second_ends.lock().remove(end.of.group);
                second.ok_or(Errno::EINVAL)?
            }
            FileKind::PtyMaster(_) | FileKind::PtySlave(_) => {
                let end = self.member.second_ends.lock().remove(self.opened.len() as u32);
                end.ok_or(Errno::EINVAL)?
            }
            FileKind::Remote(_) if remote::is_late(fd, kind, &self.member.manifest.files) => {
                self.remote.next().ok_or(Errno::EINVAL)?
            }
            _ if kind.is_created() => self.created()?,
            _ => {
                let index = self.member.manifest.files.prepared(fd, kind);
                let prepared = index.and_then(|index| self.prepared.get_mut(index)?.take());
                prepared.map_or_else(|| open_as(self.incoming, self.member, fd, kind), Ok)?
            }
        };
        if self.incoming.is_confined() {
            confined::check_flags(&file, kind)?;
        }
        adjust(&file, kind)?;
        self.opened.push(file);
        self.incoming.note_progress();
        Ok(())
    }

    #[inline(never)]
    fn connection(&mut self, kind: &'a FileKind) -> Result<FileRef> {
        let group = self.opened.len() as u32;
        let connection = Connection::new(self.current, kind, self.unix_state.of(group))?;
        let (first, second) = connection.ends();
        if let Some(second) = second {
            self.member.second_ends.lock().insert(group, second)?;
        }
        if connection.passes_files() {
            self.unfilled.try_reserve(1)?;
            self.unfilled.push(connection);
        } else {
            connection.fill(self.current, self.incoming)?;
        }
        Ok(first)
    }

    #[inline(never)]
    fn node_socket(&self, saved: &NodeSocket) -> Result<FileRef> {
        let creator = match &saved.source {
            Source::Here(set) => {
                // The root brings the job's former addresses.
                self.finished(0)?;
                let created = node_socket::restore::create(set, !self.incoming.is_confined())?;
                *self.member.node_sockets.lock() = created;
                self.member
            }
            Source::Member(index) => self.finished(*index)?.unwrap_or(self.member),
        };
        let file = creator.node_sockets.lock().remove(saved.place);
        file.ok_or(Errno::EINVAL)
    }

    fn created(&mut self) -> Result<FileRef> {
        self.next_created += 1;
        FileRef::of_fd((self.next_created - 1) as i32)
    }

    /// A file that comes earlier in the image.
    fn earlier(&self, of: Earlier) -> Result<FileRef> {
        let Some(other) = self.finished(of.member)? else {
            return self.opened.get(of.group as usize).cloned().ok_or(Errno::EINVAL);
        };
        other.task()?.file(other.freeze_image()?.files.number_of(of.group).ok_or(Errno::EBADF)?)
    }

    /// Waits until an earlier process has its descriptors; waiting for a later one could deadlock.
    /// `None` if the index is this process's own.
    fn finished(&self, index: u16) -> Result<Option<&Member>> {
        let members = &self.incoming.members;
        let own = members.iter().position(|it| it.process() == self.member.process());
        if own == Some(index.into()) {
            return Ok(None);
        }
        let before = members.get(..own.unwrap_or(0)).unwrap_or_default();
        let other = before.get(usize::from(index)).ok_or(Errno::EINVAL)?;
        self.incoming.wait(&other.wake, || other.progress.lock().has_files)?;
        Ok(Some(other))
    }
}

/// Like [`open`]. On a new home, mappings may refer to the open file by its first descriptor `fd`.
fn open_as(incoming: &Incoming, member: &Member, fd: u32, kind: &FileKind) -> Result<FileRef> {
    match kind {
        FileKind::Path(it) if job::is_portable_arriving() => {
            let how = Reopen { id: descriptor_id(member.process().pid, fd), flags: it.flags };
            copied::open(&incoming.adopted, (&it.path, it.inode, it.mode), how)
        }
        _ => open(incoming, kind),
    }
}

/// Opens a file that exists apart from the process.
fn open(incoming: &Incoming, kind: &FileKind) -> Result<FileRef> {
    match kind {
        FileKind::Path(it) if it.flags & O_PATH != 0 && incoming.is_returning() => path::open(it)
            .or_else(|_| held::find(incoming.process.job, &it.path, it.inode)?.open_path()),
        FileKind::Path(it) => path::open(it),
        FileKind::KernelFile(it) => kernel_file::open(it),
        FileKind::Device(it) => path::open_device(it),
        FileKind::Handle(it) => incoming.open_home_file(HomeFile { id: it.file, flags: it.flags }),
        FileKind::Remote(it) => remote::open(it),
        _ => Err(Errno::EINVAL),
    }
}

/// Sets the flags that the reopening has not set, and the position.
fn adjust(file: &FileRef, kind: &FileKind) -> Result {
    let Some((flags, position)) = kind.settings().filter(|(flags, _)| flags & O_PATH == 0) else {
        return Ok(());
    };
    file.set_flags(flags);
    path::restore_flags_of_open(file, flags);
    position.filter(|it| *it != file.info().pos).map_or(Ok(()), |it| path::seek(file, it))
}

fn install(current: &CurrentTask, files: &Files, opened: &[FileRef]) -> Result {
    // The highest comes first, so that the table grows at most once.
    files.fds.iter().rev().try_for_each(|fd| {
        current.install_at(opened.get(fd.group as usize).ok_or(Errno::EBADF)?, fd.fd, fd.cloexec)
    })
}
