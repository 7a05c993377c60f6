//! Passes open files between nodes: one node exports a file, and another imports it by its ID.

use alloc::{ffi::CString, sync::Arc, vec::Vec};

use kapi::{
    alloc::{collected, shared},
    fd::{
        file_ref::{FileRef, KIND_REGULAR},
        io::Kind,
        proxy,
    },
    wait::Mode,
    Errno, Result,
};
use netproto::{msg::file::Status, FileId, JobId, Slot};
use sched_migrate::guard::O_ASYNC;

use super::{
    calls::{self, session_with},
    client::{info_of, Client, ProxyFile},
    served_file::Traffic,
    state::{files, FILES},
};
use crate::net::{self, session::Session};

/// The flags that a proxy has too. The numbers are `O_ACCMODE`, `O_APPEND` and `O_LARGEFILE`.
const FLAGS: u32 = 0o003 | 0o2000 | 0o100_000 | O_NONBLOCK | O_ASYNC;
const O_NONBLOCK: u32 = 0o4000;
/// Among the flags of a file: `O_NONBLOCK` has been changed on a proxy, and not on the file itself.
pub(crate) const NONBLOCK_CHANGED: u32 = 1 << 31;
/// The maximum length of the name that a proxy file shows.
const NAME_LEN_MAX: usize = 255;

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
        let (slot, id) = operations.location();
        let reference = Reference::Remote { _file: file.clone() };
        return Ok(ExportedFile { holder: slot_of(slot)?, file: FileId(id), reference });
    }
    if !info.can_serve || info.kind == Kind::Remote {
        return Err(Errno::EOPNOTSUPP);
    }
    let holder = net::own_slot().ok_or(Errno::ENOTCONN)?;
    let id = files()?.table.add(file, holder)?;
    Ok(ExportedFile { holder, file: id, reference: Reference::Served })
}

/// Like [`export_file`], for an inotify instance of a job whose home is this node.
pub(crate) fn export_inotify(file: &FileRef, job: JobId) -> Result<ExportedFile> {
    let (holder, table) = (net::own_slot().ok_or(Errno::ENOTCONN)?, &files()?.table);
    let exported =
        ExportedFile { holder, file: table.add(file, holder)?, reference: Reference::Served };
    table.get(exported.file.0).ok_or(Errno::EIO)?.set_watching_job(job);
    Ok(exported)
}

/// The flags to pass to [`import_file`]. Servers set `O_NONBLOCK` on the connections that they
/// accept, and the socket itself must have it by the time that they get it back.
pub(crate) fn flags_of(file: &FileRef) -> u32 {
    let flags = file.describe().flags;
    let proxy = proxy::operations_of(file).filter(|_| file.info().kind != KIND_REGULAR);
    match proxy.and_then(|it| it.stat().ok()) {
        Some(first) if (first.flags ^ flags) & (O_NONBLOCK | NONBLOCK_CHANGED) != 0 => {
            flags | NONBLOCK_CHANGED
        }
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
        kapi::task::load::charge_request();
        let session = open.session;
        let (_, status) = open.wait(Mode::Killable)?;
        let (proxy, client) = proxy_and_client(session, import.file, &status, import.flags)?;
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

/// Makes a proxy from a file's encoded status and name. Takes over this node's reference to it.
pub(super) fn make_proxy(
    holder: Session,
    file: FileId,
    status: &[u8],
    flags: u32,
) -> Result<FileRef> {
    proxy_and_client(holder, file, status, flags).map(|(proxy, _)| proxy)
}

#[inline(never)]
fn proxy_and_client(
    holder: Session,
    file: FileId,
    status: &[u8],
    flags: u32,
) -> Result<(FileRef, Arc<Client>)> {
    let (mut info, name) = Status::decode(status)
        .map_err(|_| Errno::EPROTO)
        .and_then(|(status, name)| Ok((info_of(&status, flags & FLAGS)?, name_of(name)?)))
        .inspect_err(|_| calls::close(holder, file))?;
    info.flags |= flags & NONBLOCK_CHANGED;
    let client = Client::new(holder, file, info)?;
    client.set_job(crate::job::current_job().map_or(0, |(job, _)| job.0));
    files()?.clients.add(&client)?;
    if !holder.is_current() {
        // The session ended before the client was listed.
        return Err(Errno::EIO);
    }
    let proxy =
        proxy::create(shared(ProxyFile(client.clone()))?, &info, &name, info.flags & FLAGS)?;
    Ok((proxy, client))
}

fn name_of(bytes: &[u8]) -> Result<CString> {
    let bytes = bytes.get(..bytes.len().min(NAME_LEN_MAX)).unwrap_or_default();
    let end = bytes.iter().position(|byte| *byte == 0).unwrap_or(bytes.len());
    let mut name = Vec::new();
    name.try_reserve_exact(end + 1)?;
    name.extend_from_slice(&bytes[..end]);
    CString::new(name).map_err(|_| Errno::EPROTO)
}
