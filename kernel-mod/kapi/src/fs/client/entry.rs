//! The entry points that the holonfs shims call. The shims keep a boxed node or open file as an
//! opaque pointer, and pass it by value when they release it.

use core::{
    ffi::c_void,
    marker::PhantomData,
    mem::{ManuallyDrop, MaybeUninit},
    ptr::NonNull,
    slice,
};

use rust_alloc::boxed::Box;

use super::{Attr, Call, Content, Entries, FileOps, InodeOps, PageRun, SuperBlock, MOUNT};
use crate::{
    alloc::boxed,
    errno::{to_code, Errno, Result},
    fd::{
        file_ref::FileRef,
        proxy::{operations_of, to_value, Buffers},
    },
    raw,
};

type BoxedInode = Box<dyn InodeOps>;
type BoxedFile = Box<dyn FileOps>;
type Out<'a, T> = &'a mut MaybeUninit<Box<T>>;

/// # Safety
/// `open` was written to an `Out<BoxedFile>`, and lives for `'a`.
pub(super) unsafe fn open<'a>(open: *mut c_void) -> &'a dyn FileOps {
    // SAFETY: by the function's contract.
    unsafe { (*open.cast::<BoxedFile>()).as_ref() }
}

/// # Safety
/// `len` is 0, or `start` is readable for `len` bytes during `'a`.
pub(crate) unsafe fn bytes<'a>(start: *const u8, len: usize) -> &'a [u8] {
    match len {
        0 => &[],
        // SAFETY: by the function's contract.
        _ => unsafe { slice::from_raw_parts(start, len) },
    }
}

/// An operation that a shim has passed in.
///
/// # Invariants
/// `name` and `data` are readable, and `out` is exclusively writable, for their lengths.
#[repr(transparent)]
struct RawCall<'a>(&'a raw::kpi_op);

impl<'a> RawCall<'a> {
    fn call(self) -> Call<'a> {
        let raw::kpi_op { code, flags, args, other, .. } = *self.0;
        let op = self.0;
        // SAFETY: by the invariant.
        let (name, data) = unsafe { (bytes(op.name, op.name_len), bytes(op.data, op.data_len)) };
        let out = match op.out_len {
            0 => &mut [],
            // SAFETY: by the invariant.
            len => unsafe { slice::from_raw_parts_mut(op.out, len) },
        };
        Call { code: code as u16, flags, args, other, name, data, out }
    }
}

fn store_boxed<T>(made: Result<T>, out: Out<'_, T>) -> i32 {
    to_code(made.and_then(boxed).map(|made| {
        out.write(made);
    }))
}

/// # Safety
/// `source` is readable for its length.
#[no_mangle]
unsafe extern "C" fn kapi_fs_mount(
    source: *const u8,
    len: usize,
    root: Out<'_, BoxedInode>,
) -> i32 {
    // SAFETY: by the function's contract.
    let source = unsafe { bytes(source, len) };
    store_boxed(MOUNT.get().ok_or(Errno::ENODEV).and_then(|mount| mount(source)), root)
}

/// # Safety
/// The superblock lives until this is called without one.
#[no_mangle]
unsafe extern "C" fn kapi_fs_mounted(root: &BoxedInode, sb: Option<NonNull<raw::super_block>>) {
    *root.mounted().0.lock() = sb.map(SuperBlock);
}

#[no_mangle]
extern "C" fn kapi_inode_drop(_node: Box<BoxedInode>) {}

#[no_mangle]
extern "C" fn kapi_inode_handle(node: &BoxedInode) -> u64 {
    node.handle()
}

#[no_mangle]
extern "C" fn kapi_inode_lease(node: &BoxedInode) -> u64 {
    node.lease()
}

#[no_mangle]
extern "C" fn kapi_inode_perm_lease(node: &BoxedInode) -> u64 {
    node.permission_lease()
}

#[no_mangle]
extern "C" fn kapi_inode_recalls(node: &BoxedInode) -> u64 {
    node.recalls()
}

#[no_mangle]
extern "C" fn kapi_inode_in_term(node: &BoxedInode) -> bool {
    node.is_in_term()
}

#[no_mangle]
extern "C" fn kapi_inode_attr(node: &BoxedInode, out: &mut MaybeUninit<Attr>) {
    out.write(node.attr());
}

#[no_mangle]
extern "C" fn kapi_inode_count_cached(node: &BoxedInode, moved: u64, copied: u64) {
    node.count_cached(moved, copied);
}

#[no_mangle]
extern "C" fn kapi_inode_count_major_fault(node: &BoxedInode) {
    node.count_major_fault();
}

#[no_mangle]
extern "C" fn kapi_inode_content(node: &BoxedInode, out: &mut MaybeUninit<Content>) -> bool {
    node.leased_content().map(|content| out.write(content)).is_some()
}

#[no_mangle]
extern "C" fn kapi_inode_renew(node: &BoxedInode) -> i32 {
    to_code(node.renew())
}

#[no_mangle]
extern "C" fn kapi_inode_await_closes(node: &BoxedInode) -> i32 {
    to_code(node.await_closes())
}

