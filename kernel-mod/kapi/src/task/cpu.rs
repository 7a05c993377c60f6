//! Invalid instructions and new code in jobs that have run on different CPUs.

use crate::{
    base::panic::poisoned,
    errno::{Errno, Result},
    global::Global,
    raw,
    task::{current::CurrentTask, Installed},
};

/// An invalid instruction, and what the thread's job may rely on.
pub use crate::raw::kpi_cpu_trap as Trap;
/// The arguments and the result of a CPUID instruction.
pub use crate::raw::kpi_cpuid as Cpuid;

/// Both methods run in the thread concerned, before it returns to user mode.
pub trait Hook: Sync {
    /// It has executed an invalid instruction, which it repeats unless this says otherwise.
    fn trapped(&self, current: &CurrentTask, trap: &Trap);
    /// It has mapped code on a node that hides features. `len` is 0 for a new address space.
    fn new_code(&self, current: &CurrentTask, start: u64, len: u64);
}

static HOOK: Global<&'static dyn Hook> = Global::new();

fn hook() -> Option<&'static dyn Hook> {
    HOOK.get().copied().filter(|_| !poisoned())
}

/// Installs the hook, for the jobs for which [`super::JobNamespaces::set_cpu`] has been called.
pub fn install(hook: &'static dyn Hook) -> Result<Installed<dyn Hook>> {
    // SAFETY: `Installed` calls this only while nothing is registered.
    let register = || unsafe { raw::kpi_cpu_init() };
    // SAFETY: it calls this once, after a successful registration.
    let unregister = || unsafe { raw::kpi_cpu_fini() };
    Installed::new(&HOOK, hook, register, unregister)
}

/// Whether the caller's job has run on different CPUs.
pub fn is_mixed() -> bool {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_cpu_relies() != 0 }
}

/// Whether this node hides features from the caller's job.
pub fn hides() -> bool {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_cpu_hides() }
}

/// Reports the address space of a restored thread as new code, if this node hides features.
pub fn note_arrival(current: &CurrentTask) {
    if let Some(hook) = hook().filter(|_| hides()) {
        hook.new_code(current, 0, 0);
    }
}

/// The caller's ID in the initial PID namespace.
pub fn thread_id() -> u32 {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_cpu_thread_id() }
}

/// The address at which the thread will continue.
pub fn user_address(_own: &CurrentTask) -> u64 {
    // SAFETY: a user task has saved registers.
    unsafe { raw::kpi_cpu_user_address() }
}

/// Completes a two-byte instruction as CPUID, with a result that `edit` may change.
pub fn emulate_cpuid(_own: &CurrentTask, edit: impl FnOnce(&mut Cpuid)) {
    let mut cpuid = Cpuid::default();
    // SAFETY: a writable structure, and a user task has saved registers.
    unsafe { raw::kpi_cpuid_run(&raw mut cpuid) };
    edit(&mut cpuid);
    // SAFETY: as above.
    unsafe { raw::kpi_cpuid_finish(&raw const cpuid) }
}

/// Lets the thread's next instruction raise `SIGILL`.
pub fn pass_trap(_own: &CurrentTask) {
    // SAFETY: a user task has saved registers.
    unsafe { raw::kpi_cpu_pass_trap() }
}

/// Reads two bytes of a private, executable mapping.
pub fn read_code(_own: &CurrentTask, address: u64) -> Result<[u8; 2]> {
    let mut bytes = [0; 2];
    // SAFETY: a buffer of that length; the shim checks the address.
    Errno::check(unsafe { raw::kpi_cpu_access_code(address, bytes.as_mut_ptr(), 2, false) })?;
    Ok(bytes)
}

/// Changes a byte of a private, executable mapping, as a debugger would.
pub fn write_code(_own: &CurrentTask, address: u64, mut byte: u8) -> Result {
    // SAFETY: a buffer of that length; the shim checks the address.
    Errno::check(unsafe { raw::kpi_cpu_access_code(address, &raw mut byte, 1, true) }).map(drop)
}

/// Lets task work sleep interruptibly, although its own notification may still be pending.
pub struct Sleeper<'a> {
    _own: &'a CurrentTask,
}

impl<'a> Sleeper<'a> {
    /// For the rest of the task work.
    pub fn new(own: &'a CurrentTask) -> Self {
        Self { _own: own }
    }

    /// Whether other task work, such as a freeze, is queued. If not, any that is added from now on
    /// interrupts a sleep.
    pub fn has_other_work(&self) -> bool {
        // SAFETY: no condition on the caller.
        unsafe { raw::kpi_cpu_has_other_work() }
    }
}

impl Drop for Sleeper<'_> {
    fn drop(&mut self) {
        // SAFETY: no condition on the caller.
        unsafe { raw::kpi_cpu_end_wait() }
    }
}

/// # Safety
/// `trap` is valid, and the caller is task work of a user task.
#[no_mangle]
unsafe extern "C" fn kapi_cpu_trapped(trap: *const Trap) {
    // SAFETY: by the function's contract.
    let (current, trap) = unsafe { (CurrentTask::new(), &*trap) };
    match hook() {
        Some(hook) => hook.trapped(&current, trap),
        None => pass_trap(&current),
    }
}

/// # Safety
/// The caller is task work of a user task.
#[no_mangle]
unsafe extern "C" fn kapi_cpu_new_code(start: u64, len: u64) {
    if let Some(hook) = hook() {
        // SAFETY: by the function's contract.
        hook.new_code(&unsafe { CurrentTask::new() }, start, len);
    }
}
