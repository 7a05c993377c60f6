//! Forwards the waits and wakes of futexes in uncached mappings.
//!
//! An interrupted wait leaves the same state as the kernel's own, so either kind can continue the
//! other after a move.

use kapi::{
    mm::uncached,
    task::{
        current::{clock_now, Restart, RESTART_FUTEX},
        syscall_guard::{Action, Current},
        Task,
    },
    thread::fatal_signal_pending,
    Errno, Result,
};
use netproto::msg::fs::memory::{self, FutexOp};
use sched_migrate::guard::uncached::{Futex, Timeout};

use super::uncached::{return_home, Need, ACCESSIBLE};
use crate::proc::object::{
    thread::{FUTEX_CLOCKRT, FUTEX_HAS_TIMEOUT},
    timers::{CLOCK_MONOTONIC, CLOCK_REALTIME},
};

/// More of the kernel's internal flags of a futex wait.
const FUTEX_SIZE_32: u32 = 0x02;
const FUTEX_SHARED: u32 = 0x10;

/// A value of one of this node's clocks.
#[derive(Clone, Copy)]
struct Deadline {
    clock: i32,
    at_ns: u64,
}

impl Deadline {
    fn of(timeout: Timeout) -> Result<Self> {
        /// Leaves room for the clock offset of any node in a signed time.
        const LATEST_NS: u64 = 1 << 62;
        let (clock, at_ns) = match timeout {
            Timeout::After(ns) => (CLOCK_MONOTONIC, clock_now(CLOCK_MONOTONIC).saturating_add(ns)),
            Timeout::Monotonic(ns) => {
                let offset = Task::current_thread()?.clock_offset(CLOCK_MONOTONIC);
                (CLOCK_MONOTONIC, ns.saturating_add_signed(offset.saturating_neg()))
            }
            Timeout::Realtime(ns) => (CLOCK_REALTIME, ns),
        };
        Ok(Self { clock, at_ns: at_ns.min(LATEST_NS) })
    }

    fn left_ns(self) -> u64 {
        self.at_ns.saturating_sub(clock_now(self.clock))
    }
}

pub(super) fn wake(current: &Current, futex: Futex) -> Action {
    current.defer(move |_| forward(futex, FutexOp::Wake))
}

pub(super) fn wait(current: &Current, futex: Futex, timeout: Option<Timeout>) -> Action {
    current.defer(move |current| match timeout {
        Some(timeout) => wait_until(current, futex, Deadline::of(timeout)?),
        None => forward(futex, FutexOp::Wait(None)),
    })
}

/// Handles `restart_syscall`, if it continues a wait in an uncached mapping.
pub(super) fn resume_wait(current: &Current) -> Option<Action> {
    let block = current.interrupted_futex_wait().filter(|it| uncached::overlaps(it.uaddr, 4))?;
    if block.flags & FUTEX_SHARED == 0 {
        // A failed attempt would consume the restart block.
        return return_home(Need::Required).then_some(Action::Restart);
    }
    let futex = Futex { address: block.uaddr, value: block.val, bitset: block.bitset };
    let clock = if block.flags & FUTEX_CLOCKRT != 0 { CLOCK_REALTIME } else { CLOCK_MONOTONIC };
    let deadline = Deadline { clock, at_ns: block.expires_ns };
    Some(current.defer(move |current| wait_until(current, futex, deadline)))
}

fn wait_until(current: &Current, futex: Futex, deadline: Deadline) -> Result<u64> {
    loop {
        match forward(futex, FutexOp::Wait(Some(deadline.left_ns()))) {
            // The home's clock runs faster, or this one has been set back.
            Err(Errno::ETIMEDOUT) if deadline.left_ns() != 0 => {}
            Err(Errno::ERESTARTSYS | Errno::ERESTARTNOINTR) => break,
            result => return result,
        }
    }
    let clock = if deadline.clock == CLOCK_REALTIME { FUTEX_CLOCKRT } else { 0 };
    Err(current.restart_with(&Restart {
        kind: RESTART_FUTEX,
        uaddr: futex.address,
        val: futex.value,
        bitset: futex.bitset,
        flags: FUTEX_SIZE_32 | FUTEX_SHARED | FUTEX_HAS_TIMEOUT | clock,
        expires_ns: deadline.at_ns,
        ..Restart::default()
    }))
}

fn forward(Futex { address, value, bitset }: Futex, op: FutexOp) -> Result<u64> {
    // Another thread may have replaced the mapping since the call entered the kernel.
    let location = uncached::locate(address).ok_or(Errno::ERESTARTNOINTR)?;
    if location.flags & ACCESSIBLE == 0 {
        return Err(Errno::EFAULT);
    }
    let futex = memory::Futex { offset: location.offset, value, bitset, op };
    let file = location.file.uncached_ops().ok_or(Errno::EFAULT)?;
    let result = file.futex(futex.encode());
    if fatal_signal_pending() {
        // The thread will not act on a wake-up that it may have consumed, so another waiter must.
        if futex.waits() && matches!(result, Ok(_) | Err(Errno::EINTR)) {
            file.futex(memory::Futex { op: FutexOp::Wake, value: 1, ..futex }.encode())?;
        }
        return Err(Errno::EINTR);
    }
    result.map_err(|errno| match errno {
        Errno::EAGAIN | Errno::ETIMEDOUT | Errno::ERESTARTSYS => errno,
        // The C library aborts on any error that a local futex cannot have.
        _ if return_home(Need::Required) => Errno::ERESTARTNOINTR,
        _ => Errno::EFAULT,
    })
}
