//! The module's binary format handler, which the kernel tries before all others.

use core::{marker::PhantomData, ptr::NonNull};

use rust_alloc::vec::Vec;

use crate::{
    alloc::zeroed_vec,
    base::panic::poisoned,
    errno::{to_code, Errno, Result},
    fd::file_ref::FileRef,
    global::Global,
    raw,
    task::{current::CurrentTask, Installed, Task},
};

/// An exec in progress.
pub struct Bprm<'a>(NonNull<raw::linux_binprm>, PhantomData<&'a mut ()>);

/// The arguments and environment of an exec.
pub struct Strings {
    /// argv's strings, then envp's, each with its terminating zero; more may follow.
    pub bytes: Vec<u8>,
    /// The number of arguments.
    pub argc: usize,
    /// The number of environment variables.
    pub envc: usize,
}

impl Strings {
    /// The command line, with a NUL byte after each argument.
    pub fn arguments(&self) -> &[u8] {
        &self.bytes[..self.len_of(self.argc)]
    }

    /// The environment, with a NUL byte after each variable.
    pub fn environment(&self) -> &[u8] {
        &self.bytes[self.len_of(self.argc)..self.len_of(self.argc + self.envc)]
    }

    fn len_of(&self, count: usize) -> usize {
        let ends = self.bytes.iter().enumerate().filter(|(_, byte)| **byte == 0);
        ends.take(count).last().map_or(0, |(at, _)| at + 1)
    }
}

/// Handles execs. `ENOEXEC` passes an exec on to the next binary format.
pub trait Loader: Sync {
    /// The file is an image with this number.
    fn image(&self, own: &CurrentTask, bprm: Bprm<'_>, image: u64) -> Result;
    /// The file is an ELF binary, and placement is on, the caller's job is guarded, or the file is
    /// set-ID or the restore helper. Or it is any file that [`Bprm::is_confined_at_home`].
    fn exec(&self, own: &CurrentTask, bprm: Bprm<'_>) -> Result;
}

static LOADER: Global<&'static dyn Loader> = Global::new();

/// Puts the binary format at the head of the kernel's list.
pub fn install(loader: &'static dyn Loader) -> Result<Installed<dyn Loader>> {
    // SAFETY: `Installed` calls this only while nothing is registered.
    let register = || unsafe { raw::kpi_binfmt_register() };
    // SAFETY: it calls this once, after a successful registration.
    let unregister = || unsafe { raw::kpi_binfmt_unregister() };
    Installed::new(&LOADER, loader, register, unregister)
}

/// Sets whether the loader sees the execs of all ELF binaries.
pub fn placement(on: bool) {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_placement(on) }
}

/// Registers the executable of the restore helper.
pub fn set_helper(file: &FileRef) {
    // SAFETY: a live file; the shim takes a reference to what it needs.
    unsafe { raw::kpi_helper_set(file.as_raw()) }
}

/// The calling task's binary format, for [`Bprm::restore_format`].
pub struct SavedFormat(*mut core::ffi::c_void);

impl Bprm<'_> {
    /// The name that was executed.
    pub fn name(&self) -> Result<Vec<u8>> {
        let mut name = zeroed_vec(raw::KPI_FILE_NAME_LEN_MAX as usize)?;
        // SAFETY: a live exec, a buffer of that length.
        let n = unsafe { raw::kpi_bprm_name(self.0.as_ptr(), name.as_mut_ptr(), name.len()) };
        name.truncate(Errno::check_len(n)?);
        Ok(name)
    }

    /// Whether that name is the executed file's: not a script's, and not made up for a descriptor.
    pub fn is_called_by_name(&self) -> bool {
        // SAFETY: a live exec.
        unsafe { raw::kpi_bprm_is_named(self.0.as_ptr()) }
    }

    /// Whether it is a `binfmt_misc` interpreter that gets a descriptor or a flag from the kernel.
    pub fn is_emulator(&self) -> bool {
        // SAFETY: a live exec.
        unsafe { raw::kpi_bprm_is_emulator(self.0.as_ptr()) }
    }

    /// The file that is executed.
    pub fn file(&self) -> Result<FileRef> {
        // SAFETY: a live exec, which holds its file; we take a reference of our own.
        unsafe {
            let file = raw::kpi_bprm_file(self.0.as_ptr());
            raw::kpi_file_get(file);
            FileRef::from_raw(file).ok_or(Errno::EBADF)
        }
    }

    /// Whether the file is the restore helper.
    pub fn is_helper(&self) -> bool {
        // SAFETY: a live exec.
        unsafe { raw::kpi_bprm_is_helper(self.0.as_ptr()) }
    }

    /// Whether the file's set-ID bits would change the caller's effective UID or GID.
    pub fn is_set_id(&self) -> bool {
        // SAFETY: a live exec.
        unsafe { raw::kpi_bprm_is_set_id(self.0.as_ptr()) }
    }

    /// Whether the file is a 32-bit program.
    pub fn is_compat(&self) -> bool {
        // SAFETY: a live exec.
        unsafe { raw::kpi_bprm_is_compat(self.0.as_ptr()) }
    }

    /// Whether the file gives capabilities.
    pub fn has_capabilities(&self) -> bool {
        // SAFETY: a live exec, which holds its file.
        unsafe { raw::kpi_bprm_has_caps(self.0.as_ptr()) }
    }

