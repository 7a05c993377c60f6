//! eventfd(2).

use ckpt::object::fd::{eventfd::EventFd, FileKind};
use kapi::{fd::file_ref::FileRef, Errno};
use sched_migrate::eligible::Fact;

use super::{is_named, Holder, ObjectKind, Refusal};

pub(super) static KIND: ObjectKind = ObjectKind {
    matches: |file, info| is_named(file, info, b"[eventfd]"),
    shared: Fact::EventFd,
    describe,
};

fn describe(_: Holder<'_>, file: &FileRef) -> Result<FileKind, Refusal> {
    let object = EventFd::parse(&file.fdinfo()?, file.info().flags).ok_or(Errno::EPROTO)?;
    Ok(FileKind::EventFd(object))
}
