//! What only a task itself can do: read and write its own state at the edge to user mode, change
//! its address space and its files.

use core::{marker::PhantomData, time::Duration};

use rust_alloc::vec::Vec;

use crate::{
    alloc::zeroed_vec,
    errno::{Errno, Result},
    fd::file_ref::FileRef,
    raw,
    task::MmInfo,
};

/// A signal's disposition.
pub use crate::raw::kpi_action as Action;
/// Upper bounds of the CPU and NUMA node numbers that a thread may see.
pub use crate::raw::kpi_cpu_bounds as CpuBounds;
/// Limits of a process, by their numbers.
pub use crate::raw::kpi_limits as Limits;
/// The call that is to be restarted.
pub use crate::raw::kpi_restart as Restart;
/// A pending signal, or one to be sent.
pub use crate::raw::kpi_siginfo as SigInfo;
/// The pages of a surrogate's stub, or of a restorer.
pub use crate::raw::kpi_stub as Stub;
/// Addresses and masks that the kernel holds for a thread.
pub use crate::raw::kpi_thread_state as ThreadState;
pub use crate::raw::{
    KPI_RESTART_FUTEX as RESTART_FUTEX, KPI_RESTART_NANOSLEEP as RESTART_NANOSLEEP,
    KPI_RESTART_NONE as RESTART_NONE, KPI_RESTART_POLL as RESTART_POLL,
};

/// Where in the stub's data page the command line begins.
pub const STUB_ARGS_AT: usize = raw::KPI_STUB_ARGS_AT as usize;
/// The longest command line of a surrogate.
pub const STUB_ARGS_LEN_MAX: usize = raw::KPI_STUB_ARGS_LEN_MAX as usize;
/// The score of what the OOM killer never takes.
pub const OOM_NEVER: i32 = raw::KPI_OOM_NEVER;
/// Words of `user_regs_struct`.
pub const REGS: usize = raw::KPI_REGS as usize;
/// Signals of Linux.
pub const SIGNALS: usize = 64;

/// Proof that the caller is a user task inside a call of its own into the kernel.
pub struct Own(PhantomData<*mut ()>);

/// A signal for a surrogate.
pub enum ForSurrogate {
    /// To be forwarded.
    Forward(SigInfo),
    /// A stop: forward it, then return to user mode so that the kernel stops the task.
    Stop(SigInfo),
    /// The task is being killed.
    Dying,
    /// There is none.
    Nothing,
}

impl Own {
    /// # Safety
    /// The calling context is a user task's, and stays it while the value lives.
    pub(crate) unsafe fn new() -> Self {
        Self(PhantomData)
    }

    /// Turns an EINTR that only our wake-up made into a restart of the call.
    pub fn restart_syscall(&self) {
        // SAFETY: own context, as all calls below.
        unsafe { raw::kpi_syscall_restart() }
    }

    /// Registers at the edge to user mode.
    pub fn regs(&self) -> Result<[u64; REGS]> {
        let mut regs = [0; REGS];
        // SAFETY: own context; REGS words.
        Errno::check(unsafe { raw::kpi_regs_get(regs.as_mut_ptr()) })?;
        Ok(regs)
    }

    /// Extended processor state.
    pub fn xstate(&self) -> Result<Vec<u8>> {
        let len = self.xstate_len();
        let mut data = zeroed_vec(len as usize)?;
        // SAFETY: own context; `len` bytes.
        Errno::check(unsafe { raw::kpi_xstate_get(data.as_mut_ptr(), len) })?;
        Ok(data)
    }

    /// The call that is to be restarted.
    pub fn restart(&self) -> Restart {
        let mut restart = Restart::default();
        // SAFETY: own context; a writable structure.
        unsafe { raw::kpi_restart_get(&raw mut restart) };
        restart
    }

    /// Sets the call that is to be restarted; `ENOENT` if this kernel can't.
    pub fn set_restart(&self, restart: &Restart) -> Result {
        // SAFETY: own context; a whole structure.
        Errno::check(unsafe { raw::kpi_restart_set(restart) }).map(drop)
    }

    /// Sets the dispositions of signals 1 to 64; `EINVAL` for another number of them.
    pub fn set_actions(&self, from: impl Iterator<Item = Action>) -> Result {
        let mut actions = Vec::new();
        actions.try_reserve_exact(SIGNALS)?;
        actions.extend(from.take(SIGNALS));
        if actions.len() != SIGNALS {
            return Err(Errno::EINVAL);
        }
        // SAFETY: own context; 64 entries.
        unsafe { raw::kpi_actions_set(actions.as_ptr()) };
        Ok(())
    }

