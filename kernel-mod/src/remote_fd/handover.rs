//! Passes open files between nodes: one node exports a file, and another imports it by its ID.

use alloc::vec::Vec;
use core::sync::atomic::Ordering;

use kapi::{
    alloc::collected,
    fd::{
        file_ref::{FileRef, KIND_DIR, KIND_REGULAR},
        io::Kind,
        proxy,
    },
    wait::Mode,
    Errno, Result,
};
use netproto::{FileId, JobId, Slot};

use super::{
    calls::session_with,
    client::NONBLOCK_CHANGED,
    proxy_file::proxy_and_client,
    served_file::Traffic,
    state::{files, FILES},
};
use crate::net;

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
pub(crate) fn export_file(file: &FileRef) -> Result<ExportedFile> {
    let info = file.describe();
    if let Some(operations) = proxy::operations_of(file) {
        operations.mark_shared();
        let (slot, id) = operations.location();
        let reference = Reference::Remote { _file: file.clone() };
        return Ok(ExportedFile { holder: slot_of(slot)?, file: FileId(id), reference });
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
    import_files(&[FileImport { holder, file, flags, events: 0 }])?.pop().ok_or(Errno::EIO)
}

/// Like [`import_file`] for each file. All requests are in flight together, because a frozen server
/// with a thousand connections cannot wait for two round trips for each.
#[inline(never)]
pub(crate) fn import_files(all: &[FileImport]) -> Result<Vec<FileRef>> {
    let (files, own) = (files()?, net::own_slot());
    let request = |it: &FileImport| {
        (Some(it.holder) != own).then(|| files.calls.open(session_with(it.holder)?, it.file))
    };
    let opens = collected(all.iter().map(|it| request(it).transpose()))?;
    let mut polls = Vec::new();
    polls.try_reserve_exact(all.iter().filter(|it| it.events != 0).count())?;
    let taken = collected(all.iter().zip(opens).map(|(import, open)| {
        let Some(open) = open else { return local(import) };
        let session = open.session;
        let (_, status) = open.wait(Mode::Killable)?;
        let (proxy, client) = proxy_and_client(session, import.file, &status, import.flags)?;
        client.is_shared.store(true, Ordering::Relaxed);
        if import.events != 0 {
            polls.push(client.prefetch_poll(import.events)?);
        }
        Ok(proxy)
    }))?;
    // If one has failed, `epoll_ctl` repeats it.
    polls.into_iter().for_each(|poll| drop(poll.wait(Mode::Killable)));
    Ok(taken)
}

fn local(import: &FileImport) -> Result<FileRef> {
    let served = files()?.table.get(import.file.0).ok_or(Errno::ESTALE)?;
    // The flags come from a peer, which must not change `O_APPEND` of a regular file.
    if import.flags & NONBLOCK_CHANGED != 0 && served.file().info().kind != KIND_REGULAR {
        served.file().set_flags(import.flags);
    }
    Ok(served.file().clone())
}
