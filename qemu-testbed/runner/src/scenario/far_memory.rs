//! Runs `memtest` of `kernel-mod/tests/memory`, which tests post-copy paging on one node.

use anyhow::{ensure, Result};

use crate::build;
use crate::support::cluster::{Cluster, PROGRAMS};
use crate::support::module::{
    failing_allocations, note_slow_cases, AWAIT_INITS, SELFTEST, TEST_MAX_S, UNLOAD,
};

/// Checks memory after faults, streaming, fork, mremap, munmap, discard, mprotect and exit, also
/// with lost replies and a dead source. node3 runs the self-test module meanwhile.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    cluster.push(3, &build::selftest_module()?, SELFTEST)?;
    cluster.sh(3, &format!("{AWAIT_INITS}; systemctl stop holond && {UNLOAD}"))?;
    cluster.sees_up(1, 2)?;
    let failing = failing_allocations(cluster);
    let memtest = format!("{failing} timeout {TEST_MAX_S} {PROGRAMS}/memtest loop");
    let tested = cluster.sh(3, &format!("insmod {SELFTEST} && {memtest} && rmmod holon"));
    if tested.is_ok() {
        cluster.sh(3, "systemctl start holond")?;
        cluster.sees_up(1, 3)?;
        cluster.sees_up(3, 3)?;
    }
    let said = tested?;
    ensure!(!said.contains("FAIL"), "{said}");
    note_slow_cases(&said);
    Ok(())
}