    /// Masks and addresses.
    pub fn thread_state(&self) -> ThreadState {
        let mut state = ThreadState::default();
        // SAFETY: own context; a writable structure.
        unsafe { raw::kpi_thread_state_get(&raw mut state) };
        state
    }

    /// Sets masks and addresses.
    pub fn set_thread_state(&self, state: &ThreadState) {
        // SAFETY: own context; a whole structure.
        unsafe { raw::kpi_thread_state_set(state) }
    }

    /// Forgets the addresses in user memory.
    pub fn clear_thread_state(&self) {
        // SAFETY: own context.
        unsafe { raw::kpi_thread_state_clear() }
    }

    /// Takes one instance of each out of the queues.
    pub fn drop_pending(&self, list: &[SigInfo]) {
        // SAFETY: own context; that many entries.
        unsafe { raw::kpi_pending_drop(list.as_ptr(), list.len() as u32) }
    }

    /// Blocks these signals and no others.
    pub fn set_mask(&self, blocked: u64) {
        // SAFETY: own context.
        unsafe { raw::kpi_mask_set(blocked) }
    }

    /// The end of a tree's old tasks is told to the one that `stays`, and to nobody else.
    pub fn loosen_ties(&self, stays: bool) {
        // SAFETY: own context.
        unsafe { raw::kpi_ties_loosen(stays) }
    }

    /// Unmaps the writable shared mappings of files that have a name.
    pub fn unmap_named_shared(&self) {
        // SAFETY: own context.
        unsafe { raw::kpi_unmap_named_shared() }
    }

    /// Pending signals that the first thread would take, unless that is the caller.
    pub fn signals_of_first(&self) -> u64 {
        // SAFETY: own context.
        unsafe { raw::kpi_signals_of_first() }
    }

    /// User mode goes on with these registers, but for segments and their bases.
    pub fn set_regs(&self, regs: &[u64; REGS]) {
        // SAFETY: own context; REGS words.
        unsafe { raw::kpi_regs_set(regs.as_ptr()) }
    }

    /// The processors that the thread is bound to; empty if it is not.
    pub fn affinity(&self) -> Result<Vec<u8>> {
        // SAFETY: own context; so many bytes.
        let get =
            |set: &mut [u8]| unsafe { raw::kpi_affinity_get(set.as_mut_ptr(), set.len() as u32) };
        let mut set = zeroed_vec(get(&mut []) as usize)?;
        let len = get(&mut set);
        set.truncate(len as usize);
        Ok(set)
    }

    /// The bounds that the thread may rely on here.
    pub fn cpu_bounds(&self) -> CpuBounds {
        let mut bounds = CpuBounds::default();
        // SAFETY: own context; a writable structure.
        unsafe { raw::kpi_cpu_bounds_get(&raw mut bounds) };
        bounds
    }

    /// Confines the thread to the CPUs within the bounds, until its next exec. `EOPNOTSUPP` if this
    /// node has none.
    pub fn set_cpu_bounds(&self, bounds: CpuBounds) -> Result {
        // SAFETY: own context; a whole structure.
        Errno::check(unsafe { raw::kpi_cpu_bounds_set(&raw const bounds) }).map(drop)
    }

    /// Whether the task is already ending.
    pub fn exiting(&self) -> bool {
        // SAFETY: no condition on the caller.
        unsafe { raw::kpi_current_exiting() }
    }

    /// Maps the stub of a surrogate.
    pub fn map_stub(&self) -> Result<Stub> {
        let mut stub = Stub::default();
        // SAFETY: own context; a writable structure.
        Errno::check(unsafe { raw::kpi_stub_map(&raw mut stub) })?;
        Ok(stub)
    }

    /// Calls something that the limits of the process must not stop: address space, descriptors.
    pub fn without_limits<T>(&self, call: impl FnOnce() -> Result<T>) -> Result<T> {
        let saved = self.lift_limits();
        let result = call();
        self.set_limits(&saved);
        result
    }

