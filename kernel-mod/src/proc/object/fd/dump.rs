//! Builds the descriptor tables of an image.

use alloc::vec::Vec;

use ckpt::{
    object::fd::{
        hung_up::HungUp,
        path::DIRECTORY_END,
        unix::{Link, Socket},
        Earlier, Fd as ImageFd, FileKind, Files,
    },
    Manifest,
};
use kapi::{
    fd::file_ref::{self, FileInfo, FileRef, Revalidate},
    fs::client,
    task::Fd,
    Errno, Result,
};
use sched_migrate::{
    eligible::{Fact, Object},
    table::Table,
};

use super::{
    fifo, handle, has_epoll, kernel_file, kind_in, kind_of,
    opener::{Opener, Unreachable},
    path, pidfd, pipe, pty, remote, replaced, socket, terminal, unix, Holder, Refusal, O_PATH,
};
use crate::{
    proc::{
        object::{address, directory, held},
        types::{
            outcome::{DumpError, DumpResult},
            tree::{Member, ProcessTree},
        },
    },
    remote_fd::{export_file, export_inotify, ExportedFile},
};

/// How the target gets a described file, with the reference that keeps it available until then.
pub(crate) enum Exported {
    /// The target reopens it by path.
    ByPath,
    /// The target adopts the home's open file. At home, the hand-over keeps that file open.
    ByHandle(Option<ExportedFile>),
    /// It stays on this node and is used remotely.
    Remote(ExportedFile),
}

/// Builds a table. `describe` is called once for each open file, with its first descriptor and its
/// index in the table. It returns `None` to leave the file out.
pub(crate) fn table(
    fds: &[Fd],
    describe: &mut dyn FnMut(&Fd, u32) -> DumpResult<Option<FileKind>>,
) -> DumpResult<Files> {
    let (mut groups, mut files) = (Table::<usize, Option<u32>>::new(), Files::default());
    files.fds.try_reserve_exact(fds.len())?;
    for fd in fds {
        let identity = fd.file.identity();
        let group = match groups.get(identity) {
            Some(group) => *group,
            None => {
                let next = u32::try_from(files.descriptions.len()).map_err(|_| Errno::E2BIG)?;
                files.descriptions.try_reserve(1)?;
                let kind = describe(fd, next)?;
                let group = kind.is_some().then_some(next);
                files.descriptions.extend(kind);
                groups.insert(identity, group)?;
                group
            }
        };
        if let Some(group) = group {
            files.fds.push(ImageFd { fd: fd.fd, group, cloexec: fd.cloexec });
        }
    }
    Ok(files)
}

/// Whether [`export`] can handle the file. It cannot for FUSE, because only the server's own user
/// may be made to wait for it.
pub(crate) fn can_export(file: &FileRef, info: &FileInfo) -> bool {
    let is_served = || info.flags & O_PATH == 0 && file.describe().can_serve;
    info.by_program == 0 && (path::applies_to(file, info) || is_served())
}

/// Describes a file that exists apart from the process, and returns what must be kept until the
/// target has it.
///
/// Unless `is_alone`, other processes share the file's position, so it becomes a remote file. So
/// does a file that cannot be reopened. If it cannot be served either, it is a blocker. No
/// inspection can rule that out, because any process may change a path or its permissions.
pub(crate) fn export(
    fd: &Fd,
    is_alone: bool,
    opener: &Opener<'_>,
) -> DumpResult<(FileKind, Exported)> {
    let (file, info) = (&fd.file, fd.file.info());
    if kernel_file::applies_to(file, &info) {
        return Ok((kernel_file::describe(file, &info)?, Exported::ByPath));
    }
    let may_leave = is_alone && client::proxy_of(file).is_none() || path::is_required(&info);
    let mut unreachable = None;
    match path::describe(file, &info)? {
        Some(kind @ FileKind::Device(_)) => return Ok((kind, Exported::ByPath)),
        Some(kind) if may_leave => {
            unreachable = opener.check(file, path::may(&info), Revalidate::Always);
            if unreachable.is_none() {
                return Ok((kind, Exported::ByPath));
            }
        }
        _ => {}
    }
    let is_nameless = !opener.is_at_home || info.nlink == 0;
    if may_leave && is_nameless && handle::is_of_home(file, opener.is_at_home) {
        if let Ok((kind, kept)) = handle::describe(file) {
            return Ok((kind, Exported::ByHandle(kept)));
        }
    }
    let handed = match file.is_inotify() && opener.is_at_home {
        true => export_inotify(file, opener.job)?,
        false => export_file(file).map_err(|errno| match errno {
            Errno::EOPNOTSUPP => blocked(fd, unreachable),
            other => DumpError::Failed(other),
        })?,
    };
    Ok((remote::describe(file, &handed), Exported::Remote(handed)))
}

