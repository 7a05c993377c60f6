//! Enumerates the processes whose pages may be swapped out, according to `swap/scope`.

use alloc::vec::Vec;

use kapi::{
    mm::evict::{Process, Processes, WeakMm},
    Result,
};

use super::sysctls::{self, Scope};

/// The maximum number of processes to enumerate.
const PROCESSES_MAX: usize = 4096;
/// The maximum number of jobs to recognize.
const JOBS_MAX: usize = 256;

/// The buffers for the enumeration, which are preallocated because it runs under memory pressure.
pub(super) struct EligibleProcesses {
    processes: Processes,
    jobs: Vec<u64>,
}

impl EligibleProcesses {
    pub(super) fn new() -> Result<Self> {
        let mut jobs = Vec::new();
        jobs.try_reserve_exact(JOBS_MAX)?;
        Ok(Self { processes: Processes::new(PROCESSES_MAX)?, jobs })
    }

    /// Passes each process whose pages may be evicted to `take`, with its job (zero for none). This
    /// includes the memory that migrated processes have left here. A process may be passed twice.
    pub(super) fn for_each(&mut self, mut take: impl FnMut(Process, u64)) -> Result {
        let scope = sysctls::scope();
        if scope == Scope::None {
            return Ok(());
        }
        let daemon = crate::base::daemon::pid();
        let Self { processes, jobs } = self;
        crate::job::list_pid_namespaces(jobs);
        let mut offer = |process: Process| {
            let job = if jobs.contains(&process.ns) { process.ns } else { 0 };
            let is_wanted = match scope {
                Scope::None => false,
                Scope::Jobs => job != 0,
                Scope::All => true,
            };
            if is_wanted && Some(process.pid) != daemon {
                take(process, job);
            }
        };
        processes.for_each(&mut offer)?;
        crate::postcopy::address_space::each_swappable_source(offer)
    }
}

pub(super) fn is_same_mm(one: &WeakMm, other: &WeakMm) -> bool {
    one.id() == other.id()
}
