//! How a surrogate executes the restore helper when its process returns, and recovers if that
//! fails.

use alloc::sync::Arc;

use kapi::{
    alloc::shared,
    fd::file_ref::FileRef,
    keyed::Keyed,
    mm::Mm,
    task::{
        binfmt::Bprm,
        current::{CurrentTask, STUB_ARGS_AT},
        park::{self, AfterPark, Parked},
    },
    uaccess, Errno, Result,
};
use netproto::AttemptId;
use sched_migrate::{Failure, Step};

use super::{
    confine,
    record::{HelperState, Record, RECORDS},
    restore_attributes,
};
use crate::{
    job,
    proc::{
        runtime::{self, Runtime},
        types::{ids::is_local, outcome::restore_failure},
    },
};

/// Set while the daemon runs.
pub(crate) static HELPER: Keyed<Option<Helper>> = Keyed::new(None);

/// The files that a surrogate needs to execute the restore helper.
pub(crate) struct Helper {
    pub(crate) exec: FileRef,
    pub(crate) device: FileRef,
}

/// If the stub was told to execute the helper, that exec has failed. Undoes the preparations and
/// reports the failure.
pub(super) fn recover_from_failed_exec(current: &CurrentTask, record: &Record) {
    let helping = record.state.lock().helper;
    let Some(HelperState { attempt, fds, .. }) = helping else { return };
    for fd in fds.into_iter().flatten() {
        // It is harmless if the descriptor is already closed.
        let _ = current.close(fd);
    }
    restore_attributes(current, record);
    confine(current, record);
    helper_failed(record, attempt, Errno::ENOEXEC);
}

/// Handles an exec of the restore helper. A surrogate that was told to execute it gets what the
/// helper needs at this point, where the program can no longer be substituted. `ENOEXEC` passes the
/// exec on to the ELF loader.
pub(crate) fn executes_helper(current: &CurrentTask, bprm: &Bprm<'_>, proc: &Runtime) -> Result {
    let record = {
        let tables = proc.tables.lock();
        let process = tables.jobs.current().map(|(_, process)| process);
        process.and_then(|process| tables[&RECORDS].get(process).cloned())
    };
    let told =
        |record: &Arc<Record>| record.task.is_current() && record.state.lock().helper.is_some();
    // Any other caller gets nothing, and its helper will find no image.
    let Some(record) = record.filter(told) else { return Err(Errno::ENOEXEC) };
    // A tracer may have made it fork a child, which could pose as the helper of a descendant.
    let left = current.leftovers();
    if bprm.is_unsafe() || left.children != 0 || left.threads != 0 {
        return Err(Errno::EPERM);
    }
    let memory = Mm::current().ok_or(Errno::EINVAL)?.id();
    park::request(&record.task, shared(Executed { record: record.clone(), memory })?)?;
    bprm.set_nondumpable();
    let limits = current.lift_limits();
    if let Some(before) = record.saved.lock().as_mut() {
        before.limits.get_or_insert(limits);
    }
    Err(Errno::ENOEXEC)
}

/// Runs after the helper's exec, before the return to user mode. The task is trusted only if the
/// exec has succeeded, because otherwise code that a tracer has injected could still run.
struct Executed {
    record: Arc<Record>,
    /// The identity of the old address space. The new one is allocated while the old one exists, so
    /// the two differ.
    memory: usize,
}

impl Parked for Executed {
    fn parked(self: Arc<Self>, current: &CurrentTask) -> AfterPark {
        match Mm::current().map(|now| now.id() != self.memory) {
            _ if current.exiting() => {}
            Some(true) => self.record.update(|state| {
                state.helper.iter_mut().for_each(|helping| helping.trusted = true);
            }),
            _ => recover_from_failed_exec(current, &self.record),
        }
        AfterPark::Resume
    }
}

const O_CLOEXEC: u32 = 0o2000000;
const EXECVEAT: u64 = 322;
const AT_EMPTY_PATH: u64 = 0x1000;