/// The blocker for a file that cannot be served, given the result of looking up its path.
fn blocked(fd: &Fd, unreachable: Option<Unreachable>) -> DumpError {
    let (object, info) = (Object::Descriptor(fd.fd), fd.file.info());
    let fact = match unreachable {
        Some(cause) => cause.fact(object),
        None => path::blocker(&fd.file, &info).unwrap_or(Fact::FileKind),
    };
    DumpError::Blocked(fact.about(object), 0)
}

/// Reduces the inspected descriptors to those that the target opens before the freeze.
///
/// An epoll entry lasts until the last reference to its file is gone. If this held on to a file
/// that the running process then closes, the process would go on getting events for it. Such files
/// are therefore released here, before the process resumes, and are handed over during the freeze.
/// So are all sockets, whose peers would not see a close while this held a reference, and
/// pinned files, whose locks would outlast it.
pub(crate) fn keep_only_opened_ahead(tree: &mut ProcessTree) {
    let polls = tree.all.iter().any(has_epoll);
    let ProcessTree { all, sharing, queues, is_relocation, returns_home, .. } = tree;
    for member in all {
        let mut fds = core::mem::take(&mut member.snapshot.outline.fds);
        // A file in a message is likely to be closed before the target has opened it. But a process
        // in a sandbox could not open it in the freeze.
        if member.snapshot.outline.facts.sandboxed == 0 {
            let mut hidden = queues.hidden_in(member.process.pid).peekable();
            fds.retain(|it| hidden.next_if(|hidden| hidden.fd == it.fd).is_none());
        }
        fds.retain(|Fd { file, .. }| {
            let info = file.info();
            // The only other devices that a relocation admits are terminals.
            let is_terminal = || info.kind == file_ref::KIND_CHAR && !path::applies_to(file, &info);
            let is_created = sharing.is_private_pipe(file)
                || *is_relocation && (file.fifo().is_some() || is_terminal() || file.is_inotify())
                || *is_relocation && path::is_node_local(&info)
                || kernel_file::applies_to(file, &info)
                || kind_of(file, &info).is_some();
            let is_by_path = path::applies_to(file, &info) || *is_relocation && info.unlinked != 0;
            let may_be_polled = polls && !is_by_path && sharing.is_private(file);
            let is_late = may_be_polled
                || info.kind == file_ref::KIND_SOCKET
                || sharing.is_pinned(file)
                // Sharing it cannot be undone, and the other reference may be gone by then.
                || client::regular_of(file).is_some() && !sharing.is_private(file)
                || *returns_home && held::is_bare_path(file)
                || directory::is_removed(file);
            sharing.is_first_holder(member, file) && !is_created && !is_late
        });
        member.snapshot.outline.fds = fds;
    }
}

/// Whether a process still has all files that its manifest names by path, under the same names.
#[inline(never)]
pub(crate) fn has_same_paths(tree: &ProcessTree, member: &Member, manifest: &Files) -> bool {
    manifest.each().filter(|(_, kind)| matches!(kind, FileKind::Path(_))).all(|(first, _)| {
        let file = member.snapshot.file_of(Object::Descriptor(first.fd));
        let now = file.and_then(|file| match replaced::describe(tree, file).ok()? {
            None => path::describe(file, &file.info()).ok()?,
            copy => copy,
        });
        now.is_some_and(|now| manifest.prepared(first.fd, &now).is_some())
    })
}

