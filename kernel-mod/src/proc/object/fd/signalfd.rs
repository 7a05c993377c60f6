//! signalfd(2).

use ckpt::object::fd::{signalfd::SignalFd, FileKind};
use kapi::{fd::file_ref::FileRef, Errno};
use sched_migrate::eligible::Fact;

use super::{is_named, Holder, ObjectKind, Refusal};

pub(super) static KIND: ObjectKind = ObjectKind {
    matches: |file, info| is_named(file, info, b"[signalfd]"),
    shared: Fact::SignalFd,
    describe,
};

fn describe(_: Holder<'_>, file: &FileRef) -> Result<FileKind, Refusal> {
    let object = SignalFd::parse(&file.fdinfo()?, file.info().flags).ok_or(Errno::EPROTO)?;
    Ok(FileKind::SignalFd(object))
}
