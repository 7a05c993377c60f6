//! The result of `sysinfo`, which has to agree with the home's `/proc/meminfo` and `/proc/loadavg`.
//!
//! Shells and compilers make the call whenever they start, so a job's processes on a node share
//! one answer for a while.

use alloc::{boxed::Box, vec::Vec};

use kapi::{
    alloc::{boxed, zeroed_vec},
    clock,
    fd::{
        file_ref::FileRef,
        io::{At, Kind},
    },
    task::{
        current::clock_now,
        syscall_guard::{Action, Current},
        Task,
    },
    uaccess, Errno, Result,
};
use sched_migrate::guard::sysinfo::{self, Sysinfo};

use crate::{job, proc::object::fd::kernel_file};

const CLOCK_BOOTTIME: i32 = 7;
const SECOND_NS: u64 = 1_000_000_000;
const AGE_MAX_NS: u64 = SECOND_NS;

/// Writes the home's figures to `address`, or lets the call run if they could not be read.
#[inline(never)]
pub(super) fn forward(current: &Current, address: u64) -> Action {
    let recent = job::lock().ok().and_then(|tables| {
        let (until_ns, info) = &tables.jobs.current()?.0.home_sysinfo;
        (clock::now_ns() < *until_ns).then(|| info.as_deref().copied())
    });
    match recent {
        Some(Some(info)) => Action::Return(reply(address, info)),
        Some(None) => Action::Run,
        None => current.defer(|_| refresh().and(Err(Errno::ERESTARTNOINTR))),
    }
}

fn reply(address: u64, mut info: Sysinfo) -> Result<u64> {
    let offset_ns = Task::current_thread()?.clock_offset(CLOCK_BOOTTIME);
    info[0] = clock_now(CLOCK_BOOTTIME).wrapping_add_signed(offset_ns).div_ceil(SECOND_NS);
    uaccess::write(address, &info).map(|()| 0)
}

fn refresh() -> Result {
    let info = match ask_home() {
        Err(Errno::EINTR | Errno::ERESTARTSYS) => return Ok(()),
        result => result.ok(),
    };
    let (id, _) = job::current_job().ok_or(Errno::ESRCH)?;
    job::lock()?.jobs.get_mut(id)?.home_sysinfo = (clock::now_ns() + AGE_MAX_NS, info);
    Ok(())
}

#[inline(never)]
fn ask_home() -> Result<Box<Sysinfo>> {
    boxed(sysinfo::parse(&read(b"/proc/meminfo")?, &read(b"/proc/loadavg")?).ok_or(Errno::EPROTO)?)
}

#[inline(never)]
fn read(path: &[u8]) -> Result<Vec<u8>> {
    const S_IFREG: u32 = 0o100_000;
    const LEN_MAX: usize = 4096;
    let file = FileRef::open_no_symlinks(path, 0, S_IFREG)?;
    // After a `chroot` it could be any file. Only a regular one can be read outside a worker.
    if !kernel_file::is_in_view(&file.info()) || file.describe().kind != Kind::Regular {
        return Err(Errno::ENOENT);
    }
    let mut text = zeroed_vec(LEN_MAX)?;
    let len = file.try_read(&mut text, At::Offset(0))?;
    text.truncate(len);
    Ok(text)
}