/// The dump of all tables of a frozen tree.
pub(crate) struct Frozen<'a> {
    tree: &'a ProcessTree,
    /// By file identity. It starts with the files that were exported for the manifests.
    exported: &'a mut Table<usize, Exported>,
    /// By file identity, where each file is described.
    places: Table<usize, Earlier>,
    pipes: pipe::Described,
    fifos: fifo::Described,
    pairs: socket::Described,
    reaped: pidfd::Described,
    sockets: address::Open,
}

/// What the target has done for a process before the freeze.
pub(crate) struct Prepared {
    files: Files,
    /// The restored process is in its Landlock sandbox, where it may be unable to open files.
    is_sandboxed: bool,
}

impl Prepared {
    /// Takes the files out of a manifest that has been sent.
    pub(crate) fn take(manifest: &mut Manifest) -> Self {
        let is_sandboxed =
            manifest.memory().is_some_and(|it| it.process_state.sandbox != Default::default());
        Self { files: core::mem::take(&mut manifest.files), is_sandboxed }
    }
}

impl<'a> Frozen<'a> {
    pub(crate) fn new(
        tree: &'a ProcessTree,
        exported: &'a mut Table<usize, Exported>,
        sockets: address::Open,
    ) -> Self {
        let (pipes, fifos, pairs, reaped) = Default::default();
        Self { tree, exported, places: Table::new(), pipes, fifos, pairs, reaped, sockets }
    }

    /// The table of each process. Fails with `ESTALE` if the move has to be prepared again. May
    /// wait for a file server.
    #[inline(never)]
    pub(crate) fn tables(&mut self, prepared: &[Prepared]) -> DumpResult<Vec<Files>> {
        let mut tables = Vec::new();
        tables.try_reserve_exact(prepared.len())?;
        for ((index, member), prepared) in (0..).zip(&self.tree.all).zip(prepared) {
            let opener = Opener::new(&member.task, member.process.job)?;
            let files = table(&member.snapshot.outline.fds, &mut |fd, group| {
                if let Some(kind) =
                    self.within(member, &fd.file, Earlier { member: index, group })?
                {
                    return Ok(Some(kind));
                }
                let kind = self.outside(fd, prepared, &opener)?;
                Ok(Some(self.in_copy(&fd.file, kind)))
            });
            tables.push(files.map_err(|it| it.with_culprit(member.culprit()))?);
        }
        Ok(tables)
    }

    /// A relocation admits a directory that is being listed only if that has reached its end.
    fn in_copy(&self, file: &FileRef, mut kind: FileKind) -> FileKind {
        match &mut kind {
            FileKind::Path(it)
                if self.tree.is_relocation && path::is_being_listed(&file.info()) =>
            {
                it.position = DIRECTORY_END
            }
            _ => {}
        }
        kind
    }

    /// Describes a file that the target creates, or gets from an earlier process.
    fn within(&mut self, member: &Member, file: &FileRef, at: Earlier) -> Result<Option<FileKind>> {
        if let Some(first) = self.places.get(file.identity()) {
            return Ok(Some(FileKind::Shared(*first)));
        }
        self.places.insert(file.identity(), at)?;
        if let Some(socket) = self.sockets.own.get_mut(file.identity()).map(core::mem::take) {
            return Ok(Some(FileKind::Inet(socket)));
        }
        if let Some(socket) = self.sockets.of_node.describe(file, at.member) {
            return Ok(Some(socket));
        }
        if let Some(fifo) = self.fifos.describe(Holder { member, tree: self.tree }, file)? {
            return Ok(Some(fifo));
        }
        if kernel_file::is_carried(self.tree, file) {
            return kernel_file::describe_carried(self.tree, file).map(Some);
        }
        if let Some(end) = pty::describe(self.tree, file)? {
            return Ok(Some(end));
        }
        if terminal::is_carried(self.tree, file) {
            return terminal::describe(file).map(Some);
        }
        if terminal::is_hung_up(self.tree, file) {
            return Ok(Some(FileKind::HungUpTerminal(HungUp { flags: file.info().flags })));
        }
        if let Some(end) = self.pairs.second_end(file) {
            return Ok(Some(end));
        }
        let Some(kind) = kind_in(self.tree, file, &file.info()) else {
            return match self.pairs.describe(self.tree, file, at)? {
                None => self.pipes.describe(&self.tree.sharing, file, at),
                pair => Ok(pair),
            };
        };
        let described = (kind.describe)(Holder { member, tree: self.tree }, file);
        if let Ok(FileKind::UnixSocket(Socket { link: Link::Connection, .. })) = described {
            self.pairs.expect(unix::peer(self.tree, file).ok_or(Errno::ESTALE)?, at)?;
        }
        let described = described.map_err(|it| match it {
            // The next inspection reports it as a blocker.
            Refusal::Blocked(_) => Errno::ESTALE,
            Refusal::Failed(errno) => errno,
        })?;
        self.reaped.join((file, at), described).map(Some)
    }

