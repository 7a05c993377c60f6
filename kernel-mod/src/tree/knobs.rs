//! The settings in `/proc/sys/holon/tree`.

use core::sync::atomic::{AtomicU64, Ordering};

use kapi::{
    sysctl::{Entry, Table, Value},
    Result,
};
use netproto::Duration;

use super::counters;
use crate::{control::stats::directory, port::net};

/// How long a node may neither acknowledge the recall of a file nor write its pages back, before
/// this home fences the job's file access on that node. Multiplied by `timescale`.
static RECALL_TIMEOUT_MS: AtomicU64 = AtomicU64::new(30_000);
/// Longer than a term, so that a node that is cut off has stopped using its leases by then.
const RECALL_TIMEOUT_MS_MIN: u64 = 1100;

pub(super) fn recall_timeout() -> Duration {
    Duration::from_ms(RECALL_TIMEOUT_MS.load(Ordering::Relaxed)).times(net::timescale().into())
}

/// Registers the settings and the counters.
pub(super) fn table() -> Result<Table> {
    let timeout = Value::Knob(&RECALL_TIMEOUT_MS, RECALL_TIMEOUT_MS_MIN, 3_600_000);
    let more = [
        Entry { name: c"recall_timeout_ms", value: timeout },
        #[cfg(feature = "selftest")]
        Entry { name: c"forged", value: Value::Text(&super::away::selftest::FORGED) },
    ];
    directory(c"holon/tree", counters::ALL.iter().copied(), &more)
}
