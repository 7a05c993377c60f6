//! The measurements of the load balancer. The ioctl needs CAP_SYS_ADMIN.

use zerocopy::{FromBytes, Immutable, IntoBytes, KnownLayout};

use crate::number::iowr;

/// Samples the node and the processes of its balanced jobs.
pub const LOAD_LIST: u32 = iowr::<LoadList>(0x52);
/// The most entries that one call returns.
pub const LOAD_ENTRIES_MAX: u32 = 65_536;

/// `LOAD_LIST`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, FromBytes, IntoBytes, Immutable, KnownLayout)]
pub struct LoadList {
    /// Address of [`ProcessLoad`] entries.
    pub entries: u64,
    /// Room, in entries.
    pub count_max: u32,
    /// Out: entries that exist, which may be more than were written.
    pub count: u32,
    /// Out: online CPUs.
    pub cpus: u32,
    /// Out: threads of all programs except the caller's that run or wait for a CPU.
    pub runnable: u32,
    /// Out: time that the CPUs have not been idle, summed over all of them.
    pub busy_ns: u64,
}

/// One process. The counters are cumulative, and cover all its threads.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, FromBytes, IntoBytes, Immutable, KnownLayout)]
pub struct ProcessLoad {
    /// Job number.
    pub job: u32,
    /// PID inside the job. The job's init is listed too.
    pub pid: u32,
    /// The PID of its parent on this node.
    pub parent: u32,
    /// Its PID in the caller's namespace.
    pub host_pid: u32,
    /// Its threads.
    pub threads: u32,
    /// 0 if it runs here, and otherwise `ROLE_SURROGATE` or `ROLE_RESTORING`.
    pub role: u32,
    /// Time on a CPU.
    pub run_ns: u64,
    /// Time that its live threads have waited for a CPU. A wait counts when it has ended.
    pub delay_ns: u64,
    /// Read and write system calls of its live threads.
    pub io_calls: u64,
    /// File requests to other nodes since it was first sampled, including those of descendants
    /// that have not been sampled.
    pub requests: u64,
    /// Time in faults on pages that were swapped to other nodes, counted in the same way.
    pub swap_wait_ns: u64,
    /// Its anonymous and shared pages, including those on other nodes.
    pub pages: u64,
    /// Its name.
    pub comm: [u8; 16],
}

const _: () = {
    assert!(size_of::<LoadList>() == 32);
    assert!(size_of::<ProcessLoad>() == 88);
};
