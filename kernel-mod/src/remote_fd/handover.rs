//! Passes open files between nodes: one node exports a file, and another imports it by its ID.

use alloc::{sync::Arc, vec::Vec};
use core::sync::atomic::Ordering;

use kapi::{
    alloc::collected,
    fd::{
        file_ref::{FileRef, KIND_DIR, KIND_REGULAR},
        io::Kind,
        proxy,
    },
    fs::client,
    wait::Mode,
    Errno, Result,
};
use netproto::{
    msg::{
        file::Op,
        file_batch::{take_opened, Entry, NOT_POLLED, OPEN_MAX, POLL_MAX},
    },
    FileId, JobId, Slot,
};

use super::{
    calls::{self, session_with},
    client::{Client, NONBLOCK_CHANGED},
    proxy_file::proxy_and_client,
    served_file::Traffic,
    state::{files, FILES},
    stream_holder::recall,
};
use crate::net::{self, session::Session};

/// All events that `poll` and `select` can wait for, except those of output.
const INPUT_EVENTS: u32 = 0x20db;

/// The reference that keeps the file available until the importer has its own.
enum Reference {
    /// A local file, which the table counts under this node's own slot.
    Served,
    /// A file of another node, whose proxy holds the reference.
    Remote { _file: FileRef },
}

/// An exported file. Keep this until the other node has imported it, or is certain not to.
pub(crate) struct ExportedFile {
    pub(crate) holder: Slot,
    pub(crate) file: FileId,
    reference: Reference,
}

impl ExportedFile {
    /// The requests that other nodes have made for it. `None` unless this node is the holder.
    pub(crate) fn traffic(&self) -> Option<Traffic> {
        let Reference::Served = self.reference else { return None };
        Some(FILES.get()?.table.get(self.file.0)?.traffic())
    }
}

impl Drop for ExportedFile {
    fn drop(&mut self) {
        if let (Reference::Served, Some(files)) = (&self.reference, FILES.get()) {
            files.table.release(self.file, self.holder, 1);
        }
    }
}

/// Makes an open file available to other nodes. An open file keeps its ID while it is served.
/// `EOPNOTSUPP` if its type cannot be served.
///
/// For a regular file of holonfs, this is the home's open file. A proxy for this node's could be
/// neither mapped nor locked, not even at home.
pub(crate) fn export_file(file: &FileRef) -> Result<ExportedFile> {
    let file = if client::regular_of(file).is_some() { client::share(file)? } else { file };
    let info = file.describe();
    if let Some(operations) = proxy::operations_of(file) {
        operations.mark_shared();
        let (slot, id) = operations.location();
        let (holder, id) = (slot_of(slot)?, FileId(id));
        if operations.kind() == Kind::Socket {
            files()?.in_flight.give_up((holder, id))?;
        }
        let reference = Reference::Remote { _file: file.clone() };
        return Ok(ExportedFile { holder, file: id, reference });
    }
    if !info.can_serve || info.kind == Kind::Remote {
        return Err(Errno::EOPNOTSUPP);
    }
    serve(file)
}

/// Like [`export_file`], for a file that holonfs has open. A directory can be imported only here.
pub(crate) fn export_home_file(file: &FileRef) -> Result<ExportedFile> {
    if file.info().kind == KIND_DIR {
        serve(file)
    } else {
        export_file(file)
    }
}

fn serve(file: &FileRef) -> Result<ExportedFile> {
    let holder = net::own_slot().ok_or(Errno::ENOTCONN)?;
    let id = files()?.table.add(file, holder)?;
    Ok(ExportedFile { holder, file: id, reference: Reference::Served })
}

/// Like [`export_file`], for an inotify instance of a job whose home is this node.
pub(crate) fn export_inotify(file: &FileRef, job: JobId) -> Result<ExportedFile> {
    let exported = serve(file)?;
    files()?.table.get(exported.file.0).ok_or(Errno::EIO)?.set_watching_job(job);
    Ok(exported)
}

/// The flags to pass to [`import_file`]. Servers set `O_NONBLOCK` on the connections that they
/// accept, and the socket itself must have it by the time that they get it back.
pub(crate) fn flags_of(file: &FileRef) -> u32 {
    let flags = file.describe().flags;
    let proxy = proxy::operations_of(file).filter(|_| file.info().kind != KIND_REGULAR);
    match proxy {
        Some(it) if !file.is_proxy_alias() && it.has_own_nonblock(file) => flags | NONBLOCK_CHANGED,
        _ => flags,
    }
}

pub(super) fn slot_of(number: u32) -> Result<Slot> {
    u8::try_from(number).ok().and_then(Slot::new).ok_or(Errno::EINVAL)
}

/// A file to import.
#[derive(Clone, Copy)]
pub(crate) struct FileImport {
    pub(crate) holder: Slot,
    pub(crate) file: FileId,
    pub(crate) flags: u32,
    /// The events for which the restore is going to add it to an epoll instance, or 0.
    pub(crate) events: u32,
}

