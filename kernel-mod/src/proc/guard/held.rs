//! Holds a system call back until its process is at home, and reports that.

use alloc::vec::Vec;
use core::{
    fmt,
    sync::atomic::{AtomicU64, Ordering},
};

use kapi::{
    alloc::{collected, zeroed_vec},
    fd::file_ref::FileRef,
    task::{
        syscall_guard::{Action, Current},
        Task,
    },
    Errno, Result,
};
use netproto::{GlobalPid, Slot};
use sched_migrate::guard::{
    subject::{self, File},
    Cause, Syscall,
};

use super::{calling_program, root_of_tree};
use crate::{
    job::events::{self, ProcessEvent},
    proc::{
        migrate::homeward::{self, ReturnReason},
        object::vfork,
    },
};

/// What happens to a call whose process cannot return.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Otherwise {
    Runs,
    Fails,
}

/// Holds the call back. `path` names its file in the event, in place of its arguments.
#[inline(never)]
pub(super) fn hold(
    current: &Current,
    call: &Syscall,
    (cause, otherwise): (Cause, Otherwise),
    path: Option<&[u8]>,
) -> Action {
    let Some((process, home)) = calling_program() else { return Action::Run };
    let need = || {
        let object = describe(current, call, path).unwrap_or_default();
        HomeCall { process, home, number: call.number, cause, otherwise, object }
    };
    if !vfork::keeps_caller_away() && homeward::request_return(need()) {
        return Action::Restart;
    }
    if otherwise == Otherwise::Runs {
        return Action::Run;
    }
    need().report_refusal();
    Action::Return(Err(Errno::EREMOTE))
}

/// Text that is cut off at the capacity of its buffer.
struct Text(Vec<u8>);

impl Text {
    fn push(&mut self, bytes: &[u8]) {
        self.0.extend(bytes.iter().take(self.0.capacity() - self.0.len()));
    }
}

impl fmt::Write for Text {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.push(text.as_bytes());
        Ok(())
    }
}

/// The command and the file of a call.
#[inline(never)]
fn describe(current: &Current, call: &Syscall, path: Option<&[u8]>) -> Result<Vec<u8>> {
    const LEN_MAX: usize = 256;
    let (mut text, mut buffer) = (Text(Vec::new()), zeroed_vec(ckpt::limits::PATH_LEN_MAX)?);
    text.0.try_reserve_exact(LEN_MAX)?;
    subject::write_command(&mut text, call).map_err(|_| Errno::EINVAL)?;
    let path = match subject::file(call).filter(|_| path.is_none()) {
        Some(File::Path(address)) => current.string(address, &mut buffer),
        Some(File::Descriptor(fd)) => {
            buffer = FileRef::of_fd(fd as i32).and_then(|it| it.path()).unwrap_or_default();
            Some(&buffer[..])
        }
        None => path,
    };
    if let Some(path) = path.filter(|it| !it.is_empty()) {
        if !text.0.is_empty() {
            text.push(b" ");
        }
        text.push(path);
    }
    Ok(text.0)
}

/// A call that waits for its process to return home.
struct HomeCall {
    process: GlobalPid,
    home: Slot,
    number: u32,
    cause: Cause,
    otherwise: Otherwise,
    object: Vec<u8>,
}

impl HomeCall {
    fn emit(&self, process: GlobalPid, what: ProcessEvent) {
        let detail = u64::from(self.cause.number()) << 32 | u64::from(self.number);
        events::process_with(process, what, self.home, detail, &self.object);
    }

    /// A program that retries the call in a loop must not flood the event log, so the latest
    /// reported process is remembered for each of several PID classes.
    fn report_refusal(&self) {
        static REPORTED: [AtomicU64; 256] = [const { AtomicU64::new(0) }; 256];
        let key = u64::from(self.process.job.0) << 32 | u64::from(self.process.pid.0);
        let last = &REPORTED[self.process.pid.0 as usize % REPORTED.len()];
        if last.swap(key, Ordering::Relaxed) != key {
            self.emit(self.process, ProcessEvent::HomeRefused);
        }
    }
}

impl ReturnReason for HomeCall {
    /// The keys of other needs are 0 and file handles.
    fn key(&self) -> u64 {
        u64::MAX - self.otherwise as u64
    }

    fn processes(&self) -> Result<Vec<Task>> {
        collected([root_of_tree().map(|(root, _)| root)])
    }

    fn is_optional(&self) -> bool {
        self.otherwise == Otherwise::Runs
    }

    fn prevents_return(&self) -> bool {
        // A program that runs at home alone keeps its tree away.
        matches!(self.cause, Cause::Pins | Cause::Node)
    }

    fn is_patient(&self) -> bool {
        self.otherwise == Otherwise::Fails
    }

    /// By itself the caller would lose its parent and its process group.
    fn takes_whole_tree(&self) -> bool {
        true
    }

    fn report(&self, process: GlobalPid, goes: bool) {
        if goes {
            self.emit(process, ProcessEvent::NeedsHome);
        }
    }
}
