//! The ioctls that export and open remote files.

use alloc::vec::Vec;

use holon_uapi::file as uapi;
use kapi::{
    fd::file_ref::FileRef, lock_class, thread::CAP_SYS_ADMIN, uaccess, Errno, Mutex, Result,
};
use netproto::FileId;

use super::{
    handover::{export_file, import_file, slot_of, ExportedFile},
    state::files,
};
use crate::base::ioctl::{must_be_zero, read_arg, Ioctl, OpenFile};

/// The most files that can be exported through one descriptor of the device.
const EXPORTS_MAX: usize = 1024;

/// The ioctls, each with the capability that it requires.
pub(super) static IOCTLS: &[Ioctl] = &[
    Ioctl::new(uapi::FILE_OPEN, "file_open", Some(CAP_SYS_ADMIN), open),
    Ioctl::new(uapi::FILE_EXPORT, "file_export", Some(CAP_SYS_ADMIN), export),
];

fn open(_file: &OpenFile, arg: u64) -> Result<u64> {
    let mut args: uapi::FileOpen = read_arg(arg)?;
    must_be_zero(&[args.reserved])?;
    let file = import_file(slot_of(args.slot)?, FileId(args.file), args.flags)?;
    args.fd = i32::try_from(file.install(0)?).map_err(|_| Errno::EIO)?;
    uaccess::write(arg, &args).map(|()| 0)
}

fn export(opener: &OpenFile, arg: u64) -> Result<u64> {
    let mut args: uapi::FileExport = read_arg(arg)?;
    let exported = export_file(&FileRef::of_fd(args.fd)?)?;
    args.slot = exported.holder.get().into();
    args.file = exported.file.0;
    files()?.exports.add(opener.id(), exported)?;
    uaccess::write(arg, &args).map(|()| 0)
}

/// The files that `FILE_EXPORT` has exported, each with the ID of the open device.
pub(super) struct Exports {
    list: Mutex<Vec<(u64, ExportedFile)>>,
}

impl Exports {
    pub(super) fn new() -> Result<Self> {
        Ok(Self { list: Mutex::new(lock_class!(c"holon-file-exports"), Vec::new())? })
    }

    fn add(&self, opener: u64, export: ExportedFile) -> Result {
        let mut list = self.list.lock();
        if list.iter().filter(|(owner, _)| *owner == opener).count() >= EXPORTS_MAX {
            return Err(Errno::ENOSPC);
        }
        list.try_reserve(1)?;
        list.push((opener, export));
        Ok(())
    }

    /// Ends the exports of one open device. They are dropped outside the lock.
    pub(super) fn closed(&self, opener: u64) {
        while let Some(export) = self.take_one_of(opener) {
            drop(export);
        }
    }

    fn take_one_of(&self, opener: u64) -> Option<ExportedFile> {
        let mut list = self.list.lock();
        let index = list.iter().position(|(owner, _)| *owner == opener)?;
        Some(list.swap_remove(index).1)
    }
}
