//! timerfd_create(2).

use ckpt::object::fd::{
    timerfd::{Status, TimerFd},
    FileKind,
};
use kapi::{fd::file_ref::FileRef, Errno};
use sched_migrate::eligible::Fact;

use super::{is_named, Holder, ObjectKind, Refusal};

/// The timer of a frozen process fires at most once, so only its callback can make a read fail.
const READS_MAX: usize = 1000;

pub(super) static KIND: ObjectKind = ObjectKind {
    matches: |file, info| is_named(file, info, b"[timerfd]"),
    shared: Fact::TimerFd,
    describe,
};

fn describe(holder: Holder<'_>, file: &FileRef) -> Result<FileKind, Refusal> {
    // This comes first because it rejects alarm clocks, which have a different kind of timer.
    status(file)?;
    if !holder.tree.is_frozen {
        return Err(Errno::EAGAIN.into());
    }
    let (status, expiry_ns) = read(file)?;
    let offset = holder.member.task.clock_offset(status.expiry_clock() as i32);
    let timer = status.with_expiry(expiry_ns.saturating_add_signed(offset), file.info().flags);
    timer.map(FileKind::TimerFd).ok_or(Refusal::Blocked(Fact::OddTimerFd))
}

/// Corrects the flags that a restored timer shows. The restorer arms even a relative timer with
/// an absolute time, so that the duration of the restore does not delay it.
#[inline(never)]
pub(crate) fn restore_flags(file: FileRef, timer: &TimerFd) -> kapi::Result<FileRef> {
    let shown = || Status::parse(&file.fdinfo()?).map(|it| it.set_flags).ok_or(Errno::EINVAL);
    let (armed, wanted) = (shown()?, timer.set_flags);
    if armed != wanted && file.swap_timer_flags(timer.clock, armed, wanted) && shown()? != wanted {
        // This kernel has another field in that place.
        file.swap_timer_flags(timer.clock, wanted, armed);
    }
    Ok(file)
}

fn status(file: &FileRef) -> Result<Status, Refusal> {
    Status::parse(&file.fdinfo()?).ok_or(Refusal::Blocked(Fact::OddTimerFd))
}

/// The status and the expiry of the kernel's timer, both from the same side of that expiry.
fn read(file: &FileRef) -> Result<(Status, u64), Refusal> {
    let state = || file.timer_state().map(|it| (it.expiry_ns, it.is_queued));
    for _ in 0..READS_MAX {
        match (state(), status(file)?, state()) {
            (Ok(before @ (expiry_ns, is_queued)), status, Ok(after)) if before == after => {
                let remaining_ns = if is_queued { status.remaining_ns.max(1) } else { 0 };
                return Ok((Status { remaining_ns, ..status }, expiry_ns));
            }
            (Err(Errno::EOPNOTSUPP), ..) => return Err(Refusal::Blocked(Fact::OddTimerFd)),
            _ => {}
        }
    }
    Err(Errno::EBUSY.into())
}