/// The layout of the stub's data page: a system call, an empty path, argv, envp and their strings.
pub(super) const EMPTY_AT: usize = 48;
const ARGV_AT: usize = 56;
const ENVP_AT: usize = ARGV_AT + 6 * 8;
const STRINGS_AT: usize = 128;
const STRING_LEN: usize = 32;
const _: () = assert!(STRINGS_AT + 5 * STRING_LEN <= STUB_ARGS_AT);

#[inline(never)]
pub(super) fn exec_helper(
    current: &CurrentTask,
    record: &Record,
    attempt: AttemptId,
    page: u64,
) -> Result {
    let (exec, device) = {
        let tables = job::lock()?;
        let helper = tables[&HELPER].as_ref().ok_or(Errno::ENOENT)?;
        (helper.exec.clone(), helper.device.clone())
    };
    let dumpable = current.set_dumpable(0);
    if let Some(before) = record.saved.lock().as_mut() {
        before.dumpable.get_or_insert(dumpable);
    }
    let (exec_fd, device_fd) = current.without_limits(|| {
        Ok((current.install(&exec, O_CLOEXEC)?, current.install(&device, 0)?))
    })?;
    let mut data = [0; STRINGS_AT + 5 * STRING_LEN];
    let mut put = |at: usize, word: u64| data[at..at + 8].copy_from_slice(&word.to_ne_bytes());
    let [path, argv, envp] = [EMPTY_AT, ARGV_AT, ENVP_AT].map(|at| page + at as u64);
    let call = [EXECVEAT, exec_fd.into(), path, argv, envp, AT_EMPTY_PATH];
    call.into_iter().enumerate().for_each(|(index, word)| put(index * 8, word));
    for index in 0..5 {
        put(ARGV_AT + index * 8, page + (STRINGS_AT + index * STRING_LEN) as u64);
    }
    let mut digits = [0; 16];
    let number = decimal(device_fd);
    let image = hex(attempt.0, &mut digits);
    let strings: [&[u8]; 5] = [b"holon-restore", b"--image", image, b"--fd", &number];
    for (index, string) in strings.iter().enumerate() {
        let at = STRINGS_AT + index * STRING_LEN;
        data[at..at + string.len()].copy_from_slice(string);
    }
    uaccess::UserSlice::new(page, data.len()).write(&data)?;
    // Restore the OOM score here, because an unprivileged helper could not, and a returning process
    // must not stay exempt. The exec also needs the original resource limits.
    if let Some(before) = record.saved.lock().as_mut() {
        current.set_oom_score(before.oom_score);
        if let Some(limits) = before.limits.take() {
            current.set_limits(&limits);
        }
    }
    record.update(|state| {
        if let Some(helping) = &mut state.helper {
            helping.fds = Some([exec_fd, device_fd]);
        }
    });
    Ok(())
}

fn hex(number: u64, out: &mut [u8; 16]) -> &[u8] {
    for (index, digit) in out.iter_mut().enumerate() {
        let nibble = (number >> (60 - index * 4)) as usize & 15;
        *digit = b"0123456789abcdef"[nibble];
    }
    out
}

fn decimal(number: u32) -> [u8; 10] {
    let mut out = [b'0'; 10];
    let mut left = number;
    for digit in out.iter_mut().rev() {
        *digit = b'0' + (left % 10) as u8;
        left /= 10;
    }
    out
}

pub(super) fn helper_failed(record: &Record, attempt: AttemptId, errno: Errno) {
    abort_restore(record, attempt, restore_failure(Step::Fork, errno));
}

pub(super) fn abort_restore(record: &Record, attempt: AttemptId, failure: Failure) {
    record.update(|state| state.helper = None);
    if is_local(attempt) {
        give_up_restart(record);
    } else if let Ok(proc) = runtime::get() {
        proc.push(runtime::Input::Target(attempt, Err(failure)));
    }
}

/// Ends a surrogate that could not execute the restore helper for a restart on this node.
/// The driver drops the image when it handles the exit.
fn give_up_restart(record: &Record) {
    log::error!(
        "{}: cannot restart the placed program: no restore helper; is holond running?",
        record.process
    );
    record.lose();
}
