//! Constants and conversions between the shims and the wire format, shared by client and server.

use kapi::fs::client::Attr;
use netproto::{
    msg::fs::{lock, open, protected, sync, transfer, watch, Attr as WireAttr, Op},
    Duration,
};
use vm_remote::fs::lease;

use crate::net;

/// The file type bits of a mode.
pub(super) const TYPE: u32 = 0o170_000;
pub(super) const FIFO: u32 = 0o010_000;
pub(super) const DIRECTORY: u32 = 0o040_000;
pub(super) const REGULAR: u32 = 0o100_000;
pub(super) const SYMLINK: u32 = 0o120_000;

/// Whether a file that is opened with these flags can be written.
pub(super) fn writes(flags: u32) -> bool {
    matches!(flags & 3, 1 | 2)
}

pub(super) fn term() -> Duration {
    lease::term(net::timescale())
}

macro_rules! convert {
    ($from:ident => $to:ident) => {
        convert!($from => $to: ino size blocks attributes attributes_mask version mode nlink uid
            gid dev rdev blksize mask flags)
    };
    ($from:ident => $to:ident: $($field:ident)*) => {
        $to {
            seconds: $from.seconds.map(Into::into),
            nanos: $from.nanos.map(Into::into),
            $($field: $from.$field.into(),)*
        }
    };
}

pub(super) fn attr_to_wire(attr: &Attr) -> WireAttr {
    convert!(attr => WireAttr)
}

pub(super) fn attr_from_wire(attr: &WireAttr) -> Attr {
    convert!(attr => Attr)
}

macro_rules! same {
    ($($shim:ident = $wire:expr,)*) => {
        $(const _: () = assert!(kapi::fs::client::numbers::$shim as u64 == $wire as u64);)*
    };
}

// The shims' constants are sent unchanged, so they must equal those of the wire format.
same! {
    KPI_OP_ACCESS = Op::ACCESS.0,
    KPI_OP_OPEN = Op::OPEN.0,
    KPI_OP_CREATE = Op::CREATE.0,
    KPI_OP_ADOPT = Op::ADOPT.0,
    KPI_OP_MAP = Op::MAP.0,
    KPI_OP_MAKE = Op::MKNOD.0,
    KPI_OP_SYMLINK = Op::SYMLINK.0,
    KPI_OP_LINK = Op::LINK.0,
    KPI_OP_REMOVE = Op::REMOVE.0,
    KPI_OP_RENAME = Op::RENAME.0,
    KPI_OP_TRUNCATE = Op::TRUNCATE.0,
    KPI_OP_CHMOD = Op::CHMOD.0,
    KPI_OP_CHOWN = Op::CHOWN.0,
    KPI_OP_UTIMES = Op::UTIMES.0,
    KPI_OP_READLINK = Op::READLINK.0,
    KPI_OP_GET_XATTR = Op::GET_XATTR.0,
    KPI_OP_SET_XATTR = Op::SET_XATTR.0,
    KPI_OP_REMOVE_XATTR = Op::REMOVE_XATTR.0,
    KPI_OP_STATFS = Op::STATFS.0,
    KPI_OP_SYNC = Op::SYNC.0,
    KPI_OP_ALLOCATE = Op::ALLOCATE.0,
    KPI_OP_SEEK = Op::SEEK.0,
    KPI_OP_LOCK = Op::LOCK.0,
    KPI_OP_FLUSH = Op::FLUSH.0,
    KPI_OP_HAS_LOCK = Op::HAS_LOCK.0,
    KPI_OP_LIST_LOCKS = Op::LIST_LOCKS.0,
    KPI_OP_SYNC_ALL = Op::SYNC_ALL.0,
    KPI_OP_WATCH = Op::WATCH.0,
    KPI_OP_PROTECTED = Op::PROTECTED.0,
    KPI_PROTECTED_SYMLINKS = protected::SYMLINKS,
    KPI_PROTECTED_REGULAR = protected::REGULAR,
    KPI_PROTECTED_FIFOS = protected::FIFOS,
    KPI_OPEN_PLAIN = open::PLAIN,
    KPI_OPEN_EXEC = open::EXEC,
    KPI_OPEN_ASKS_CONFINEMENT = open::ASKS_CONFINEMENT,
    KPI_OPEN_LATE = open::DEFERRED,
    KPI_OPEN_STREAM = open::STREAM,
    KPI_TRANSFER_PAGES = transfer::PAGES,
    KPI_TRANSFER_APPEND = transfer::APPEND,
    KPI_TRANSFER_SYNC = transfer::SYNC,
    KPI_LOCK_TYPE = lock::TYPE,
    KPI_LOCK_WHOLE = lock::FLOCK,
    KPI_LOCK_OF_OPEN = lock::OFD,
    KPI_LOCK_WAIT = lock::WAIT,
    KPI_LOCK_TEST = lock::TEST,
    KPI_SYNC_DATA = sync::DATA,
    KPI_SYNC_FS = sync::FS,
    KPI_WATCH_ADD = watch::ADD,
    KPI_WATCH_NARROW = watch::NARROW,
    KPI_ATTR_NOSYMFOLLOW = WireAttr::NOSYMFOLLOW,
    KPI_ATTR_ACL = WireAttr::ACL,
    KPI_ATTR_NOEXEC = WireAttr::NOEXEC,
    KPI_ATTR_FOREIGN = WireAttr::FOREIGN,
    KPI_ATTR_MEMORY = WireAttr::MEMORY,
    KPI_ATTR_READABLE = WireAttr::READABLE,
}
