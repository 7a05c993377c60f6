//! Confines guests to cores of the host, so that they do not compete for CPU time.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::{fmt, fs};

use anyhow::{Context, Result};
use rustix::io::Errno;
use rustix::process::Pid;
use rustix::thread::{sched_getaffinity, sched_setaffinity, CpuSet};

use super::client::Instance;

/// The guests are pinned until this is dropped.
pub(crate) struct Pinned {
    /// The QEMU process and the core of each node.
    nodes: Vec<(Pid, usize)>,
    /// The cores that the testbed may use.
    allowed: CpuSet,
}

impl Pinned {
    /// Gives each node one core. If there are too few, the last nodes share the last core.
    pub(crate) fn one_core_per_node(instance: &mut Instance) -> Result<Self> {
        let allowed = sched_getaffinity(None)?;
        let cores: Vec<_> = (0..CpuSet::MAX_CPU).filter(|core| allowed.is_set(*core)).collect();
        let supervisor = instance.status()?.supervisor_pid;
        let mut pinned = Self { nodes: Vec::new(), allowed };
        for node in 1..=instance.config.nodes {
            let core = *cores.get(node - 1).or(cores.last()).context("the host has no core")?;
            let qemu = child_using(supervisor, &instance.config.file(node, "qcow2"))
                .with_context(|| format!("cannot find the QEMU process of node{node}"))?;
            pinned.nodes.push((qemu, core));
            let mut only = CpuSet::new();
            only.set(core);
            confine(qemu, &only)
                .with_context(|| format!("cannot pin node{node} to core {core}"))?;
        }
        Ok(pinned)
    }
}

impl fmt::Display for Pinned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = (1..).zip(&self.nodes);
        let parts = nodes.map(|(node, (_, core))| format!("node{node} to core {core}"));
        f.write_str(&parts.collect::<Vec<_>>().join(", "))
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        for (qemu, _) in &self.nodes {
            // This fails only if the guest has exited.
            let _ = confine(*qemu, &self.allowed);
        }
    }
}

/// The numeric entries of a directory in `/proc`.
fn ids(dir: &str) -> impl Iterator<Item = Pid> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?))
}

/// The child of `parent` whose command line names this file.
fn child_using(parent: u32, file: &Path) -> Option<Pid> {
    let (line, name) = (format!("\nPPid:\t{parent}\n"), file.as_os_str().as_bytes());
    ids("/proc").find(|pid| {
        let path = |entry| format!("/proc/{}/{entry}", pid.as_raw_nonzero());
        fs::read_to_string(path("status")).is_ok_and(|status| status.contains(&line))
            && fs::read(path("cmdline")).is_ok_and(|it| it.windows(name.len()).any(|it| it == name))
    })
}

/// Sets the affinity of all threads of a process.
fn confine(process: Pid, cores: &CpuSet) -> Result<(), Errno> {
    ids(&format!("/proc/{}/task", process.as_raw_nonzero())).try_for_each(|thread| {
        // QEMU's I/O threads come and go.
        match sched_setaffinity(Some(thread), cores) {
            Err(Errno::SRCH) => Ok(()),
            result => result,
        }
    })
}
