//! Counts the events that this daemon has logged, for its metrics.

use holon_api::rows::EventRow;
use holon_api::EventKind;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{exponential_buckets, Histogram};

/// The totals since the daemon's start. A clone shares them.
#[derive(Clone)]
pub(crate) struct EventTotals {
    pub(crate) by_type: Family<[(&'static str, String); 1], Counter>,
    /// The downtime of the migrations that started on this node, in seconds.
    pub(crate) downtime: Histogram,
}

impl Default for EventTotals {
    fn default() -> Self {
        let totals = Self {
            by_type: Family::default(),
            downtime: Histogram::new(exponential_buckets(0.001, 2.0, 15)),
        };
        // Prometheus sees no increase in a series that starts with its first event.
        for kind in EventKind::ALL {
            drop(totals.by_type.get_or_create(&[("type", kind.name().into())]));
        }
        totals
    }
}

impl EventTotals {
    pub(super) fn count(&self, event: &EventRow) {
        self.by_type.get_or_create(&[("type", event.kind.clone())]).inc();
        if let Some(us) = event.freeze_us.filter(|_| event.kind == EventKind::MigrateDone.name()) {
            self.downtime.observe(us as f64 / 1e6);
        }
    }
}
