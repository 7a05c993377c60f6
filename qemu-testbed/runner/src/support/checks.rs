//! Checks that no guest kernel has printed a warning, and that the module has leaked nothing.

use std::time::Duration;

use anyhow::{bail, Result};

use super::cluster::Cluster;
use super::module::{AWAIT_INITS, UNLOAD};
use crate::node::console;

/// Messages that a healthy kernel never prints.
const KERNEL_SIGNS: &[&str] = &[
    "WARNING:",
    "BUG:",
    // Slab debugging ends each report with the repair that it has made.
    "] FIX ",
    "Redzone overwritten",
    "Poison overwritten",
    "Oops",
    "Kernel panic",
    "general protection",
    "kernel NULL pointer",
    "Bad page",
    "Bad rss-counter",
    "possible circular locking",
    "inconsistent lock state",
    "blocked for more than",
    "blocked in I/O wait for more than",
    "soft lockup",
    "rcu: INFO",
    "refcount_t:",
    "list_add corruption",
    "list_del corruption",
    "kernel BUG at",
];

/// Messages that the module prints after a failed assertion or a leak. It has no other way to
/// report what it finds while it unloads, so a test below checks that these still match its source.
const MODULE_SIGNS: &[&str] = &[
    "module is poisoned",
    "objects are still in use",
    "still referenced by messages at unload",
    "cannot release the device page pool",
];

/// Stops a node's kernel from reporting hung tasks during a fault that has to block some, or
/// restores its earlier setting.
pub(crate) fn allow_hung_tasks(cluster: &Cluster, node: usize, is_allowed: bool) -> Result<()> {
    const TIMEOUT: &str = "/proc/sys/kernel/hung_task_timeout_secs";
    const SAVED: &str = "/run/testbed-hung-task-timeout";
    let line = match is_allowed {
        true => format!("{{ [ -e {SAVED} ] || cat {TIMEOUT} >{SAVED}; }} && echo 0 >{TIMEOUT}"),
        false => format!("! [ -e {SAVED} ] || {{ cat {SAVED} >{TIMEOUT} && rm {SAVED}; }}"),
    };
    cluster.sh(node, &line).map(drop)
}

/// Ends all jobs and unloads the module on every node, and checks the consoles before and after.
pub(crate) fn clean(cluster: &mut Cluster) -> Result<()> {
    consoles(cluster)?;
    for node in 1..=cluster.len() {
        // Signalling a job that is already ending fails. `unload` shows whether anything is left.
        let kill = "clusterctl job list -o json | jq -r '.items[].job' | \
                    xargs -r -n 1 clusterctl job kill";
        cluster.capture(node, &format!("{kill}; {AWAIT_INITS}"))?;
    }
    for node in 1..=cluster.len() {
        unload(cluster, node)?;
    }
    consoles(cluster)
}

/// A guest whose kernel panics never ends the command, and no watchdog covers this check.
const UNLOAD_MAX: Duration = Duration::from_secs(240);

fn unload(cluster: &mut Cluster, node: usize) -> Result<()> {
    let line = format!(
        "systemctl stop holond && cat /proc/sys/holon/held && {UNLOAD} && \
         ! test -e /dev/holon && ! test -e /proc/sys/holon"
    );
    let output = cluster.capture_within(node, &line, UNLOAD_MAX)?;
    if output.status.success() {
        return Ok(());
    }
    // A guest that has panicked would not answer the next command either.
    consoles(cluster)?;
    // For the report: the module's reference count, remaining processes, and users of the device.
    let users = cluster.capture(
        node,
        "lsmod | grep -w holon; ps -eo pid,ppid,stat,wchan:20,args | grep -v '\\]$' | tail -n 40; \
         find /proc/[0-9]*/fd -lname /dev/holon -o -lname 'anon_inode:*holon*' 2>/dev/null",
    )?;
    bail!(
        "node{node}: the module does not unload: {}{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
        String::from_utf8_lossy(&users.stdout)
    )
}

fn is_sign(line: &str) -> bool {
    KERNEL_SIGNS.iter().chain(MODULE_SIGNS).any(|sign| line.contains(sign))
}

/// Checks only the consoles.
pub(crate) fn consoles(cluster: &mut Cluster) -> Result<()> {
    let config = &cluster.instance().config;
    for node in 1..=config.nodes {
        let log = console::read(&config.file(node, "serial.log"))?;
        let mut lines = console::significant_lines(&log);
        if let Some(line) = lines.find(|line| is_sign(line)) {
            bail!("node{node}'s kernel printed: {}", line.trim());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::{place, process};

    #[test]
    fn the_module_still_prints_the_messages_that_are_searched_for() {
        // load-killed counts the last one.
        for sign in MODULE_SIGNS.iter().chain(&["cannot load: "]) {
            let mut grep = Command::new("grep");
            grep.current_dir(place::repo().join("kernel-mod"));
            let found = process::output(grep.args(["-rqF", sign, "src", "kapi/src"]));
            assert!(found.is_ok(), "the module no longer prints {sign:?}; update the testbed");
        }
    }

    #[test]
    fn both_reports_of_a_hung_task_are_found() {
        assert!(is_sign("INFO: task umount:812 blocked for more than 120 seconds."));
        assert!(is_sign("INFO: task sync:907 blocked in I/O wait for more than 120 seconds."));
        assert!(!is_sign("drbd data: susp-io( no -> quorum )"));
    }
}
