//! Control calls as records: what is checked before a handler runs.

use core::sync::atomic::{AtomicU64, Ordering};

use holon_uapi::number::size_of_number;
use kapi::{uaccess, Errno, Result};
use zerocopy::{FromBytes, IntoBytes};

static OPENED: AtomicU64 = AtomicU64::new(0);

/// One opener of the device.
pub(crate) struct OpenFile {
    id: u64,
}

impl OpenFile {
    /// With a number of its own.
    pub(crate) fn new() -> Self {
        Self { id: OPENED.fetch_add(1, Ordering::Relaxed) + 1 }
    }

    /// Its number, never 0.
    pub(crate) fn id(&self) -> u64 {
        self.id
    }
}

/// One control call.
pub(crate) struct Record {
    /// The whole number, with direction and size.
    pub(crate) number: u32,
    /// For messages.
    pub(crate) name: &'static str,
    /// What the caller must be capable of.
    pub(crate) capability: Option<u32>,
    /// Length of its structure.
    pub(crate) size: u32,
    /// Gets the address of the structure.
    pub(crate) handler: fn(&OpenFile, u64) -> Result<u64>,
}

impl Record {
    /// A record; its structure's length is the number's.
    pub(crate) const fn new(
        number: u32,
        name: &'static str,
        capability: Option<u32>,
        handler: fn(&OpenFile, u64) -> Result<u64>,
    ) -> Self {
        Self { number, name, capability, size: size_of_number(number) as u32, handler }
    }
}

/// Reads the structure of a call.
pub(crate) fn take<T: FromBytes + IntoBytes>(arg: u64) -> Result<T> {
    uaccess::read(arg)
}

/// Refuses bits and fields that are not defined yet.
pub(crate) fn must_be_zero(fields: &[u32]) -> Result {
    if fields.iter().all(|field| *field == 0) {
        Ok(())
    } else {
        Err(Errno::EINVAL)
    }
}
