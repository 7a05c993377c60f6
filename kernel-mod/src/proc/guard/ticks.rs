//! The result of `times`, which is the home's tick counter.
//!
//! No time namespace shifts that counter, but it advances with the monotonic clock, and a job has
//! its home's clock on every node. One request for the difference therefore serves all later calls.

use alloc::vec::Vec;

use kapi::{
    alloc::copied_vec,
    clock,
    task::syscall_guard::{self, Action, Current},
    Errno, Result,
};
use netproto::{msg::file::Op, JobId};

use crate::{
    job,
    remote_fd::{call_node, WaitPolicy},
};

const CLOCK_MONOTONIC: i32 = 1;
/// One second divided by `USER_HZ`.
const TICK_NS: u64 = 10_000_000;

/// Lets the kernel fill in the CPU times, and returns the home's counter.
pub(super) fn forward(current: &Current) -> Action {
    let offset_ns = job::lock().ok().and_then(|tables| {
        let (job, _) = tables.jobs.current()?;
        Some(job.tick_offset_ns?.wrapping_add(job.init.clock_offset(CLOCK_MONOTONIC)))
    });
    match offset_ns {
        Some(ns) => current.run_with_result(clock::now_ns().wrapping_add_signed(ns) / TICK_NS),
        None => current.defer(|_| match ask_home() {
            // The C library would take an error for a count. Any other means that the home is lost.
            Ok(()) | Err(Errno::ENOMEM) => Err(Errno::ERESTARTNOINTR),
            Err(errno) => Err(errno),
        }),
    }
}

fn ask_home() -> Result {
    let (id, home) = job::current_job().ok_or(Errno::ESRCH)?;
    let (_, data) =
        call_node(home, Op::TICKS, [u64::from(id.0) << 32, 0], &[], WaitPolicy::Killable)?;
    let offset_ns = i64::from_le_bytes(data[..].try_into().map_err(|_| Errno::EPROTO)?);
    // A second answer could differ by a tick, and turn the counter back.
    job::lock()?.jobs.get_mut(id)?.tick_offset_ns.get_or_insert(offset_ns);
    Ok(())
}

/// Serves [`Op::TICKS`].
pub(crate) fn serve(id: JobId) -> Result<(u32, Vec<u8>)> {
    let of_job = job::lock()?.jobs.get(id)?.init.clock_offset(CLOCK_MONOTONIC);
    Ok((0, copied_vec(&syscall_guard::tick_offset_ns().wrapping_sub(of_job).to_le_bytes())?))
}
