//! What both sides need to talk.

use kapi::tree::Attr;
use netproto::{msg::tree::Attr as WireAttr, Duration};
use vm_remote::tree::grant;

use crate::port::net;

/// Types of files, by their modes.
pub(super) const TYPE: u32 = 0o170_000;
pub(super) const DIRECTORY: u32 = 0o040_000;
pub(super) const REGULAR: u32 = 0o100_000;
pub(super) const SYMLINK: u32 = 0o120_000;

/// Whether a file that is opened with these flags can be written.
pub(super) fn writes(flags: u32) -> bool {
    matches!(flags & 3, 1 | 2)
}

pub(super) fn term() -> Duration {
    grant::term(net::timescale())
}

macro_rules! convert {
    ($from:ident => $to:ident) => {
        convert!($from => $to: ino size blocks attributes attributes_mask mode nlink uid gid dev
            rdev blksize mask flags)
    };
    ($from:ident => $to:ident: $($field:ident)*) => {
        $to {
            seconds: $from.seconds.map(Into::into),
            nanos: $from.nanos.map(Into::into),
            $($field: $from.$field.into(),)*
        }
    };
}

pub(super) fn attr_out(attr: &Attr) -> WireAttr {
    convert!(attr => WireAttr)
}

pub(super) fn attr_in(attr: &WireAttr) -> Attr {
    convert!(attr => Attr)
}