    /// Lifts those limits; what all were.
    pub fn lift_limits(&self) -> Limits {
        let mut before = Limits::default();
        // SAFETY: own context; a writable structure.
        unsafe { raw::kpi_limits_lift(&raw mut before) };
        before
    }

    /// Sets all limits but that of processor time, which only a system call can.
    pub fn set_limits(&self, limits: &Limits) {
        // SAFETY: own context; a whole structure.
        unsafe { raw::kpi_limits_set(limits) };
    }

    /// Unmaps what the kernel mapped by itself: the vDSO and its data.
    pub fn unmap_special(&self) -> Result {
        // SAFETY: own context.
        Errno::check(unsafe { raw::kpi_unmap_special() }).map(drop)
    }

    /// The command line that others see, as far as a surrogate can show it.
    pub fn arguments(&self) -> Result<Vec<u8>> {
        let mut args = zeroed_vec(STUB_ARGS_LEN_MAX)?;
        // SAFETY: own context; a buffer of that length.
        let n = unsafe { raw::kpi_args_get(args.as_mut_ptr(), args.len() as u32) };
        args.truncate(Errno::check_len(n)?);
        Ok(args)
    }

    /// Others see this command line from now on; each argument ends with a zero.
    pub fn show_arguments(&self, stub: &Stub, args: &[u8]) -> Result {
        // SAFETY: own context; the stub is mapped; that many bytes.
        Errno::check(unsafe { raw::kpi_args_set(stub, args.as_ptr(), args.len() as u32) }).map(drop)
    }

    /// Sets how gladly the OOM killer takes the process; what that was before.
    pub fn set_oom_score(&self, score: i32) -> i32 {
        // SAFETY: own context.
        unsafe { raw::kpi_oom_score_set(score) }
    }

    /// User mode goes on in the stub.
    pub fn enter_stub(&self, stub: &Stub, fd: u32) {
        // SAFETY: own context; the stub is mapped.
        unsafe { raw::kpi_stub_enter(stub, fd) }
    }

    /// Unmaps all but the stub.
    pub fn unmap_all_but(&self, stub: &Stub) -> Result {
        // SAFETY: own context.
        Errno::check(unsafe { raw::kpi_unmap_all_but(stub) }).map(drop)
    }

    /// Every signal is queued and none acts; all are blocked.
    pub fn become_deaf(&self) {
        // SAFETY: own context.
        unsafe { raw::kpi_surrogate_signals() }
    }

    /// Lets all signals wake the task, or none.
    pub fn listen(&self, open: bool) {
        // SAFETY: own context.
        unsafe { raw::kpi_surrogate_mask(open) }
    }

    /// The next signal of a surrogate.
    pub fn surrogate_signal(&self) -> ForSurrogate {
        let mut info = SigInfo::default();
        // SAFETY: own context; a writable structure.
        match unsafe { raw::kpi_surrogate_signal(&raw mut info) } {
            1 => ForSurrogate::Forward(info),
            2 => ForSurrogate::Stop(info),
            3 => ForSurrogate::Dying,
            _ => ForSurrogate::Nothing,
        }
    }

    /// The task ends, when it returns to user mode, with this wait status.
    pub fn exit(&self, status: i32) {
        // SAFETY: own context.
        unsafe { raw::kpi_exit_self(status) }
    }

    /// Closes all files.
    pub fn close_all(&self) {
        // SAFETY: own context.
        unsafe { raw::kpi_fds_close_all() }
    }

    /// Closes one.
    pub fn close(&self, fd: u32) -> Result {
        // SAFETY: own context.
        Errno::check(unsafe { raw::kpi_fd_close(fd) }).map(drop)
    }

    /// Gives the task a descriptor for a file.
    pub fn install(&self, file: &FileRef, flags: u32) -> Result<u32> {
        // SAFETY: own context; a live file.
        Errno::check(unsafe { raw::kpi_fd_install(file.as_raw(), flags) })
    }

    /// Gives a file the descriptor `fd`. `EBUSY` if that is in use.
    pub fn install_at(&self, file: &FileRef, fd: u32, cloexec: bool) -> Result {
        // SAFETY: own context; a live file.
        Errno::check(unsafe { raw::kpi_fd_install_at(file.as_raw(), fd, cloexec) }).map(drop)
    }

    /// Sets the numbers of the address space.
    pub fn set_mm_info(&self, info: &MmInfo) {
        // SAFETY: own context; a whole structure.
        unsafe { raw::kpi_mm_info_set(info) }
    }

