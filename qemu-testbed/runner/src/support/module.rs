//! Reloads the kernel module, and supports its test programs.

use anyhow::Result;

use super::cluster::Cluster;
use super::sample::THIRD;
use crate::{build, ui};

/// The path of the self-test module in a guest.
pub(crate) const SELFTEST: &str = "/root/holon-selftest.ko";

/// The timeout of the memory test programs, which turns an endless page fault into a failure.
pub(crate) const TEST_MAX_S: u32 = 3_000;

/// Waits until the daemon has removed the inits of ended jobs, which it does after it has reported
/// their end. It gives up silently, because [`UNLOAD`] shows whether anything is left.
pub(crate) const AWAIT_INITS: &str = "for try in $(seq 100); do \
    compgen -G '/run/holon/jobs/*.pid' >/dev/null || break; sleep 0.1; done";

/// Unloads the module. Like `holond leave`, it allows two seconds for the holonfs workers and the
/// namespaces of a job, which end shortly after its init.
pub(crate) const UNLOAD: &str = "{ for try in $(seq 20); do \
    [ $(</sys/module/holon/refcnt) = 0 ] && break; sleep 0.1; done; rmmod holon; }";

/// Builds the self-test module. For `Scenario::prepared_by`.
pub(crate) fn build_selftest() -> Result<()> {
    build::selftest_module().map(drop)
}

/// The environment with which a memory test program fails the allocations that the seed chooses.
pub(crate) fn failing_allocations(cluster: &Cluster) -> String {
    let numbers = Vec::from_iter(THIRD.of(cluster.seed(), 1..).take(2));
    let (first, second): (u64, u64) = (numbers[0], numbers[1]);
    format!("FAIL_FIRST={first} FAIL_STEP={}", second - first)
}

/// Shows where a memory test program has spent its time.
pub(crate) fn note_slow_cases(output: &str) {
    output.lines().filter_map(|line| line.strip_prefix("slow: ")).for_each(ui::note);
}

/// Whether `check` must be skipped, because one of these nodes has the fallback `word`. Prints a
/// note if so.
pub(crate) fn skips(cluster: &Cluster, nodes: &[usize], word: &str, check: &str) -> Result<bool> {
    for &node in nodes {
        let words = cluster.sh(node, "cat /proc/sys/holon/fallbacks")?;
        if words.split_whitespace().any(|it| it == word) {
            ui::note(format!("not checking {check}: node{node} has the fallback {word}"));
            return Ok(true);
        }
    }
    Ok(false)
}

/// Unloads a node's module, loads one with the command `load`, and waits until all nodes are up.
pub(crate) fn reload(cluster: &Cluster, node: usize, load: &str) -> Result<()> {
    cluster.sh(node, &format!("{AWAIT_INITS}; {}", reload_command(UNLOAD, load)))?;
    (1..=cluster.len()).try_for_each(|node| cluster.sees_up(node, cluster.len()))
}

/// The daemon is started even after a failure, so that the node can be cleaned up and inspected.
fn reload_command(unload: &str, load: &str) -> String {
    format!(
        "systemctl stop holond && {unload} && {load}; status=$?; \
         systemctl start holond && exit $status"
    )
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_reload_starts_the_daemon_and_reports_a_failure() -> Result<()> {
        for (rmmod, load, is_ok) in [(":", ":", true), ("false", ":", false), (":", "false", false)]
        {
            let mocks = format!("systemctl() {{ echo $1; }}; rmmod() {{ {rmmod}; }}; ");
            let line = mocks + &reload_command("rmmod holon", load);
            let output = Command::new("sh").arg("-c").arg(line).output()?;
            assert_eq!(output.stdout, b"stop\nstart\n");
            assert_eq!(output.status.success(), is_ok);
        }
        Ok(())
    }
}
