//! What a command says to the supervisor and hears back: one JSON object a line each.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{bail, Context, Result};
use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use crate::image::disk::Image;
use crate::node::accelerator::Accelerator;
use crate::place::Key;
use crate::switch::{Faults, LinkReport};

/// Most nodes of an instance; `/etc/hosts` in the guest names as many.
pub(crate) const NODES_MAX: usize = 16;

/// Of a wide node.
pub(crate) const WIDE_CPUS: u32 = 8;
pub(crate) const WIDE_MEMORY_NODES: u32 = 2;

/// What an instance is made of. Written to its folder, so that every command finds it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Config {
    /// The instance's folder.
    pub dir: PathBuf,
    /// Sockets, in a folder whose path is short enough for their addresses.
    pub sockets: PathBuf,
    /// How many nodes.
    pub nodes: usize,
    /// Memory of each in MiB.
    pub mem_mb: u32,
    /// Virtual CPUs of each.
    pub cpus: u32,
    /// A node that has [`WIDE_CPUS`] processors and [`WIDE_MEMORY_NODES`] memory nodes instead.
    pub wide: Option<usize>,
    /// Memory of that one in MiB.
    pub wide_mem_mb: u32,
    /// QEMU's name of the CPU model of each node that does not have the default.
    #[serde(default)]
    pub models: BTreeMap<usize, String>,
    /// What executes the nodes' instructions.
    #[serde(default)]
    pub accelerator: Accelerator,
    /// Whether one host thread may emulate all CPUs of a node.
    #[serde(default)]
    pub may_share_thread: bool,
    /// The plugin that counts the nodes' instructions.
    #[serde(default)]
    pub counter: Option<PathBuf>,
    /// What the switch's dice start from.
    pub seed: u64,
    /// The host's port of each node's sshd.
    pub ssh_ports: Vec<u16>,
    /// What the nodes boot.
    pub image: Image,
    /// The template's folder.
    pub template: PathBuf,
    /// Whether nodes run Holon's daemon, and so form a cluster.
    pub has_holond: bool,
    /// What protects what they say to each other.
    pub encryption: Encryption,
    /// Which jobs are balanced.
    #[serde(default)]
    pub balance: Balance,
    /// Whether node1 has a package, a group and a mount that the others lack.
    #[serde(default)]
    pub are_unlike: bool,
    /// The digest of each package that the nodes have installed, by its name.
    #[serde(default)]
    pub packages: BTreeMap<String, String>,
}

/// Which jobs a cluster balances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Balance {
    /// Only those that ask for it. Tests of a mechanism use this, so that nothing else moves their
    /// processes.
    #[default]
    Asked,
    /// All jobs, with the whole `[balance]` table of a new installation.
    All,
}

/// What protects the nodes' traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Encryption {
    /// No encryption, which is much faster under emulation
    Plain,
    /// WireGuard, as in a real installation
    Wireguard,
}

impl Encryption {
    /// As `nodes.toml` writes it.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::Wireguard => "wireguard",
        }
    }
}

impl Config {
    /// Reads the instance in a folder.
    pub(crate) fn load(dir: &Path) -> Result<Self> {
        let path = dir.join("instance.json");
        let Ok(text) = fs::read(&path) else {
            bail!("no cluster is running in {}; start one with `cargo testbed up`", dir.display());
        };
        serde_json::from_slice(&text).with_context(|| path.display().to_string())
    }

    /// Writes it to its folder.
    pub(crate) fn store(&self) -> Result<()> {
        let path = self.dir.join("instance.json");
        fs::write(&path, serde_json::to_vec_pretty(self)?)
            .with_context(|| format!("write {}", path.display()))
    }

    /// Whether the node is the kind of machine on which the template's state was saved.
    pub(crate) fn has_template(&self, node: usize) -> bool {
        self.wide != Some(node) && !self.models.contains_key(&node)
    }

    /// The supervisor's socket.
    pub(crate) fn control(&self) -> PathBuf {
        self.sockets.join("control")
    }

    /// A node's file in the instance's folder.
    pub(crate) fn file(&self, node: usize, suffix: &str) -> PathBuf {
        self.dir.join(format!("node{node}.{suffix}"))
    }

    /// A node's socket.
    pub(crate) fn socket(&self, node: usize, suffix: &str) -> PathBuf {
        self.sockets.join(format!("node{node}.{suffix}"))
    }
}

/// A folder for sockets: their addresses may have 107 bytes only, an instance's path any length.
pub(crate) fn socket_dir(dir: &Path) -> PathBuf {
    let mut key = Key::default();
    let name = format!("holon-{}", key.add(dir.as_os_str().as_bytes()).finish());
    let base = std::env::var_os("XDG_RUNTIME_DIR").filter(|base| Path::new(base).is_dir());
    base.map_or_else(|| PathBuf::from("/tmp"), PathBuf::from).join(name)
}

/// From what a node starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Boot {
    /// From the template's saved state, with a fresh disk.
    Warm,
    /// Through firmware and kernel, from the node's own disk if it has one.
    Cold,
}

/// What is asked of the supervisor. Nodes count from 1.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Keep the instance only as long as this connection stays open, until `Detach`.
    Tie,
    /// Let the instance outlive the connection that said `Tie`.
    Detach,
    /// Start a node's QEMU.
    Start { node: usize, boot: Boot },
    /// Boot a node from its own disk, with the kernel of another image.
    StartKernel { node: usize, image: Image },
    /// Cut a node's power.
    Kill { node: usize },
    /// Stop a node's clock and CPUs.
    Pause { node: usize },
    /// Let it run again.
    Resume { node: usize },
    /// Wake a node that has suspended itself.
    Wake { node: usize },
    /// Set the faults from one node to another.
    Link { from: usize, to: usize, faults: Faults },
    /// Drop the frames from and to any MAC address but the nodes' own.
    FilterMacs,
    /// Take all faults away, and that filter.
    LinkClear,
    /// Restart the random number generators of all links.
    Reseed { seed: u64 },
    /// Tell all.
    Status,
    /// End everything.
    Shutdown,
}

/// A node's state as the host sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum NodeState {
    /// Its QEMU runs.
    Running,
    /// Its QEMU runs, stopped by `pause`.
    Paused,
    /// It has no QEMU.
    Off,
}

/// The answer to `Status`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Status {
    /// Nodes in order.
    pub nodes: Vec<NodeState>,
    /// All directions.
    pub links: Vec<LinkReport>,
    /// The supervisor's process.
    pub supervisor_pid: u32,
}

/// What the supervisor answers.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    /// Done.
    Done,
    /// The state.
    Status(Status),
    /// Not done, and why.
    Failed(String),
}
