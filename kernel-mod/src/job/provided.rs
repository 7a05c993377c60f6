//! The files without a name that the daemon has recreated for a job that arrives on this node.

use holon_uapi::relocate::{self as uapi, ProvideFile};
use kapi::{fd::file_ref::FileRef, Errno, Result};
use netproto::JobId;
use sched_migrate::table::Table;

use super::{list::Relocation, lock};
use crate::base::ioctl::{read_arg, OpenFile};

/// How an image refers to a provided file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    /// The inode number and birth time of the original.
    File(u64, u64),
    /// A System V segment. `shmat` fixes the access mode of the file that it maps.
    Segment { id: u64, is_writable: bool },
}

struct Entry {
    file: FileRef,
    has_name: bool,
    /// The open file of the image that has got `file` itself.
    taken_by: Option<u64>,
    /// Keeps a segment that is marked for removal until the processes have attached it.
    _loan: Option<FileRef>,
}

/// The provided files of one job.
#[derive(Default)]
pub(crate) struct Provided(Table<Key, Entry>);

/// [`uapi::PROVIDE_FILE`].
pub(crate) fn add(_file: &OpenFile, arg: u64) -> Result<u64> {
    let call: ProvideFile = read_arg(arg)?;
    let file = match call.kind {
        uapi::PROVIDE_MAPPED => FileRef::mapped_at(call.source)?,
        uapi::PROVIDE_CREATED | uapi::PROVIDE_LINKED => {
            FileRef::of_fd(call.source.try_into().map_err(|_| Errno::EBADF)?)?
        }
        _ => return Err(Errno::EINVAL),
    };
    let init = lock()?.jobs.get(JobId(call.job))?.init.clone();
    let loan = file.is_attached_segment().then(|| file.lend_segment(&init)).transpose()?;
    let key = match loan {
        Some(_) => Key::Segment { id: call.number, is_writable: file.describe().writable },
        None => Key::File(call.number, call.born_ns),
    };
    let mut tables = lock()?;
    let job = tables.jobs.get_mut(JobId(call.job))?;
    if job.relocation != Relocation::Arriving {
        return Err(Errno::ESTALE);
    }
    let has_name = call.kind == uapi::PROVIDE_LINKED;
    job.provided.0.insert(key, Entry { file, has_name, taken_by: None, _loan: loan })?;
    Ok(0)
}

/// Opens a provided file of the caller's job. `id` identifies the open file in the image.
pub(crate) fn open(key: Key, flags: u32, id: Option<u64>) -> Result<Option<FileRef>> {
    const O_ACCMODE: u32 = 3;
    const O_RDWR: u32 = 2;
    let mut tables = lock()?;
    let job = tables.jobs.of_caller().ok_or(Errno::ESRCH)?.id;
    let Some(entry) = tables.jobs.get_mut(job)?.provided.0.get_mut(key) else { return Ok(None) };
    let (file, has_name) = (entry.file.clone(), entry.has_name);
    // The first open file of shared memory does not count as a writer. Only with that one can a
    // memfd be executed, or be lent to another node.
    let is_first = file.info().nameless != 0
        && flags & O_ACCMODE == O_RDWR
        && id.is_some_and(|id| *entry.taken_by.get_or_insert(id) == id);
    drop(tables);
    match () {
        () if is_first || matches!(key, Key::Segment { .. }) => Ok(Some(file)),
        () if has_name => file.open_if_permitted(flags).map(Some),
        // Its mode need not permit what the process has opened the original for.
        () => file.open_regardless(flags).map(Some),
    }
}

/// Drops the files of a job whose processes have their own references.
pub(crate) fn release(job: JobId) {
    let taken = lock().and_then(|mut it| Ok(core::mem::take(&mut it.jobs.get_mut(job)?.provided)));
    drop(taken);
}
