//! Futex operations on this node's shared memory, on behalf of other nodes.

use core::ptr::{self, NonNull};

/// A wait or a wake.
pub use crate::raw::kpi_futex_call as FutexCall;
use crate::{
    errno::{Errno, Result},
    fd::file_ref::FileRef,
    raw,
};

/// A user-mode task that makes one futex call at a time. Dropping this value kills it.
///
/// # Invariants
/// The pointer is the owner's reference from `kpi_futex_agent_new`.
pub struct FutexAgent(NonNull<raw::kpi_futex_agent>);

// SAFETY: the agent is not tied to the thread that has started it.
unsafe impl Send for FutexAgent {}

impl FutexAgent {
    /// Starts an agent.
    pub fn new() -> Result<Self> {
        let mut agent = ptr::null_mut();
        // SAFETY: `agent` is valid for writes.
        Errno::check(unsafe { raw::kpi_futex_agent_new(&raw mut agent) })?;
        NonNull::new(agent).map(Self).ok_or(Errno::EIO)
    }

    /// Makes a call on a word of `file`. A signal ends a wait with `EINTR`, unless it has been
    /// woken. After `ESRCH` the agent is unusable, and the call may or may not have been made.
    pub fn call(&mut self, file: &FileRef, call: &FutexCall) -> Result<usize> {
        // SAFETY: the agent and the file are referenced, and `&mut self` excludes other calls.
        let result = unsafe { raw::kpi_futex_agent_call(self.0.as_ptr(), file.as_raw(), call) };
        Errno::check_len(result.into())
    }
}

impl Drop for FutexAgent {
    fn drop(&mut self) {
        // SAFETY: by the invariant.
        unsafe { raw::kpi_futex_agent_free(self.0.as_ptr()) }
    }
}
