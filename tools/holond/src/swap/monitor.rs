//! Tracks paging rates and the processes with remote pages, and reports lost pages.

use super::blast::{self, Named};
use super::{loss, scope, Swap};
use crate::kernel::event::Lost;
use crate::kernel::Device;
use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Paging rates and the names of processes with remote pages, updated on each tick.
#[derive(Default)]
pub(crate) struct Memory(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    /// What there was so far, and when that was.
    counted: Option<(Instant, Counts)>,
    rates: Rates,
    /// Who has pages elsewhere, by number here: to be named when it has died of their loss.
    names: HashMap<u32, Named>,
    /// When that was found out.
    named: Option<Instant>,
    /// Whose loss was told lately.
    told: HashMap<u32, Instant>,
}

/// Since the module was loaded: faults, pages that went, pages that came back.
type Counts = [u64; 3];
/// The same, per second.
type Rates = [f64; 3];

fn rates(before: Counts, now: Counts, seconds: f64) -> Rates {
    let seconds = seconds.max(0.001);
    // A module that was loaded anew counts from zero. Far below 2^53 in any second.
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

/// How often it is found out who has pages elsewhere: it takes a look at each of them, on a node
/// that is short of memory. Who came since then is asked for its name when it has lost a page.
const NAMES_PAUSE: Duration = Duration::from_secs(10);

/// Looks at this node's remote memory; each second.
pub(crate) fn tick(swap: &Swap) {
    let Some(status) = swap.node.device.as_ref().and_then(|device| device.memory().ok()) else {
        return;
    };
    let now = Instant::now();
    let named = swap.memory.inner().named;
    let is_due = named.is_none_or(|at| now.duration_since(at) >= NAMES_PAUSE);
    // The first that has pages elsewhere is named at once: before that nothing is found out.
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
        inner.names = names.into_iter().map(|(pid, (named, _))| (pid, named)).collect();
    }
}

/// How often it is counted what has not come home yet.
const HOME_PAUSE: Duration = Duration::from_millis(250);

/// Brings this node's memory home, as far as that is done in time; the pages that are not.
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

/// A process that keeps touching what it lost is told of so often.
const TELL_PAUSE: Duration = Duration::from_secs(10);

/// Memory was lost: tells whose.
pub(crate) fn on_lost(swap: &Swap, lost: &Lost) {
    let Some(pid) = lost.pid else {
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

/// The name of a process here that has pages elsewhere, or had lately.
fn name_of(swap: &Swap, pid: u32) -> Named {
    let known = swap.memory.inner().names.get(&pid).cloned();
    known.unwrap_or_else(|| blast::name(&swap.jobs, pid))
}