    /// Whether a security module will confine the new program differently from the job's init.
    pub fn is_confined(&self, init: &Task) -> bool {
        // SAFETY: a live exec, which has its new credentials; a live task.
        unsafe { raw::kpi_bprm_is_confined(self.0.as_ptr(), init.as_raw()) }
    }

    /// Whether the caller is away from home, where a security module would confine the program.
    pub fn is_confined_at_home(&self) -> bool {
        // SAFETY: a live exec, which holds its file.
        unsafe { raw::kpi_bprm_is_confined_at_home(self.0.as_ptr()) }
    }

    /// Whether the new program could be influenced by a tracer, by a process that shares the
    /// caller's `fs_struct`, or by environment variables.
    pub fn is_unsafe(&self) -> bool {
        // SAFETY: a live exec.
        unsafe {
            raw::kpi_bprm_is_unsafe(self.0.as_ptr()) || raw::kpi_bprm_envc(self.0.as_ptr()) != 0
        }
    }

    /// Makes the new program non-dumpable, so that only root can inspect it.
    pub fn set_nondumpable(&self) {
        // SAFETY: a live exec, before `begin`.
        unsafe { raw::kpi_bprm_set_nondumpable(self.0.as_ptr()) }
    }

    /// Arguments and environment.
    pub fn strings(&self, len_max: usize) -> Result<Strings> {
        // The limit is megabytes, which would take longer to clear than the rest of an exec.
        const USUAL_LEN: usize = 16 << 10;
        match self.strings_within(len_max.min(USUAL_LEN)) {
            Err(Errno::E2BIG) => self.strings_within(len_max),
            result => result,
        }
    }

    /// Replaces them with as many arguments as before, and `envc` variables. After an error, the
    /// exec must fail unless another call succeeds.
    pub fn set_strings(&self, bytes: &[u8], envc: usize) -> Result {
        let envc = u32::try_from(envc).map_err(|_| Errno::E2BIG)?;
        // SAFETY: a live exec, a buffer of that length.
        let rc =
            unsafe { raw::kpi_bprm_set_args(self.0.as_ptr(), bytes.as_ptr(), bytes.len(), envc) };
        Errno::check(rc).map(drop)
    }

    fn strings_within(&self, len_max: usize) -> Result<Strings> {
        let mut bytes = zeroed_vec(len_max)?;
        let (mut argc, mut envc) = (0, 0);
        // SAFETY: a live exec, a buffer of that length, writable integers.
        let n = unsafe {
            raw::kpi_bprm_args(
                self.0.as_ptr(),
                bytes.as_mut_ptr(),
                bytes.len(),
                &raw mut argc,
                &raw mut envc,
            )
        };
        bytes.truncate(Errno::check_len(n)?);
        Ok(Strings { bytes, argc: argc as usize, envc: envc as usize })
    }

    /// The calling task's format, before [`Bprm::begin`].
    pub fn current_format(&self) -> SavedFormat {
        // SAFETY: own context, which an exec is.
        SavedFormat(unsafe { raw::kpi_binfmt_current() })
    }

    /// Restores the task's previous binary format, which writes its core dumps.
    pub fn restore_format(&self, format: &SavedFormat) {
        // SAFETY: own context; the format was the task's before.
        unsafe { raw::kpi_binfmt_set(format.0) }
    }

    /// Passes the point of no return, and empties the address space. An error kills the task.
    pub fn begin(&self, personality: u32) -> Result {
        // SAFETY: a live exec.
        Errno::check(unsafe { raw::kpi_bprm_begin(self.0.as_ptr(), personality) }).map(drop)
    }

    /// Like [`Self::begin`], but the caller then shares the address space of `lender`.
    pub fn begin_in(&self, personality: u32, lender: &Task) -> Result {
        self.begin(personality)?;
        // SAFETY: a live exec whose new address space is still empty; a live task.
        Errno::check(unsafe { raw::kpi_bprm_share_mm(self.0.as_ptr(), lender.as_raw()) }).map(drop)
    }

    /// Makes user mode resume at `ip`, with these values in rbx and r12.
    pub fn start(&self, ip: u64, rbx: u64, r12: u64) -> Result {
        // SAFETY: a live exec after `begin`.
        Errno::check(unsafe { raw::kpi_bprm_start(self.0.as_ptr(), ip, rbx, r12) }).map(drop)
    }
}

fn with_loader(
    bprm: *mut raw::linux_binprm,
    call: impl FnOnce(&dyn Loader, &CurrentTask, Bprm<'_>) -> Result,
) -> i32 {
    let (Some(loader), Some(bprm), false) = (LOADER.get(), NonNull::new(bprm), poisoned()) else {
        return Errno::ENOEXEC.code();
    };
    // SAFETY: only called by the loaders below, which the kernel calls in the task's own context.
    let own = unsafe { CurrentTask::new() };
    to_code(call(*loader, &own, Bprm(bprm, PhantomData)))
}

/// # Safety
/// The kernel's call of a binary format.
#[no_mangle]
unsafe extern "C" fn kapi_image_load(bprm: *mut raw::linux_binprm, image: u64) -> i32 {
    with_loader(bprm, |loader, own, bprm| loader.image(own, bprm, image))
}

/// # Safety
/// The kernel's call of a binary format.
#[no_mangle]
unsafe extern "C" fn kapi_exec(bprm: *mut raw::linux_binprm) -> i32 {
    with_loader(bprm, |loader, own, bprm| loader.exec(own, bprm))
}
