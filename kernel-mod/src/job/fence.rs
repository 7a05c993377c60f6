//! Ends restartable jobs without the daemon's help, before other nodes can restart them.

use holon_uapi::base::{JobFence, FENCE_ON};
use kapi::{task::fence::Fence, Errno, Result};
use netproto::{JobId, Slot};

use super::tables::lock;
use crate::{
    base::ioctl::{must_be_zero, read_arg, OpenFile},
    net,
};

/// What ends a job's processes on this node.
pub(crate) enum Fencing {
    /// The job is not restartable.
    Off,
    /// A lapse of this node's lease.
    Home { _fence: Fence },
    /// The end of the session with its home, or a lapse of that node's lease.
    Guest,
}

/// The ioctl `JOB_FENCE`.
pub(crate) fn set(_file: &OpenFile, arg: u64) -> Result<u64> {
    let request: JobFence = read_arg(arg)?;
    must_be_zero(&[request.flags & !FENCE_ON])?;
    net::own_slot().ok_or(Errno::ENOTCONN)?;
    let mut tables = lock()?;
    let job = tables.jobs.get_mut(JobId(request.job))?;
    job.fencing = match request.flags {
        0 => Fencing::Off,
        _ if job.is_away() => Fencing::Guest,
        _ => Fencing::Home { _fence: Fence::new(&job.init, &job.ns, request.lapses)? },
    };
    drop(tables);
    net::lease::jobs_changed();
    Ok(0)
}

/// Kills this node's part of the restartable jobs of another home. Locks the tables.
pub(crate) fn kill_guests(home: Slot) {
    let Ok(tables) = lock() else { return };
    for job in tables.jobs.of_home(home).filter(|job| matches!(job.fencing, Fencing::Guest)) {
        job.address.iter().for_each(|address| address.fence());
        job.init.kill();
        kapi::task::fence::kill_all(&job.ns);
    }
}