#[no_mangle]
extern "C" fn kapi_inode_next_dirty(node: &BoxedInode, after: u64) -> u64 {
    node.next_dirty(after)
}

#[no_mangle]
extern "C" fn kapi_inode_call(node: &BoxedInode, op: RawCall<'_>) -> i64 {
    let room = op.0.out_len as u64;
    // The shims take the result for a length.
    let fits = |len| if room == 0 || len <= room { Ok(len) } else { Err(Errno::EIO) };
    to_value(node.call(op.call()).and_then(fits))
}

/// # Safety
/// `name` is readable for its length.
#[no_mangle]
unsafe extern "C" fn kapi_inode_lookup(
    node: &BoxedInode,
    name: *const u8,
    len: usize,
    automount: bool,
    found: Out<'_, BoxedInode>,
) -> i32 {
    // SAFETY: by the function's contract.
    store_boxed(node.lookup(unsafe { bytes(name, len) }, automount), found)
}

#[no_mangle]
extern "C" fn kapi_inode_create(
    node: &BoxedInode,
    op: RawCall<'_>,
    made: Out<'_, BoxedInode>,
    open: Out<'_, BoxedFile>,
) -> i32 {
    to_code(node.create(op.call()).and_then(|both| {
        let both = (boxed(both.0)?, boxed(both.1)?);
        made.write(both.0);
        open.write(both.1);
        Ok(())
    }))
}

#[no_mangle]
extern "C" fn kapi_inode_open(node: &BoxedInode, op: RawCall<'_>, open: Out<'_, BoxedFile>) -> i32 {
    store_boxed(node.open(op.call()), open)
}

#[no_mangle]
extern "C" fn kapi_inode_stream(
    node: &BoxedInode,
    op: RawCall<'_>,
    out: &mut MaybeUninit<*mut raw::kpi_file>,
) -> i32 {
    to_code(node.stream(op.call()).and_then(|file| {
        operations_of(&file).ok_or(Errno::EIO)?;
        out.write(ManuallyDrop::new(file).as_raw());
        Ok(())
    }))
}

#[no_mangle]
extern "C" fn kapi_inode_take_lookups(node: &BoxedInode) -> u64 {
    node.take_lookup_count()
}

#[no_mangle]
extern "C" fn kapi_inode_stall_ns(node: &BoxedInode) -> u64 {
    node.stall_ns()
}

/// # Safety
/// `runs` points to `count` runs that nobody else uses.
#[no_mangle]
unsafe extern "C" fn kapi_inode_write_pages(
    node: &BoxedInode,
    runs: *mut PageRun,
    count: usize,
    mut from: Buffers<'_>,
) {
    // SAFETY: by the function's contract.
    node.write_pages(unsafe { slice::from_raw_parts_mut(runs, count) }, &mut from);
}

#[no_mangle]
extern "C" fn kapi_open_drop(_open: Box<BoxedFile>) {}

#[no_mangle]
extern "C" fn kapi_open_drop_one_way(mut open: Box<BoxedFile>) {
    open.close_one_way();
}

#[no_mangle]
extern "C" fn kapi_open_is_confined(open: &BoxedFile) -> bool {
    open.is_confined()
}

#[no_mangle]
extern "C" fn kapi_open_invalidate(open: &BoxedFile) {
    open.invalidate();
}

/// # Safety
/// The caller has a reference to `file`.
#[no_mangle]
unsafe extern "C" fn kapi_file_share(file: *mut raw::kpi_file) {
    // SAFETY: the caller's reference is only borrowed, since the value is not dropped.
    let file = unsafe { FileRef::from_raw(file) }.map(ManuallyDrop::new);
    // It fails only if the caller is killed, or the home is lost.
    let _ = file.as_deref().map(super::share);
}

#[no_mangle]
extern "C" fn kapi_open_proxy(open: &BoxedFile) -> *mut raw::kpi_file {
    open.proxy().map_or(core::ptr::null_mut(), |proxy| proxy.as_raw())
}

#[no_mangle]
extern "C" fn kapi_open_call(open: &BoxedFile, op: RawCall<'_>) -> i64 {
    to_value(open.call(op.call()))
}

#[no_mangle]
extern "C" fn kapi_open_read(
    open: &BoxedFile,
    offset: u64,
    mut to: Buffers<'_>,
    flags: u32,
) -> i64 {
    to_value(open.read(offset, &mut to, flags))
}

#[no_mangle]
extern "C" fn kapi_open_write(
    open: &BoxedFile,
    offset: &mut u64,
    mut from: Buffers<'_>,
    flags: u32,
) -> i64 {
    to_value(open.write(offset, &mut from, flags))
}

/// # Safety
/// `to` is the context of a running call.
#[no_mangle]
unsafe extern "C" fn kapi_open_list(
    open: &BoxedFile,
    position: i64,
    to: NonNull<raw::dir_context>,
) -> i64 {
    open.list(position, &mut Entries(to, PhantomData)).unwrap_or_else(|errno| errno.code().into())
}
