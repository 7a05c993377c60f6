//! The daemon's startup, its dispatch of the module's events, and its accept loop.

pub(crate) mod dispatch;
pub(crate) mod pace;
pub(crate) mod periodic;

use crate::api::listener;
use crate::cluster::store::{self, STATE_DIR};
use crate::cluster::{cordons, membership};
use crate::config::{self, Config};
use crate::job::{adopt, failure};
use crate::kernel::event::Event;
use crate::kernel::{module, restart_block, Device};
use crate::lifecycle::teardown;
use crate::node::Node;
use crate::swap;
use crate::wireguard::{self, Problem, Wire};
use anyhow::{Context, Result};
use nix::sys::mman::{mlockall, MlockAllFlags};
use std::fs::{self, File, Permissions};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;

const INITS_DIR: &str = "/run/holon/jobs";
const HELPER: &str = "/usr/libexec/holon/holon-restore";

/// Runs the daemon; returns only on an error.
pub fn run() -> Result<()> {
    let config = config::await_file(Path::new(config::PATH))?;
    stay_in_memory();

    make_dirs()?;
    config::note_read();
    config.mistakes.lines().for_each(|line| log::warn!("{line}"));
    if config.asks_for_nfs {
        log::warn!("{}: {}", config::PATH, config::NFS_NOTICE);
    }
    teardown::clean_up_nfs();
    let (device, wire) = match connect(&config) {
        Ok((device, wire)) => (Ok(device), wire),
        Err(problem) => {
            log::error!("{problem}");
            log::error!("without the module, jobs can run on this node but cannot move");
            (Err(problem), Wire::new(Some(Problem::NoModule)))
        }
    };
    let node = Node::new(config, device, wire, Path::new(STATE_DIR));
    membership::begin(&node)?;
    store::load(&node);
    cordons::read_cordon(&node);
    if let Some(device) = &node.device {
        swap::scope::reopen();
        Device::set_knobs(&node.config.memory.knobs);
        swap::pressure::start(device);
    }
    adopt::run(&node);
    if let Some(device) = node.device.clone() {
        // Before any peer is met: then it is written anew.
        if let Err(error) = membership::departed::take_up(&node, &device) {
            log::warn!("cannot load the list of nodes that have left: {error:#}");
        }
        for slot in device.peers_up()? {
            if node.config.node(slot).is_none() {
                log::error!(
                    "the module is still connected to slot {slot}, which was removed from \
                     nodes.toml: drain this node, unload the module, and start holond again"
                );
            }
            dispatch::on_event(&node, Event::PeerUp(slot));
        }
        // The jobs that an earlier daemon left; with others around they may be started there.
        failure::fence_own(&node);
        let reader = node.clone();
        std::thread::Builder::new()
            .name("events".into())
            .spawn(move || dispatch::read_events(&reader, &device))?;
    }
    let worker = node.clone();
    std::thread::Builder::new().name("tick".into()).spawn(move || periodic::run(&worker))?;
    listener::listen(&node)
}

fn make_dirs() -> Result<()> {
    for dir in [STATE_DIR, "/run/holon", INITS_DIR] {
        fs::create_dir_all(dir).with_context(|| format!("cannot create {dir}"))?;
    }
    // Whoever reaches a job's init could have it start anything.
    fs::set_permissions(INITS_DIR, Permissions::from_mode(0o700)).context(INITS_DIR)
}

/// What it has used of its program and data stays: a node that is short of memory is one that has
/// the most to do for it.
fn stay_in_memory() {
    let flags = libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT;
    if let Err(errno) = mlockall(MlockAllFlags::from_bits_retain(flags)) {
        log::warn!(
            "cannot lock the daemon's memory: {}; it may stall under memory pressure",
            errno.desc()
        );
    }
}

/// Loads the module, tells it who we are, and becomes its daemon.
fn connect(config: &Config) -> Result<(Arc<Device>, Wire), String> {
    // What was made for the last life of the module may just be taken away.
    let _turn = wireguard::turn().map_err(|error| format!("{error:#}"))?;
    module::ensure()?;
    let open = || -> Result<(Arc<Device>, Wire)> {
        let device = Device::open()?;
        device.attach()?;
        let wire = plug_in(config, &device)?;
        // A file of its own for helpers, so that what one of them does can't end our attachment.
        let spare = Device::open()?;
        match File::open(HELPER) {
            Ok(helper) => {
                if let Err(errno) = device.helper_set(helper.as_fd(), &spare) {
                    log::error!(
                        "cannot register {HELPER} with the module: {errno}; processes cannot move \
                         back here"
                    );
                }
            }
            Err(error) => log::error!(
                "cannot open {HELPER}: {error}; processes cannot move back here until you \
                 reinstall holond"
            ),
        }
        if let Err(error) = restart_block::teach(&device) {
            log::warn!("a move may interrupt a sleeping system call with EINTR: {error:#}");
        }
        Ok((Arc::new(device), wire))
    };
    open().map_err(|error| format!("{error:#}"))
}

/// Lets the module talk, if what it says is protected as `nodes.toml` wants it.
fn plug_in(config: &Config, device: &Device) -> Result<Wire> {
    let problem = match wireguard::set_up(config) {
        Ok(binding) => {
            if device.configure(config, binding)? {
                config::note_told();
            }
            None
        }
        Err(problem) => {
            log::error!("not connecting to other nodes: {problem}");
            Some(problem)
        }
    };
    Ok(Wire::new(problem))
}