    /// Describes a file by the ID of the home's open file.
    fn by_handle(&mut self, file: &FileRef) -> DumpResult<FileKind> {
        let (kind, kept) = handle::describe(file)?;
        self.exported.remove(file.identity());
        self.exported.insert(file.identity(), Exported::ByHandle(kept))?;
        Ok(kind)
    }

    #[inline(never)]
    fn outside(
        &mut self,
        fd: &Fd,
        prepared: &Prepared,
        opener: &Opener<'_>,
    ) -> DumpResult<FileKind> {
        let (file, info) = (&fd.file, fd.file.info());
        let is_prepared = |kind: &FileKind| prepared.files.prepared(fd.fd, kind).is_some();
        let has_handle =
            || handle::is_of_home(file, opener.is_at_home) || handle::is_directory_of_home(file);
        if self.tree.returns_home && held::is_bare_path(file) {
            return Ok(path::named(file, &info, file.path()?)?);
        }
        let is_removed = self.tree.returns_home && directory::is_removed(file);
        let is_shared = client::proxy_of(file).is_some();
        let mut is_alone = self.tree.sharing.is_private(file) && !is_shared;
        // At home, a remote file is the home's open file too, and keeps its position.
        let has_other_user = !is_alone && client::regular_of(file).is_some();
        let is_pinned = self.tree.sharing.is_pinned(file) && has_handle();
        if is_removed || is_pinned && !is_shared && !(has_other_user && self.tree.returns_home) {
            return self.by_handle(file);
        }
        if let Some(kind) = replaced::describe(self.tree, file)? {
            return Ok(kind);
        }
        match self.exported.get(file.identity()) {
            Some(Exported::Remote(handed)) => return Ok(remote::describe(file, handed)),
            // The other reference is that of the hand-over.
            Some(Exported::ByHandle(Some(_))) => is_alone = true,
            Some(Exported::ByPath) if !is_alone && has_position(&info) => {
                return Err(Errno::ESTALE.into())
            }
            _ => {}
        }
        // The target has this file open already, so its path need not be looked up again.
        if is_alone || !has_position(&info) {
            if let Some(kind) = path::describe(file, &info)?.filter(is_prepared) {
                return Ok(kind);
            }
        }
        let can_return = self.tree.returns_home && handle::is_directory_of_home(file);
        let (kind, exported) = match export(fd, is_alone, opener) {
            Err(error @ DumpError::Blocked(..)) if can_return => {
                return self.by_handle(file).map_err(|_| error);
            }
            other => other?,
        };
        if prepared.is_sandboxed && !is_prepared(&kind) && !matches!(kind, FileKind::Remote(_)) {
            return Err(Errno::ESTALE.into());
        }
        self.exported.remove(file.identity());
        self.exported.insert(file.identity(), exported)?;
        Ok(kind)
    }
}

fn has_position(info: &FileInfo) -> bool {
    info.kind == file_ref::KIND_REGULAR && !path::is_required(info)
}
