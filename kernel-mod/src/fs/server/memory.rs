//! Executes the accesses and futex calls of a client's uncached mappings.

use alloc::vec::Vec;
use core::sync::atomic::Ordering;

use kapi::{
    fd::file_ref::FileRef,
    lock_class,
    mm::futex_agent::{FutexAgent, FutexCall},
    Errno, Mutex, Result,
};
use netproto::msg::fs::{
    memory::{Access, Futex, FutexOp, Update},
    Op, Request,
};

use super::{export::Export, handle::Open, server};

/// How many futexes an export remembers for [`wake_stranded`].
const AWAITED_MAX: usize = 1024;
/// How many agents an export keeps for later calls. They do not count as waits of its user.
const IDLE_MAX: usize = 64;

/// The futex state of an export.
pub(super) struct Futexes(Mutex<State>);

#[derive(Default)]
struct State {
    idle: Vec<FutexAgent>,
    /// The futexes that the client has waited on, with the most recent one last.
    awaited: Vec<Awaited>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Awaited {
    open: u64,
    handle: u64,
    offset: u64,
}

impl Futexes {
    pub(super) fn new() -> Result<Self> {
        Mutex::new(lock_class!(c"holon-tree-futexes"), State::default()).map(Self)
    }

    /// Ends an idle agent. Each exiting worker calls this, so agents never outnumber workers.
    pub(super) fn retire_agent(&self) {
        let agent = self.0.lock().idle.pop();
        drop(agent);
    }

    fn remember(&self, futex: Awaited) -> Result {
        let awaited = &mut self.0.lock().awaited;
        awaited.try_reserve(1)?;
        awaited.retain(|other| *other != futex);
        if awaited.len() == AWAITED_MAX {
            awaited.remove(0);
        }
        awaited.push(futex);
        Ok(())
    }

    fn call(&self, file: &FileRef, futex: Futex) -> Result<u64> {
        let Futex { offset, value, bitset, op } = futex;
        let timeout_ns = if let FutexOp::Wait(Some(ns)) = op { ns } else { u64::MAX };
        let call = FutexCall { offset, timeout_ns, value, bitset, waits: futex.waits() };
        loop {
            let idle = self.0.lock().idle.pop();
            let is_new = idle.is_none();
            // The client would take the `EAGAIN` of a failed fork for the futex's.
            let mut agent = idle.map_or_else(FutexAgent::new, Ok).map_err(|_| Errno::ENOBUFS)?;
            match agent.call(file, &call) {
                // Somebody has killed the agent. Users of futexes tolerate a spurious wake-up,
                // but not a lost one.
                Err(Errno::ESRCH) if is_new => return Err(Errno::ENOBUFS),
                Err(Errno::ESRCH) if futex.waits() => return Ok(0),
                Err(Errno::ESRCH) => {}
                result => {
                    let idle = &mut self.0.lock().idle;
                    if idle.len() < IDLE_MAX && idle.try_reserve(1).is_ok() {
                        idle.push(agent);
                    }
                    return result.map(|count| count as u64);
                }
            }
        }
    }
}

/// Executes [`Op::UNCACHE`], [`Op::MEMORY`] or [`Op::FUTEX`], and returns the reply's value.
#[inline(never)]
pub(super) fn serve(export: &Export, open: &Open, request: &Request<'_>) -> Result<u64> {
    let (file, flags, args) = (open.file.as_file_ref(), request.header.flags.get(), request.args());
    match request.op() {
        Op::UNCACHE if file.is_writable_memory() => {
            open.is_uncached.store(true, Ordering::Release);
            // Its stores invalidate no pages, so its close has to.
            open.is_private.store(false, Ordering::Release);
            Ok(0)
        }
        _ if !open.is_uncached.load(Ordering::Acquire) => Err(Errno::ENODEV),
        Op::MEMORY => execute(file, Access::decode(flags, args).ok_or(Errno::EINVAL)?),
        _ => {
            let futex @ Futex { offset, .. } = Futex::decode(flags, args).ok_or(Errno::EINVAL)?;
            // This also fills a hole, whose page must be charged to the job and not to the agent.
            let load = Access::new(offset, 4, Update::Load, 0).ok_or(Errno::EINVAL)?;
            if execute(file, load)? != u64::from(futex.value) && futex.waits() {
                return Err(Errno::EAGAIN);
            }
            if !futex.waits() {
                return export.futexes.call(file, futex);
            }
            let _waiter = server()?.waiters.admit(export.job.user()?)?;
            let (open, handle) = (request.header.open.get(), open.handle);
            export.futexes.remember(Awaited { open, handle, offset })?;
            export.futexes.call(file, futex)
        }
    }
}

fn execute(file: &FileRef, access: Access) -> Result<u64> {
    file.update_word(access.word_offset(), |word| access.apply(word)).map(|it| access.value_in(it))
}

/// Wakes all waiters of the futexes that an ended export has waited on. Until a node is known to be
/// lost, its agents consume wake-ups that its processes never act on.
pub(super) fn wake_stranded(export: &Export) {
    let awaited = core::mem::take(&mut export.futexes.0.lock().awaited);
    for Awaited { open, handle, offset } in awaited {
        let Ok(Some(open)) = export.open(open, handle) else { continue };
        let all = Futex { offset, value: i32::MAX as u32, bitset: u32::MAX, op: FutexOp::Wake };
        if let Err(errno) = export.futexes.call(open.file.as_file_ref(), all) {
            log::warn!("job {}: cannot wake the waiters of a futex: {errno}", export.job.id.0);
        }
    }
}
