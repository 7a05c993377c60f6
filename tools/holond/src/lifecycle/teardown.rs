//! Cleanup without a running daemon: after it has stopped, and when Holon is removed from a
//! machine.

use crate::cluster::record::JobRecord;
use crate::cluster::table::store;
use crate::host::cgroup::{self, Instance};
use crate::host::systemd;
use crate::job::lifecycle::logout;
use crate::kernel::module;
use crate::{volume, wireguard};
use anyhow::{ensure, Context, Result};
use std::collections::HashMap;
use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

/// The sysctl that lists what keeps the module in use.
const HELD: &str = "/proc/sys/holon/held";
/// How long to wait for a killed init. One without processes normally exits at once.
const INIT_TIME: Duration = Duration::from_secs(10);

/// The jobs that still have processes on this node, according to their cgroups.
pub(crate) struct Remaining {
    records: HashMap<u32, JobRecord>,
    busy: Vec<Instance>,
}

impl Remaining {
    pub(crate) fn look() -> Self {
        let records = store::read().into_iter().map(|record| (record.job, record)).collect();
        // The init counts as one process. A cgroup that cannot be read is assumed to be busy.
        let is_busy = |i: &Instance| cgroup::processes(*i).map_or(true, |found| found.len() > 1);
        Self { records, busy: cgroup::instances().into_iter().filter(is_busy).collect() }
    }

    /// A list of the jobs for a message, or `None` if there are none.
    pub(crate) fn names(&self) -> Option<String> {
        let name = |instance: &Instance| match self.records.get(&instance.job) {
            Some(record) => format!("job {} of {}", instance.job, record.account.name),
            None => format!("job {}", instance.job),
        };
        let names = self.busy.iter().map(name).collect::<Vec<_>>().join(", ");
        (!names.is_empty()).then_some(names)
    }
}

/// Removes the tracefs instances with which release 0.3.0 has followed writes. An upgrade replaces
/// this program before it stops that daemon. Only for cluster version 10.
fn remove_write_traces() {
    for entry in fs::read_dir("/sys/kernel/tracing/instances").into_iter().flatten().flatten() {
        if entry.file_name().as_encoded_bytes().starts_with(b"holon-writes-") {
            let _ = fs::remove_dir(entry.path());
        }
    }
}

/// Runs after the daemon has stopped: logs what keeps running, or unloads the module at shutdown.
pub fn ended() -> Result<()> {
    remove_write_traces();
    if let Some(names) = Remaining::look().names() {
        log::warn!("still running without holond: {names}");
    }
    if systemd::is_shutting_down() {
        volume::shut_down();
        // Unload while the network is still up, so that the peers are notified.
        return unload().and_then(|()| wireguard::take_down());
    }
    if module::is_loaded() {
        log::info!(
            "the module stays loaded and connected to the other nodes; `rmmod holon` disconnects it"
        );
    }
    Ok(())
}

/// Stops Holon on this machine and unloads the module, unless jobs are still running.
pub fn leave() -> Result<()> {
    let ensure_idle = || {
        let names = Remaining::look().names();
        ensure!(
            names.is_none(),
            "jobs are still running here: {}; move them with `clusterctl drain`, or end them with \
             `clusterctl job kill`",
            names.unwrap_or_default()
        );
        Ok(())
    };
    ensure_idle()?;
    let busy = volume::unmount_repairs(|line| log::info!("{line}")).join(", ");
    ensure!(busy.is_empty(), "{busy} is in use; end its repair with `clusterctl volume unmount`");
    call("systemctl", &["stop", "holond.service", "holond-shutdown.service"])?;
    ensure_idle()?;
    for instance in cgroup::instances() {
        let _ = cgroup::kill(instance);
        ensure!(
            cgroup::wait_empty(instance, INIT_TIME),
            "the init of job {instance} was killed but has not exited"
        );
        let _ = cgroup::remove(instance);
    }
    logout::release_all();
    volume::shut_down();
    unload()?;
    wireguard::take_down()
}

/// Unloads the module, which notifies the other nodes that this one is leaving.
fn unload() -> Result<()> {
    if !module::is_loaded() {
        return Ok(());
    }
    // The holonfs workers of a job exit shortly after its init.
    call("modprobe", &["--remove", "--wait=2000", "holon"]).with_context(|| {
        let held = fs::read_to_string(HELD).unwrap_or_default();
        format!(
            "the module is in use ({}): run `clusterctl drain` for this node first",
            held.trim()
        )
    })
}

/// Runs a program, which prints its own errors.
pub(crate) fn call(program: &str, args: &[&str]) -> Result<()> {
    let status = Command::new(program).args(args).stdin(Stdio::null()).status();
    let status = status.with_context(|| format!("cannot run {program}"))?;
    ensure!(status.success(), "`{program} {}` failed", args.join(" "));
    Ok(())
}
