//! Handles the instructions and system calls that use an uncached mapping. The home executes
//! integer accesses and futex operations. For anything else, the process returns home.

use alloc::vec::Vec;

use ckpt::limits::VMAS_MAX;
use kapi::{
    alloc::collected,
    fd::file_ref::FileRef,
    fs::client,
    mm::{
        uncached::{self, Handlers, Trap},
        vm_flags, Mm,
    },
    task::{
        syscall_guard::{self, Action, Current},
        Task,
    },
    uaccess, Errno, Result,
};
use netproto::{
    msg::fs::memory::{Access, Update},
    GlobalPid, Slot,
};
use sched_migrate::guard::{
    uncached::{can_repeat, check, may_store, stores_late, AddressSpace, Use},
    Syscall,
};
use vm_remote::uncached::{Instruction, Registers};

use super::{calling_program, futex, root_of_tree};
use crate::{
    fs,
    job::events::{self, ProcessEvent},
    proc::{
        migrate::homeward::{self, ReturnReason},
        object::vfork,
    },
};

pub(super) const ACCESSIBLE: u64 = vm_flags::READ | vm_flags::WRITE | vm_flags::EXEC;

pub(crate) fn register() {
    Handlers { trap, call_failed, holds_call }.register();
}

/// A call that [`enter`] has let through can still find a cached mapping contested. If it may have
/// consumed data by then, repeating it would hide the loss.
fn call_failed(call: &syscall_guard::Syscall) -> bool {
    let call = Syscall { number: call.number, args: call.args };
    let is_safe =
        can_repeat(&call, &is_seekable) || check(&call, &Cached(|_| true)) != Some(Use::Buffer);
    is_safe && return_home(Need::Required)
}

/// A read of holonfs advances the position only by what it has stored, unless the home has that.
fn is_seekable(fd: u32) -> bool {
    FileRef::of_fd(fd as i32)
        .is_ok_and(|it| client::open_of(&it).is_some() && client::proxy_of(&it).is_none())
}

/// Whether a call of a balanced job would fail for good if its buffer's file got a second writer
/// while it waits.
fn has_exposed_buffer(call: &Syscall) -> bool {
    syscall_guard::is_guarded()
        && stores_late(call)
        && check(call, &Cached(|_| true)) == Some(Use::Buffer)
        && !can_repeat(call, &is_seekable)
}

/// Whether a call of a balanced job has a buffer in a cached mapping to which it must not store.
fn has_contested_buffer(call: &Syscall) -> bool {
    let is_contested = |file: &FileRef| file.uncached_ops().is_some_and(|it| it.is_contested());
    syscall_guard::is_guarded()
        && may_store(call)
        && check(call, &Cached(is_contested)) == Some(Use::Buffer)
}

/// A transfer that began at home cannot be repeated, so it must not fail on its buffer.
fn holds_call(call: &syscall_guard::Syscall) -> bool {
    let call = Syscall { number: call.number, args: call.args };
    fs::has_mapped_files(uncached::current_job())
        && match check(&call, &OwnMemory) {
            Some(Use::Buffer) => return_home(Need::Required),
            _ => has_exposed_buffer(&call) && return_home(Need::Optional),
        }
}

/// Decides on a system call. `None` if it has nothing to do with uncached memory.
pub(super) fn enter(current: &Current, call: &Syscall) -> Option<Action> {
    if !fs::has_mapped_files(uncached::current_job()) {
        return None;
    }
    match check(call, &OwnMemory).or_else(|| has_contested_buffer(call).then_some(Use::Buffer)) {
        Some(Use::Wait(word, timeout)) => Some(futex::wait(current, word, timeout)),
        Some(Use::Wake(word)) => Some(futex::wake(current, word)),
        Some(Use::Restart) => futex::resume_wait(current),
        Some(Use::Buffer) => return_home(Need::Required).then_some(Action::Restart),
        None => {
            (has_exposed_buffer(call) && return_home(Need::Optional)).then_some(Action::Restart)
        }
    }
}

struct OwnMemory;

impl AddressSpace for OwnMemory {
    fn is_uncached(&self, address: u64, len: u64) -> bool {
        uncached::overlaps(address, len)
    }

    fn word(&self, address: u64) -> Option<u64> {
        // A fault would queue task work, which keeps a deferred call from ever running.
        (!self.is_uncached(address, 8)).then(|| uaccess::read(address).ok())?
    }
}