/// Returns an exported file: the file itself on its holder, and otherwise a proxy.
pub(crate) fn import_file(holder: Slot, file: FileId, flags: u32) -> Result<FileRef> {
    let import = FileImport { holder, file, flags, events: 0 };
    if Some(holder) == net::own_slot() {
        return local(&import);
    }
    let session = session_with(holder)?;
    let (_, status) = files()?.calls.open(session, file)?.wait(Mode::Killable)?;
    Imported::new(session, &import, &status).map(|it| it.proxy)
}

/// Like [`import_file`] for each file of a frozen process, in two round trips for each holder.
#[inline(never)]
pub(crate) fn import_files(all: &[FileImport]) -> Result<Vec<FileRef>> {
    let own = net::own_slot();
    let mut taken =
        collected(all.iter().map(|it| (Some(it.holder) == own).then(|| local(it)).transpose()))?;
    while let Some((first, _)) = all.iter().zip(&taken).find(|(_, file)| file.is_none()) {
        let (holder, session) = (first.holder, session_with(first.holder)?);
        let wanted = collected(all.iter().filter(|it| it.holder == holder).copied().map(Ok))?;
        let imported = open_many(session, &wanted)?;
        poll_many(session, &imported)?;
        let places = all.iter().zip(&mut taken).filter(|(it, _)| it.holder == holder);
        places.zip(imported).for_each(|((_, place), it)| *place = Some(it.proxy));
    }
    collected(taken.into_iter().map(|it| it.ok_or(Errno::EIO)))
}

/// A new proxy, which no program can use yet.
struct Imported {
    proxy: FileRef,
    client: Arc<Client>,
    epoll_events: u32,
}

impl Imported {
    /// Takes over this node's reference, even if it fails.
    fn new(session: Session, import: &FileImport, status: &[u8]) -> Result<Self> {
        let (proxy, client) = proxy_and_client(session, import.file, status, import.flags)?;
        client.is_shared.store(true, Ordering::Relaxed);
        Ok(Self { proxy, client, epoll_events: import.events })
    }

    /// The events to poll for in advance. A server that uses `poll` or `select` would otherwise
    /// begin with one round trip for each of its connections.
    fn events(&self) -> u32 {
        match self.epoll_events {
            0 if self.client.info.kind == Kind::Socket => INPUT_EVENTS,
            events => events,
        }
    }
}

fn entry(file: FileId, events: u32) -> Entry {
    Entry { file: file.0.into(), events: events.into() }
}

#[inline(never)]
fn open_many(session: Session, all: &[FileImport]) -> Result<Vec<Imported>> {
    let mut imported = Vec::new();
    imported.try_reserve_exact(all.len())?;
    let requests = collected(all.chunks(OPEN_MAX).map(|batch| {
        let entries = collected(batch.iter().map(|it| Ok(entry(it.file, 0))))?;
        let ids = collected(batch.iter().map(|it| Ok(it.file)))?;
        files()?.calls.batch(session, Op::OPEN_MANY, Entry::encode_all(&entries), ids)
    }))?;
    for (batch, request) in all.chunks(OPEN_MAX).zip(requests) {
        let (_, reply) = request.wait(Mode::Killable)?;
        let (mut reply, mut rest) = (reply.as_slice(), batch.iter());
        let made = rest.try_for_each(|import| {
            let status = take_opened(&mut reply).unwrap_or_default();
            Imported::new(session, import, status).map(|it| imported.push(it))
        });
        // After a failure, no proxy owns the remaining references.
        rest.for_each(|it| calls::close(session, it.file));
        made?;
    }
    Ok(imported)
}

/// This cannot be a part of the open, because an event is lost if its client does not exist yet.
#[inline(never)]
fn poll_many(session: Session, all: &[Imported]) -> Result {
    let polled = collected(all.iter().filter(|it| it.events() != 0).map(Ok))?;
    for batch in polled.chunks(POLL_MAX) {
        let entries = collected(batch.iter().map(|it| Ok(entry(it.client.file, it.events()))))?;
        batch.iter().for_each(|it| it.client.begin_first_poll(it.events(), it.epoll_events != 0));
        let data = Entry::encode_all(&entries);
        let request = files()?.calls.batch(session, Op::POLL_MANY, data, Vec::new())?;
        let (_, reply) = request.wait(Mode::Killable)?;
        let ready = Entry::decode_all(&reply, POLL_MAX).ok().filter(|it| it.len() == batch.len());
        for (it, ready) in batch.iter().zip(ready.ok_or(Errno::EPROTO)?) {
            it.client.end_first_poll(Some(ready.events.get()).filter(|mask| *mask != NOT_POLLED));
        }
    }
    Ok(())
}

fn local(import: &FileImport) -> Result<FileRef> {
    let served = files()?.table.get(import.file.0).ok_or(Errno::ESTALE)?;
    let file = served.file().clone();
    recall(import.file)?;
    // The flags come from a peer, which must not change `O_APPEND` of a regular file.
    if import.flags & NONBLOCK_CHANGED != 0 && served.file().info().kind != KIND_REGULAR {
        served.file().set_flags(import.flags);
    }
    Ok(file)
}
