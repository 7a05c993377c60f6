//! The daemon's startup, its dispatch of the module's events, and its accept loop.

pub(crate) mod pace;
pub(crate) mod periodic;

use crate::api::server;
use crate::cluster::store::{self, STATE_DIR};
use crate::cluster::{membership, peers};
use crate::config::{self, Config};
use crate::host::caller::{Caller, Clients};
use crate::host::tasks;
use crate::job::{adopt, end, inventory, start};
use crate::kernel::event::{Down, Event};
use crate::kernel::{module, restart_block, Device};
use crate::lifecycle::teardown;
use crate::migrate::tree;
use crate::node::Node;
use crate::rpc::serve;
use crate::swap;
use crate::wireguard::{self, Problem, Wire};
use anyhow::{Context, Result};
use holon_api::rows::EventRow;
use holon_api::SOCKET_PATH;
use holon_uapi::proc as uapi;
use nix::sys::mman::{mlockall, MlockAllFlags};
use nix::unistd::{chown, Gid, Group, Uid};
use std::fs::{self, File, Permissions};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixDatagram, UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Room for the largest event of the module and some small ones.
const READ_LEN: usize = 256 << 10;
/// Who may use the cluster.
const GROUP: &str = "holon";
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
    inventory::read_cordon(&node);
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
            on_event(&node, Event::PeerUp(slot));
        }
        // The jobs that an earlier daemon left; with others around they may be started there.
        peers::fence_own(&node);
        let reader = node.clone();
        std::thread::Builder::new()
            .name("events".into())
            .spawn(move || read_events(&reader, &device))?;
    }
    let worker = node.clone();
    std::thread::Builder::new().name("tick".into()).spawn(move || periodic::run(&worker))?;
    listen(&node)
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

fn read_events(node: &Arc<Node>, device: &Device) {
    let mut buffer = vec![0; READ_LEN];
    loop {
        match device.read_events(&mut buffer) {
            Ok(events) => {
                for event in events {
                    on_event(node, event);
                }
            }
            Err(error) => {
                log::error!("cannot read events from /dev/holon: {error}; exiting");
                std::process::exit(1);
            }
        }
    }
}

fn on_event(node: &Arc<Node>, event: Event) {
    match event {
        // Taken out of nodes.toml, and known to the module until it is loaded anew.
        Event::PeerUp(slot) if node.config.node(slot).is_none() => {
            node.state().strangers.insert(slot);
        }
        Event::Message(slot, _) if node.config.node(slot).is_none() => {}
        Event::PeerUp(slot) => peers::on_peer_up(node, slot),
        Event::PeerDown(slot, reason) => peers::on_peer_down(node, slot, reason),
        Event::Message(slot, part) => {
            if let Some(incoming) = node.rpc.take(slot, &part) {
                serve::on_incoming(node, incoming);
            }
        }
        Event::Restore(restore) => {
            let node = node.clone();
            tasks::spawn(move || start::restore(&node, &restore));
        }
        Event::Migrated(migrated) => tree::on_migrated(node, migrated),
        Event::Process(process) => on_process(node, &process),
        Event::PageLost(lost) => {
            let node = node.clone();
            tasks::spawn(move || swap::on_lost(&node, &lost));
        }
        Event::Lost => {
            log::warn!("the module's event queue overflowed; resynchronizing with the other nodes");
            look_at_peers(node);
            peers::exchange_all(node);
        }
    }
}

fn look_at_peers(node: &Arc<Node>) {
    let Some(device) = &node.device else { return };
    let Ok(up) = device.peers_up() else { return };
    let known: Vec<u32> = {
        let state = node.state();
        state.up.union(&state.strangers).copied().collect()
    };
    for slot in known.iter().filter(|slot| !up.contains(slot)) {
        peers::on_peer_down(node, *slot, Down::Unnoticed);
    }
    for slot in up {
        on_event(node, Event::PeerUp(slot));
    }
}

fn on_process(node: &Arc<Node>, event: &uapi::EvProcess) {
    let process = end::process(event.job, event.pid);
    let other = Some(node.config.name(event.slot));
    if matches!(event.what, uapi::PEV_PLACED | uapi::PEV_PLACED_AGAIN) {
        pace::note_activity(node);
    }
    let (kind, from, to) = match event.what {
        // The ordinary end of a body is no news: its surrogate tells it.
        uapi::PEV_EXITED => return,
        uapi::PEV_NODE_LOST => {
            node.state().lost.insert((event.job, process.pid));
            (holon_api::EventKind::NodeLost, other, None)
        }
        uapi::PEV_ORIGIN_LOST => (holon_api::EventKind::OriginLost, other, None),
        uapi::PEV_PLACED => (holon_api::EventKind::Placed, None, other),
        uapi::PEV_PLACED_AGAIN => (holon_api::EventKind::PlacedAgain, None, other),
        uapi::PEV_MAPPING_REFUSED => (holon_api::EventKind::MappingRefused, other, None),
        uapi::PEV_MAPPING_AT_HOME => (holon_api::EventKind::MappingAtHome, None, other),
        uapi::PEV_FILE_SLOW => (holon_api::EventKind::FileSlow, other, None),
        _ => (holon_api::EventKind::Process, other, None),
    };
    node.note(EventRow {
        kind: kind.into(),
        process: Some(process),
        job: Some(event.job),
        from,
        to,
        ..EventRow::default()
    });
}

fn listen(node: &Arc<Node>) -> Result<()> {
    let _ = fs::remove_file(SOCKET_PATH);
    let listener = UnixListener::bind(SOCKET_PATH)
        .with_context(|| format!("cannot listen on {SOCKET_PATH}"))?;
    admit_group()?;
    log::info!("{} (slot {}) is ready", node.name(), node.own());
    tell_systemd("READY=1");
    let clients = Arc::new(Clients::default());
    for socket in listener.incoming() {
        match socket {
            Ok(socket) => admit(node, &clients, socket),
            Err(error) => {
                log::warn!("cannot accept a client on {SOCKET_PATH}: {error}");
                // Out of descriptors, most likely: the next try would fail at once too.
                std::thread::sleep(ACCEPT_PAUSE);
            }
        }
    }
    Ok(())
}

/// Lets the group's members connect; who may do what is decided by the caller's uid.
fn admit_group() -> Result<()> {
    let group = Group::from_name(GROUP).ok().flatten().map(|group| group.gid);
    if group.is_none() {
        log::error!(
            "the group {GROUP} does not exist, so only root can use clusterctl here: run `groupadd \
             --system {GROUP}`, add users to it, and restart holond"
        );
    }
    chown(SOCKET_PATH, Some(Uid::from_raw(0)), group.or(Some(Gid::from_raw(0))))?;
    fs::set_permissions(SOCKET_PATH, Permissions::from_mode(0o660)).context(SOCKET_PATH)
}

/// Serves a client, if there is room for it; who is too much sees us hang up.
fn admit(node: &Arc<Node>, clients: &Arc<Clients>, socket: UnixStream) {
    let Ok(caller) = Caller::of(&socket) else { return };
    let Some(seat) = clients.admit(caller.uid) else { return };
    let node = node.clone();
    tasks::spawn(move || {
        server::serve(&node, socket, caller);
        drop(seat);
    });
}

fn tell_systemd(word: &str) {
    let Ok(path) = std::env::var("NOTIFY_SOCKET") else {
        return;
    };
    let socket = UnixDatagram::unbound();
    if let Err(error) = socket.and_then(|socket| socket.send_to(word.as_bytes(), path)) {
        log::warn!("cannot notify systemd: {error}");
    }
}
