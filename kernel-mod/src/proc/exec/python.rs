//! Amends the environment of a Python interpreter that a job executes. The rules are in
//! [`sched_migrate::policy::python`].

use ckpt::limits::ARGS_LEN_MAX;
use kapi::{alloc::zeroed_vec, fd::file_ref::FileRef, task::binfmt::Bprm, Errno, Result};
use sched_migrate::policy::python;

use crate::{job, proc::object::fd::O_PATH};

/// If there is no memory or room for the variable, the interpreter starts without it. After an
/// error, the exec has lost its arguments and has to fail.
#[inline(never)]
pub(crate) fn amend(bprm: &Bprm<'_>) -> Result {
    let is_in_job = || job::lock().is_ok_and(|tables| tables.jobs.current().is_some());
    if !bprm.name().is_ok_and(|name| python::is_interpreter(&name)) || !is_in_job() {
        return Ok(());
    }
    let Ok(old) = bprm.strings(ARGS_LEN_MAX) else { return Ok(()) };
    let Some(new) = python::amend(old.arguments(), old.environment()) else { return Ok(()) };
    // In a container without the module, nothing would restore the variable.
    if FileRef::open(python::DIRECTORY, O_PATH).is_err() {
        return Ok(());
    }
    let parts = || [old.arguments()].into_iter().chain(new.parts);
    let Ok(mut bytes) = zeroed_vec(parts().map(<[u8]>::len).sum()) else { return Ok(()) };
    for (to, from) in bytes.iter_mut().zip(parts().flatten()) {
        *to = *from;
    }
    bprm.set_strings(&bytes, old.envc + usize::from(new.is_longer)).or_else(|_| {
        let len = old.arguments().len() + old.environment().len();
        bprm.set_strings(old.bytes.get(..len).ok_or(Errno::EFAULT)?, old.envc)
    })
}
