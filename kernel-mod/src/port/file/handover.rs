//! Handing an open file to a process's next node, and taking it there.

use alloc::ffi::CString;

use kapi::{
    alloc::shared,
    file::{Info, Kind},
    fileref::{FileRef, KIND_REGULAR},
    rfile, Errno, Result,
};
use netproto::{msg::file::Status, FileId, JobId, Slot};
use sched_migrate::guard::O_ASYNC;

use super::{
    calls,
    client::{info_of, Client, Handle},
    files, Traffic, FILES,
};
use crate::port::net;

/// The flags that a proxy has too. The numbers are `O_ACCMODE`, `O_APPEND` and `O_LARGEFILE`.
const FLAGS: u32 = 0o003 | 0o2000 | 0o100_000 | O_NONBLOCK | O_ASYNC;
const O_NONBLOCK: u32 = 0o4000;
/// Among the flags of a file: `O_NONBLOCK` has been changed on a proxy, and not on the file itself.
pub(crate) const NONBLOCK_CHANGED: u32 = 1 << 31;
/// Longest name that a stand-in shows.
const NAME_LEN_MAX: usize = 255;

/// What keeps the file available until the other node has a reference of its own.
enum Keep {
    /// A file of this node, with a reference of our own slot.
    Served,
    /// A file of another node: the stand-in keeps its reference.
    Remote { _file: FileRef },
}

/// A file on its way to another node. Drop it when the other node has it, or will never have it.
pub(crate) struct HandOver {
    /// The node where it stands.
    pub(crate) holder: Slot,
    /// Its number there.
    pub(crate) file: FileId,
    keep: Keep,
}

impl HandOver {
    /// Known of a file of this node.
    pub(crate) fn traffic(&self) -> Option<Traffic> {
        let Keep::Served = self.keep else { return None };
        Some(FILES.get()?.table.get(self.file.0)?.traffic())
    }
}

impl Drop for HandOver {
    fn drop(&mut self) {
        if let (Keep::Served, Some(files)) = (&self.keep, FILES.get()) {
            files.table.give(self.file, self.holder, 1);
        }
    }
}

/// Makes an open file available to other nodes. The same open file always gets the same number.
/// `EOPNOTSUPP` if its kind can't be served.
pub(crate) fn hand_over(file: &FileRef) -> Result<HandOver> {
    let info = file.describe();
    if let Some(stand_in) = rfile::operations_of(file) {
        let (slot, id) = stand_in.place();
        let keep = Keep::Remote { _file: file.clone() };
        return Ok(HandOver { holder: slot_of(slot)?, file: FileId(id), keep });
    }
    if !info.steps || info.kind == Kind::Remote {
        return Err(Errno::EOPNOTSUPP);
    }
    let holder = net::own_slot().ok_or(Errno::ENOTCONN)?;
    let id = files()?.table.add(file, holder)?;
    Ok(HandOver { holder, file: id, keep: Keep::Served })
}

/// Like [`hand_over`], for an inotify instance of a job whose home is this node.
pub(crate) fn hand_over_inotify(file: &FileRef, job: JobId) -> Result<HandOver> {
    let (holder, table) = (net::own_slot().ok_or(Errno::ENOTCONN)?, &files()?.table);
    let handed = HandOver { holder, file: table.add(file, holder)?, keep: Keep::Served };
    table.get(handed.file.0).ok_or(Errno::EIO)?.set_watching_job(job);
    Ok(handed)
}

/// The flags to pass to [`take_over`]. Servers set `O_NONBLOCK` on the connections that they
/// accept, and the socket itself must have it by the time that they get it back.
pub(crate) fn flags_of(file: &FileRef) -> u32 {
    let flags = file.describe().flags;
    let proxy = rfile::operations_of(file).filter(|_| file.info().kind != KIND_REGULAR);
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

/// The file that was handed over: the very file on its own node, else a stand-in.
pub(crate) fn take_over(holder: Slot, file: FileId, flags: u32) -> Result<FileRef> {
    if net::own_slot() == Some(holder) {
        let object = files()?.table.get(file.0).ok_or(Errno::ESTALE)?;
        // The flags come from a peer, which must not change `O_APPEND` of a regular file.
        if flags & NONBLOCK_CHANGED != 0 && object.file().info().kind != KIND_REGULAR {
            object.file().set_flags(flags);
        }
        return Ok(object.file().clone());
    }
    make_proxy(holder, file, &files()?.calls.open(holder, file)?, flags)
}

/// Makes a proxy from a file's encoded status and name. Takes over this node's reference to it.
pub(super) fn make_proxy(holder: Slot, file: FileId, status: &[u8], flags: u32) -> Result<FileRef> {
    let stand_in = Status::decode(status)
        .map_err(|_| Errno::EPROTO)
        .and_then(|(status, name)| Ok((info_of(&status, flags & FLAGS)?, name_of(name)?)));
    match stand_in {
        Ok((mut info, name)) => {
            info.flags |= flags & NONBLOCK_CHANGED;
            make(holder, file, info, &name)
        }
        Err(errno) => {
            calls::close(holder, file);
            Err(errno)
        }
    }
}

fn make(holder: Slot, file: FileId, info: Info, name: &CString) -> Result<FileRef> {
    let client = Client::new(holder, file, info)?;
    client.set_job(crate::proc::current_job().map_or(0, |(job, _)| job.0));
    files()?.clients.add(&client)?;
    if !net::is_up(holder) {
        // The session ended before the client was listed.
        return Err(Errno::EIO);
    }
    rfile::create(shared(Handle(client))?, &info, name, info.flags & FLAGS)
}

fn name_of(bytes: &[u8]) -> Result<CString> {
    let bytes = bytes.get(..bytes.len().min(NAME_LEN_MAX)).unwrap_or_default();
    let end = bytes.iter().position(|byte| *byte == 0).unwrap_or(bytes.len());
    let mut name = alloc::vec::Vec::new();
    name.try_reserve_exact(end + 1)?;
    name.extend_from_slice(&bytes[..end]);
    CString::new(name).map_err(|_| Errno::EPROTO)
}
