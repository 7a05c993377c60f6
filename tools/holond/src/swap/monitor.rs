//! Tracks paging rates and the processes with remote pages, and reports lost pages.

use super::blast::{self, Named};
use super::{loss, scope, Swap};
use crate::job::lost_memory;
use crate::kernel::event::Lost;
use crate::kernel::Device;
use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Paging rates and the names of processes with remote pages, updated on each tick.
#[derive(Default)]
pub(crate) struct Memory(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    /// The previous sample of the counters, and its time.
    counted: Option<(Instant, Counts)>,
    rates: Rates,
    /// The processes with remote pages, by host PID. The names are cached so that a process can
    /// still be named after the loss of a page has killed it.
    names: HashMap<u32, Named>,
    /// The processes in `names` that had exited at the last refresh.
    exited: HashSet<u32>,
    /// When `names` was last refreshed.
    named: Option<Instant>,
    /// The processes whose loss was recently reported, and when.
    told: HashMap<u32, Instant>,
}

impl Inner {
    /// Adds the `current` names. An old name stays until the refresh after its process has exited,
    /// because the module stops listing a process whose pages are lost, and that process may only
    /// access them much later.
    fn refresh_names(
        &mut self,
        current: impl IntoIterator<Item = (u32, Named)>,
        exists: impl Fn(u32) -> bool,
    ) {
        self.names.retain(|pid, _| !self.exited.contains(pid));
        self.names.extend(current);
        self.exited = self.names.keys().copied().filter(|pid| !exists(*pid)).collect();
    }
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
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The interval for refreshing the names of processes with remote pages. It is long because that
/// inspects each of them, on a node that is short of memory. A newer process is looked up when it
/// loses a page.
const NAMES_PAUSE: Duration = Duration::from_secs(10);

/// Samples this node's remote memory. Called once a second.
pub(crate) fn tick(swap: &Swap) {
    let Some(status) = swap.node.device.as_ref().and_then(|device| device.memory().ok()) else {
        return;
    };
    let now = Instant::now();
    let named = swap.memory.inner().named;
    let is_due = named.is_none_or(|at| now.duration_since(at) >= NAMES_PAUSE);
    // Clear the time while nothing is swapped, so that the first process is named at once.
    let found = match status.swapped {
        0 => Some((None, HashMap::new())),
        _ if is_due => Some((Some(now), blast::names(&swap.jobs, None))),
        _ => None,
    };
    let mut inner = swap.memory.inner();
    let counts = [status.faults, status.evicted, status.fetched];
    if let Some((at, before)) = inner.counted {
        inner.rates = rates(before, counts, now.duration_since(at).as_secs_f64());
    }
    inner.counted = Some((now, counts));
    if let Some((named, names)) = found {
        inner.named = named;
        let names = names.into_iter().map(|(pid, (named, _))| (pid, named));
        inner.refresh_names(names, |pid| Path::new(&format!("/proc/{pid}")).exists());
    }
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
    let Some(pid) = lost.pid else {
        if let Some(source) = lost.slot {
            lost_memory::source_lost(&swap.jobs, source);
        }
        return loss::note_lost(&swap.jobs, &Named::default(), lost.slot, lost.text().into());
    };
    {
        let mut inner = swap.memory.inner();
        inner.told.retain(|_, at| at.elapsed() < TELL_PAUSE);
        if inner.told.insert(pid, Instant::now()).is_some() {
            return;
        }
    }
    let named = name_of(swap, pid);
    let reason = format!("{}: {}", named.text(pid), lost.text());
    loss::note_lost(&swap.jobs, &named, lost.slot, reason);
}

/// The name of a local process that has remote pages, or recently had some.
fn name_of(swap: &Swap, pid: u32) -> Named {
    let known = swap.memory.inner().names.get(&pid).cloned();
    known.unwrap_or_else(|| blast::name(&swap.jobs, pid))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_outlives_its_process_by_one_refresh() {
        let mut inner = Inner::default();
        inner.refresh_names([(7, Named::default())], |_| true);
        for exists in [true, true, false] {
            inner.refresh_names([], |_| exists);
            assert!(inner.names.contains_key(&7));
        }
        inner.refresh_names([], |_| false);
        assert!(inner.names.is_empty() && inner.exited.is_empty());
    }
}
