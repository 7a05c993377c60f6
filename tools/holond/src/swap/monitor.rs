//! Tracks paging rates, and reports lost pages.

use super::blast::Named;
use super::{loss, scope, Swap};
use crate::job::lifecycle::lost_memory;
use crate::kernel::event::Lost;
use crate::kernel::Device;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// The paging rates, which each tick updates, and the recent reports of lost pages.
#[derive(Default)]
pub(crate) struct Memory(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    /// The previous sample of the counters, and its time.
    counted: Option<(Instant, Counts)>,
    rates: Rates,
    /// The processes whose loss was recently reported, and when.
    told: HashMap<u32, Instant>,
}

/// The numbers of faults, evicted pages and fetched pages since the module was loaded.
type Counts = [u64; 3];
/// The [`Counts`] per second.
type Rates = [f64; 3];

fn rates(before: Counts, now: Counts, seconds: f64) -> Rates {
    let seconds = seconds.max(0.001);
    // A reloaded module counts from zero. The difference is far below 2^53, so the cast is exact.
    std::array::from_fn(|at| now[at].saturating_sub(before[at]) as f64 / seconds)
}

impl Memory {
    pub(super) fn rates(&self) -> Rates {
        self.inner().rates
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }
}

/// Samples this node's remote memory. Called once a second.
pub(crate) fn tick(swap: &Swap) {
    let Some(status) = swap.node.device.as_ref().and_then(|device| device.memory().ok()) else {
        return;
    };
    let now = Instant::now();
    let mut inner = swap.memory.inner();
    let counts = [status.faults, status.evicted, status.fetched];
    if let Some((at, before)) = inner.counted {
        inner.rates = rates(before, counts, now.duration_since(at).as_secs_f64());
    }
    inner.counted = Some((now, counts));
}

/// The interval for polling the number of pages that are still remote.
const HOME_PAUSE: Duration = Duration::from_millis(250);

/// Fetches this node's remote pages back until `end`. Returns the number that are still remote.
pub(crate) fn bring_home(device: &Device, end: Instant) -> u64 {
    let left = || device.memory().map_or(0, |status| status.swapped);
    if left() != 0 {
        scope::close();
        Device::set_knobs(&[("recall", 1)]);
    }
    while left() != 0 && Instant::now() < end {
        std::thread::sleep(HOME_PAUSE);
    }
    left()
}

/// The shortest interval between two reports about a process that keeps accessing lost pages.
const TELL_PAUSE: Duration = Duration::from_secs(10);

/// Reports a loss of memory, with the affected process if it is known.
pub(crate) fn on_lost(swap: &Swap, lost: &Lost) {
    let Some(access) = &lost.access else {
        return loss::note_lost(&swap.jobs, &Named::default(), lost.slot, lost.text().into());
    };
    if let Some(process) = access.process.filter(|_| access.is_own) {
        lost_memory::record(&swap.jobs, process);
    }
    {
        let mut inner = swap.memory.inner();
        inner.told.retain(|_, at| at.elapsed() < TELL_PAUSE);
        if inner.told.insert(access.pid, Instant::now()).is_some() {
            return;
        }
    }
    let named = Named { process: access.process, command: format!("[{}]", access.name) };
    let reason = format!("{}: {}", named.text(access.pid), lost.text());
    loss::note_lost(&swap.jobs, &named, lost.slot, reason);
}
