//! The files that a socket message carries as `SCM_RIGHTS`.

use kapi::{fd::file_ref::FileRef, Errno, Result};
use netproto::{msg::socket::PassedFile, FileId, JobId};

use crate::{
    job, net,
    remote_fd::{
        handover::{export_file, flags_of, import_file, slot_of, ExportedFile},
        in_flight::Location,
    },
};

/// Exports a file of a message. It is available to other nodes until the result is dropped.
pub(super) fn pass(file: &FileRef) -> Result<(PassedFile, ExportedFile)> {
    // Only its own user may be made to wait for a FUSE server.
    if file.info().by_program != 0 {
        return Err(Errno::EOPNOTSUPP);
    }
    let exported = export_file(file)?;
    Ok((describe(file, (exported.holder, exported.file)), exported))
}

pub(super) fn describe(file: &FileRef, (holder, id): Location) -> PassedFile {
    PassedFile {
        holder: u32::from(holder.get()).into(),
        flags: flags_of(file).into(),
        file: id.0.into(),
        kept: 0.into(),
    }
}

pub(super) fn location_of(passed: &PassedFile) -> Result<Location> {
    Ok((slot_of(passed.holder.get())?, FileId(passed.file.get())))
}

/// The file itself if this node has it, and otherwise a proxy. `job` is that of the request.
pub(super) fn open_passed(passed: &PassedFile, job: JobId) -> Result<FileRef> {
    let (holder, id) = location_of(passed)?;
    let file = import_file(holder, id, passed.flags.get())?;
    Ok(if net::own_slot() == Some(holder) { file } else { with_job(file, job) })
}

/// Assigns a new proxy to `job`, unless it belongs to the caller's.
pub(super) fn with_job(proxy: FileRef, job: JobId) -> FileRef {
    if job::current_job().is_none() {
        kapi::fd::proxy::operations_of(&proxy).inspect(|it| it.set_job(job.0));
    }
    proxy
}
