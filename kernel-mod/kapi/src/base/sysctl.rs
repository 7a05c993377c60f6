//! Sysctls under `/proc/sys/holon`.

use core::{
    ffi::{c_char, c_void, CStr},
    fmt::Write,
    ptr::NonNull,
    sync::atomic::AtomicU64,
};

use rust_alloc::{boxed::Box, vec::Vec};

use crate::{
    errno::{Errno, Result},
    raw,
};

/// Writes the text of an entry.
pub type TextFn = fn(&mut dyn Write);

/// Called in the writer's context after a sysctl has been set.
pub type OnWriteFn = fn();

/// The type and storage of a sysctl.
#[derive(Clone, Copy)]
pub enum Value {
    /// A read-only number.
    Counter(&'static AtomicU64),
    /// A number that root may set, with its minimum and maximum.
    Tunable(&'static AtomicU64, u64, u64),
    /// Like `Tunable`, with a callback after each write.
    Notifying(&'static AtomicU64, u64, u64, &'static OnWriteFn),
    /// Text that is generated on each read.
    Text(&'static TextFn),
    /// Like `Text`, but readable only by root.
    Secret(&'static TextFn),
}

/// One file of a table.
#[derive(Clone, Copy)]
pub struct Entry {
    /// The file's name.
    pub name: &'static CStr,
    /// The file's contents.
    pub value: Value,
}

/// A registered directory of sysctls. Dropping it unregisters them.
pub struct Table {
    // The directories must be dropped first, because they point to the bounds in `_entries`.
    _directory: Directory,
    _alias: Option<Directory>,
    _entries: Box<[raw::kpi_sysctl]>,
}

// SAFETY: the only operation is dropping it, which any task may do.
unsafe impl Send for Table {}
// SAFETY: as above.
unsafe impl Sync for Table {}

/// The registration of the entries under one path.
struct Directory(NonNull<raw::kpi_sysctl_table>);

fn number(data: &'static AtomicU64) -> *mut c_void {
    data.as_ptr().cast()
}

fn address(text: &'static TextFn) -> *mut c_void {
    core::ptr::from_ref(text).cast_mut().cast()
}

fn raw_entry(entry: &Entry) -> raw::kpi_sysctl {
    let mut on_write = core::ptr::null_mut();
    let (data, min, max, kind) = match entry.value {
        Value::Counter(data) => (number(data), 0, 0, raw::KPI_SYSCTL_COUNTER),
        Value::Tunable(data, min, max) => (number(data), min, max, raw::KPI_SYSCTL_TUNABLE),
        Value::Notifying(data, min, max, callback) => {
            on_write = core::ptr::from_ref(callback).cast_mut().cast();
            (number(data), min, max, raw::KPI_SYSCTL_TUNABLE)
        }
        Value::Text(text) => (address(text), 0, 0, raw::KPI_SYSCTL_TEXT),
        Value::Secret(text) => (address(text), 0, 0, raw::KPI_SYSCTL_SECRET),
    };
    let name: *const c_char = entry.name.as_ptr();
    raw::kpi_sysctl { name, data, min, max, kind, on_write }
}

impl Table {
    /// Registers the entries under `/proc/sys/<path>`, such as `holon/stats`.
    pub fn new(path: &'static CStr, entries: &[Entry]) -> Result<Self> {
        Self::register(path, None, entries)
    }

    /// Like [`Self::new`], but also registers them under the directory's former path.
    pub fn with_alias(
        path: &'static CStr,
        alias: &'static CStr,
        entries: &[Entry],
    ) -> Result<Self> {
        Self::register(path, Some(alias), entries)
    }

    fn register(path: &CStr, alias: Option<&CStr>, entries: &[Entry]) -> Result<Self> {
        let mut list = Vec::new();
        list.try_reserve_exact(entries.len())?;
        list.extend(entries.iter().map(raw_entry));
        let list = list.into_boxed_slice();
        let at = |path: &CStr| {
            // SAFETY: names and data are static, the bounds live in `_entries` as long as the
            // table. The kernel writes numbers as whole aligned words, as an atomic does.
            let raw = unsafe { raw::kpi_sysctl_register(path.as_ptr(), list.as_ptr(), list.len()) };
            NonNull::new(raw).map(Directory).ok_or(Errno::ENOMEM)
        };
        let directory = at(path)?;
        let alias = alias.map(at).transpose()?;
        Ok(Self { _directory: directory, _alias: alias, _entries: list })
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // SAFETY: the table is registered and is not used again. The call waits for readers.
        unsafe { raw::kpi_sysctl_unregister(self.0.as_ptr()) }
    }
}

struct Buffer<'a> {
    to: &'a mut [u8],
    len: usize,
}

impl Write for Buffer<'_> {
    fn write_str(&mut self, text: &str) -> core::fmt::Result {
        let count = text.len().min(self.to.len() - self.len);
        self.to[self.len..self.len + count].copy_from_slice(&text.as_bytes()[..count]);
        self.len += count;
        Ok(())
    }
}

/// # Safety
/// `data` is the text function of a registered entry, `out` is writable for `len`.
#[no_mangle]
unsafe extern "C" fn kapi_sysctl_text(data: *mut c_void, out: *mut u8, len: usize) -> usize {
    // SAFETY: by the function's contract; the shim zeroed the buffer.
    let (text, to) = unsafe { (*data.cast::<TextFn>(), core::slice::from_raw_parts_mut(out, len)) };
    let mut buffer = Buffer { to, len: 0 };
    text(&mut buffer);
    buffer.len
}

/// # Safety
/// `on_write` is the callback of a registered entry.
#[no_mangle]
unsafe extern "C" fn kapi_sysctl_set(on_write: *mut c_void) {
    // SAFETY: by the function's contract.
    let on_write = unsafe { *on_write.cast::<OnWriteFn>() };
    on_write();
}
