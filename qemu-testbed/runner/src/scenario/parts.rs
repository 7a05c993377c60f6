//! Single areas of the module, tested from inside the guests by programs of `kernel-mod/tests`.

use anyhow::{ensure, Result};

use super::cluster::{eventually, Cluster, PROGRAMS, SOON};
use super::holders::rots;
use super::swaps::{holds_nothing, lend_much, lend_on, recall};
use crate::{build, ui};

/// Where `holon-filetest agent` listens: over the cluster's own network.
const AGENT: &str = "10.77.0.1:7799";

/// Where the module with its self-tests is put.
pub(super) const SELFTEST: &str = "/root/holon-selftest.ko";

/// Of programs that take minutes, on the slowest host: a task that faults for ever is to be a
/// failure.
const TEST_MAX_S: u32 = 3_000;

/// Remote files: pipes, terminals and the rest, from a program's point of view.
pub(crate) fn files(cluster: &mut Cluster) -> Result<()> {
    let agent = format!("systemd-run -q --unit filetest {PROGRAMS}/holon-filetest agent 7799");
    cluster.sh(1, &agent)?;
    eventually("the agent to listen", SOON, || {
        let listens = cluster.capture(1, "ss -Hltn 'sport = :7799' | grep -q LISTEN")?;
        Ok(listens.status.success().then_some(()))
    })?;
    let tested = cluster.sh(2, &format!("{PROGRAMS}/holon-filetest test {AGENT}"));
    cluster.sh(1, "systemctl stop filetest")?;
    let said = tested?;
    ensure!(said.lines().any(|line| line.starts_with("ok ")), "no case ran: {said}");
    Ok(())
}

/// Far memory: content after faults, stream, fork, mremap, munmap, discard, mprotect and exit in
/// the middle, with answers lost and with a dead source. Needs a module of its own for a while.
pub(crate) fn memory(cluster: &mut Cluster) -> Result<()> {
    cluster.push(3, &build::selftest_module()?, SELFTEST)?;
    cluster.sh(3, "systemctl stop holond && rmmod holon")?;
    cluster.sees_up(1, 2)?;
    let memtest = format!("timeout {TEST_MAX_S} {PROGRAMS}/memtest loop");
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

/// Shows where a memory test program has spent its time.
fn note_slow_cases(output: &str) {
    output.lines().filter_map(|line| line.strip_prefix("slow: ")).for_each(ui::note);
}

/// Swapped pages: whatever a process, its kernel and others may do with its memory, each with the
/// content checked; then the same while one allocation after the other fails; then what becomes of
/// pages that rot where they lie.
pub(crate) fn swapped(cluster: &mut Cluster) -> Result<()> {
    lend_on(cluster, &[2, 3])?;
    lend_much(cluster)?;
    let tested = swaptest(cluster, "all");
    recall(cluster)?;
    tested?;
    cluster.push(1, &build::selftest_module()?, SELFTEST)?;
    reload(cluster, 1, &format!("insmod {SELFTEST}"))?;
    lend_much(cluster)?;
    let tested = swaptest(cluster, "fails");
    recall(cluster)?;
    holds_nothing(cluster, 2)?;
    holds_nothing(cluster, 3)?;
    let tested = tested.and_then(|()| rots(cluster)).and_then(|()| holds_nothing(cluster, 1));
    let reloaded = reload(cluster, 1, "modprobe holon");
    tested.and(reloaded)
}

fn swaptest(cluster: &Cluster, what: &str) -> Result<()> {
    let line = format!("timeout {TEST_MAX_S} {PROGRAMS}/swaptest {what}");
    let said = cluster.capture(1, &line)?;
    let (text, more) =
        (String::from_utf8_lossy(&said.stdout), String::from_utf8_lossy(&said.stderr));
    ensure!(
        said.status.success() && !text.contains("FAIL"),
        "swaptest {what}: {}: {text}{more}",
        said.status
    );
    note_slow_cases(&text);
    Ok(())
}

/// Unloads a node's module, loads one with the command `load`, and waits until all nodes are up.
pub(super) fn reload(cluster: &Cluster, node: usize, load: &str) -> Result<()> {
    cluster.sh(node, &reload_command(load))?;
    (1..=cluster.len()).try_for_each(|node| cluster.sees_up(node, cluster.len()))
}

/// The daemon is started even after a failure, so that the node can be cleaned up and inspected.
fn reload_command(load: &str) -> String {
    format!(
        "systemctl stop holond && rmmod holon && {load}; status=$?; \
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
            let output = Command::new("sh").arg("-c").arg(mocks + &reload_command(load)).output()?;
            assert_eq!(output.stdout, b"stop\nstart\n");
            assert_eq!(output.status.success(), is_ok);
        }
        Ok(())
    }
}
