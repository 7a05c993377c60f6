//! Processes on a CPU other than the one they started on: ioctls 0x53 to 0x55 of the device. All
//! require CAP_SYS_ADMIN. Masks are those of `ckpt::cpu::Features`, and this node's is in
//! `/proc/sys/holon/cpu_features`, in decimal.

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use crate::number::{iow, iowr};

/// Takes and fills a [`crate::base::List`] of [`CpuWait`].
pub const CPU_WAITS: u32 = iowr::<crate::base::List>(0x53);
/// Ends a wait. Fails with `ENOENT` if no thread has the ticket any more.
pub const CPU_ANSWER: u32 = iow::<CpuAnswer>(0x54);
/// Reports what the processes of a job on this node may rely on.
pub const CPU_OF_JOB: u32 = iowr::<CpuOfJob>(0x55);

/// Event without a payload: [`CPU_WAITS`] has a new entry.
pub const EV_CPU_WAIT: u32 = 24;

/// The thread has executed an invalid instruction, in a job that has run on different CPUs. It
/// handles signals meanwhile, and keeps its ticket if it comes back to the same instruction.
pub const WAIT_TRAP: u32 = 1;
/// The thread is about to run code whose CPUID instructions have to be replaced first. It handles
/// no signals meanwhile.
pub const WAIT_CODE: u32 = 2;

/// A thread that waits for the daemon. It can be moved, saved and killed.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, FromBytes, IntoBytes, Immutable, KnownLayout)]
pub struct CpuWait {
    /// Identifies the wait.
    pub ticket: u64,
    /// The features that the process may rely on.
    pub relies: u64,
    /// The features of this node that it must not learn of.
    pub hidden: u64,
    /// The address of the instruction, or of the new code.
    pub start: u64,
    /// The length of the new code. 0 stands for the whole address space.
    pub len: u64,
    /// Job number.
    pub job: u32,
    /// The PID of the process inside the job.
    pub pid: i32,
    /// The PID of the root of its moved tree. On the job's home, this is `pid`.
    pub root: i32,
    /// The ID of the thread in the initial PID namespace.
    pub host_pid: i32,
    /// `WAIT_*`.
    pub kind: u32,
    /// 0, or the errno with which the thread has failed to apply the previous answer.
    pub error: u32,
    /// The instruction and what follows it.
    pub code: [u8; 15],
    /// The number of bytes of `code` that could be read.
    pub code_len: u8,
}

/// The thread replaces the CPUID instructions at `sites`, and continues. If that fails, it waits
/// again with a new ticket and [`CpuWait::error`].
pub const ANSWER_RUN: u32 = 1;
/// The instruction of a [`WAIT_TRAP`] raises `SIGILL`.
pub const ANSWER_SIGILL: u32 = 2;
/// This node stops hiding features from the job, which may rely on all of them from now on. That
/// ends every [`WAIT_CODE`] of the job, and may keep it from returning to its previous CPU.
pub const ANSWER_REVEAL: u32 = 3;
/// The most `sites` in one answer.
pub const SITES_MAX: usize = 65_536;

/// `CPU_ANSWER`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, FromBytes, IntoBytes, Immutable, KnownLayout)]
pub struct CpuAnswer {
    /// From [`CpuWait`].
    pub ticket: u64,
    /// The address of an array of `u64`. Each is the address of the bytes `0f a2` in a private
    /// mapping, or of `0f 0c`, which replaces them.
    pub sites: u64,
    /// The number of `sites`.
    pub count: u32,
    /// `ANSWER_*`.
    pub answer: u32,
}

/// `CPU_OF_JOB`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, FromBytes, IntoBytes, Immutable, KnownLayout)]
pub struct CpuOfJob {
    /// Job number.
    pub job: u32,
    /// Zero.
    pub reserved: u32,
    /// Out: as in [`CpuWait`].
    pub relies: u64,
    /// Out: as in [`CpuWait`].
    pub hidden: u64,
}

const _: () = {
    assert!(size_of::<CpuWait>() == 80);
    assert!(size_of::<CpuAnswer>() == 24);
    assert!(size_of::<CpuOfJob>() == 24);
};