/// The caller's memory, in which the cached mappings of some files count as uncached.
struct Cached(fn(&FileRef) -> bool);

impl AddressSpace for Cached {
    fn is_uncached(&self, address: u64, len: u64) -> bool {
        uncached::cached_files(address, len).any(|file| self.0(&file))
    }

    fn word(&self, address: u64) -> Option<u64> {
        OwnMemory.word(address)
    }
}

/// An access that fails at home, as one beyond the end of the file does, is repeated there too, so
/// that the process gets the kernel's own signal.
fn trap(trap: &mut Trap) -> Result {
    emulate(trap).or_else(|errno| {
        log::debug!("thread {}: cannot emulate {:02x?}: {errno}", trap.thread, trap.code);
        return_home(Need::Required).then_some(()).ok_or(errno)
    })
}

/// If another thread has changed the mapping since the fault, the instruction is left to run again.
fn emulate(trap: &mut Trap) -> Result {
    let Some(location) = uncached::locate(trap.address) else { return Ok(()) };
    let mut registers = Registers { general: trap.general, ip: trap.ip, flags: trap.flags };
    let code = trap.code.get(..trap.code_len.into()).unwrap_or_default();
    let instruction = Instruction::decode(code, &registers)
        .filter(|it| it.address == trap.address)
        .ok_or(Errno::EOPNOTSUPP)?;
    let access = instruction.access(location.offset, &registers).ok_or(Errno::EOPNOTSUPP)?;
    let stores = access.update != Update::Load;
    if location.flags & if stores { vm_flags::WRITE } else { ACCESSIBLE } == 0 {
        return Ok(());
    }
    let file = location.file.uncached_ops().ok_or(Errno::EIO)?;
    let prefers_home = file.is_over_budget()
        || takes_ownership(&access, trap.thread)
        || file.job_reads_stores() && reads_stores();
    if prefers_home && return_home(Need::Optional) {
        return Ok(());
    }
    if stores {
        // The store may release a lock, whose next holder must see the stores to cached mappings.
        client::flush_writes()?;
    }
    instruction.complete(file.access(access.encode())?, &mut registers);
    (trap.general, trap.ip, trap.flags) = (registers.general, registers.ip, registers.flags);
    Ok(())
}

/// Whether the caller has a read-only mapping whose pages each of its accesses discards.
#[inline(never)]
fn reads_stores() -> bool {
    let mappings = Mm::current().and_then(|mm| mm.vmas(VMAS_MAX).ok()).unwrap_or_default();
    let shared = mappings.iter().filter(|it| it.flags & vm_flags::MAYSHARE != 0);
    shared.filter_map(|it| it.file.as_ref()?.uncached_ops()).any(|it| it.reads_stores())
}

/// Whether the access looks like the locking of a robust or priority-inheriting mutex. These work
/// only if their owner runs on the kernel that has the waiters.
fn takes_ownership(access: &Access, thread: u32) -> bool {
    const FUTEX_WAITERS_AND_OWNER_DIED: u64 = 0xc000_0000;
    let owner = |word: u64| word & !FUTEX_WAITERS_AND_OWNER_DIED;
    matches!(access.update, Update::CompareSwap(expected) if owner(expected) == 0)
        && owner(access.operand) == u64::from(thread)
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    Optional,
    Required,
}

/// Has the caller's tree migrate home before the caller runs again. False if it cannot.
pub(super) fn return_home(need: Need) -> bool {
    !vfork::keeps_caller_away()
        && calling_program()
            .is_some_and(|(_, home)| homeward::request_return(Return { home, need }))
}

struct Return {
    home: Slot,
    need: Need,
}

impl ReturnReason for Return {
    /// The two keys below those of held system calls.
    fn key(&self) -> u64 {
        match self.need {
            Need::Optional => u64::MAX - 2,
            Need::Required => u64::MAX - 3,
        }
    }

    fn processes(&self) -> Result<Vec<Task>> {
        collected([root_of_tree().map(|(root, _)| root)])
    }

    fn takes_whole_tree(&self) -> bool {
        true
    }

    fn is_optional(&self) -> bool {
        self.need == Need::Optional
    }

    fn is_patient(&self) -> bool {
        self.need == Need::Required
    }

    fn report(&self, process: GlobalPid, goes: bool) {
        if goes {
            events::process(process, ProcessEvent::MappingAtHome, self.home, 0);
        } else if self.need == Need::Required {
            events::process(process, ProcessEvent::MappingRefused, self.home, 0);
        }
    }
}
