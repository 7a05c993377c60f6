//! Publishes the migration statistics under `/proc/sys/holon/moves`.

use kapi::{sysctl::Table, Result};
use sched_migrate::mover::Stats;

use crate::base::stats::{counters_of, directory};

counters_of! {
    static ALL;
    /// Copies the statistics of the state machines to the counters.
    pub(super) fn publish(Stats) {
        started => c"started",
        offered => c"offered",
        offers_refused => c"refused",
        refused_cordoned => c"refused_cordoned",
        refused_full => c"refused_full",
        refused_version => c"refused_version",
        released => c"came",
        left => c"left",
        stayed => c"stayed",
        swaps_won => c"swaps_won",
        swaps_lost => c"swaps_lost",
        reclaimed => c"reclaimed",
        reclaim_lost => c"reclaim_lost",
        aborted_early => c"aborted_early",
        stale => c"stale",
    }
}

/// Registers the table.
pub(crate) fn table() -> Result<Table> {
    directory(c"holon/moves", ALL.iter(), &[])
}