    /// Sets the command name, which ends in a zero.
    pub fn set_comm(&self, comm: &[u8; 16]) {
        // SAFETY: own context; 16 bytes.
        unsafe { raw::kpi_comm_set(comm.as_ptr()) }
    }

    /// Maps at a fixed place that must be free. `prot` and `flags` as for `mmap`.
    pub fn map(
        &self,
        start: u64,
        len: u64,
        prot: u64,
        flags: u64,
        file: Option<(&FileRef, u64)>,
    ) -> Result {
        let (file, page_off) =
            file.map_or((core::ptr::null_mut(), 0), |(file, off)| (file.as_raw(), off));
        // SAFETY: own context; a live file or none.
        Errno::check(unsafe { raw::kpi_map(start, len, prot, flags, file, page_off) }).map(drop)
    }

    /// Sets `VM_*` hints of a mapping that was just made, as `madvise` would. `EINVAL` if the
    /// kernel has made it a part of another one.
    pub fn hint(&self, start: u64, end: u64, flags: u64) -> Result {
        // SAFETY: own context.
        Errno::check(unsafe { raw::kpi_vma_hint(start, end, flags) }).map(drop)
    }

    /// Turns `MLOCK_ONFAULT` into a plain `mlock` for a range, without faulting its pages in.
    pub fn lock_fully(&self, start: u64, end: u64) {
        // SAFETY: own context.
        unsafe { raw::kpi_vma_lock_fully(start, end) }
    }

    /// The first address of the file mapping at `address` that lies beyond the end of the file.
    pub fn mapped_file_end(&self, address: u64) -> Result<u64> {
        // SAFETY: own context.
        Errno::check_len(unsafe { raw::kpi_mapped_file_end(address) }).map(|end| end as u64)
    }

    /// Unmaps.
    pub fn unmap(&self, start: u64, len: u64) -> Result {
        // SAFETY: own context.
        Errno::check(unsafe { raw::kpi_unmap(start, len) }).map(drop)
    }

    /// Maps the restorer: a page of code, and room for its lists.
    pub fn map_restorer(&self, data_len: u64) -> Result<Stub> {
        let mut pages = Stub::default();
        // SAFETY: own context; a writable structure.
        Errno::check(unsafe { raw::kpi_restorer_map(data_len, &raw mut pages) })?;
        Ok(pages)
    }

    /// Bytes of this processor's extended state.
    pub fn xstate_len(&self) -> u32 {
        // SAFETY: own context.
        unsafe { raw::kpi_xstate_len() }
    }

    /// Whether a thread can have this extended state here, and be bound to these processors.
    pub fn can_be(&self, xstate: &[u8], affinity: &[u8]) -> bool {
        // SAFETY: own context; so many bytes of each.
        unsafe {
            raw::kpi_xstate_fits(xstate.as_ptr(), xstate.len() as u32)
                && raw::kpi_affinity_fits(affinity.as_ptr(), affinity.len() as u32)
        }
    }

    /// Replaces what is shown as the executable.
    pub fn set_exe(&self, exe: &FileRef) -> Result {
        // SAFETY: own context; a live file.
        Errno::check(unsafe { raw::kpi_exe_set(exe.as_raw()) }).map(drop)
    }
}

/// Runs what belongs in the calling task's own context. `EPERM` for a thread of the kernel.
pub fn in_control_call<T>(call: impl FnOnce(&Own) -> Result<T>) -> Result<T> {
    // SAFETY: no condition on the caller.
    if unsafe { raw::kpi_mm_current() }.is_null() {
        return Err(Errno::EPERM);
    }
    // SAFETY: a task with an address space of its own is a user's, and we are in a call of it.
    let own = unsafe { Own::new() };
    call(&own)
}

/// The present time of one of the kernel's clocks, 0 for one that it does not keep.
pub fn clock_now(clock: i32) -> u64 {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_clock_of(clock) }
}

/// A duration in whole nanoseconds, for deadlines.
pub fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Which kinds of restarts this kernel's functions are known for: bit `RESTART_x`.
pub fn restarts_known() -> u32 {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_restart_known() }
}

/// The instruction sets of this node's processors, a bit for each.
pub fn instruction_sets() -> u64 {
    // SAFETY: no condition on the caller.
    unsafe { raw::kpi_instruction_sets() }
}
