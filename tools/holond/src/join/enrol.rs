//! The commands that run without a daemon: they make a machine a node, or a plain machine again.

use super::list::{self, FIRST_VERSION};
use super::token::{random, Token};
use super::wire::{self, Application, Welcome, NEW_TOKEN};
use super::{failed, refused};
use crate::cluster::record::LOG_DIR;
use crate::cluster::table::store::{self, STATE_DIR};
use crate::config::{self, joined};
use crate::kernel::{module, Device};
use crate::lifecycle::teardown;
use crate::wireguard;
use anyhow::{ensure, Context, Result};
use holon_api::members::Enrolment;
use holon_api::{ApiError, Code};
use holon_cluster_state::nodes::{Listing, Nodes};
use holon_filetree::publish;
use nix::fcntl::{Flock, FlockArg};
use std::fs::{self, DirBuilder, DirEntry, File};
use std::io::{self, ErrorKind, Write};
use std::net::SocketAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

const RUN_DIR: &str = "/run/holon";
/// The prefix of the directories in which `holond reset` keeps a node's files.
const FORMER: &str = "former-";

/// `holond enrol`, which does the work of `clusterctl init` and `clusterctl join`.
pub fn run() -> Result<()> {
    let (what, result) = match serde_json::from_reader(io::stdin())? {
        Enrolment::Init { addr, timescale, network } => {
            ("cannot create a cluster", init(addr, timescale, network))
        }
        Enrolment::Join { addr, token, witness } => {
            ("cannot join the cluster", join(addr, &token, witness))
        }
    };
    let result = result.map_err(|error| ApiError { what: what.into(), ..error });
    Ok(writeln!(io::stdout(), "{}", serde_json::to_string(&result)?)?)
}

fn init(addr: Option<SocketAddr>, timescale: u32, network: Option<String>) -> Result<(), ApiError> {
    let machine = Machine::prepare()?;
    load_module()?;
    let found = || Some(SocketAddr::new(wireguard::own_address(&machine.name)?, 0));
    let addr = addr.or_else(found).ok_or_else(|| {
        refused("cannot tell at which address other machines reach this one").fix("pass --addr")
    })?;
    let (name, key) = (machine.name.clone(), machine.key.clone());
    let addr = with_port(addr, config::PORT);
    let own = Listing { slot: 0, name, addr, key, speed_percent: 100, leaving: false };
    let nodes = Nodes { version: FIRST_VERSION, next_slot: 1, list: vec![own] };
    let settings = joined::first_settings(timescale, network).map_err(failed)?;
    machine.install(&Welcome { settings, nodes }, false).map_err(failed)
}

fn join(addr: Option<SocketAddr>, token: &str, witness: bool) -> Result<(), ApiError> {
    let Token { issuer, secret } = Token::decode(token).ok_or_else(|| {
        ApiError::new(Code::Usage, "", "the token is incomplete or mistyped")
            .fix("copy all of it from the output of `clusterctl init` or `clusterctl token create`")
    })?;
    let machine = Machine::prepare()?;
    let listener = SocketAddr::new(issuer.ip(), wire::PORT);
    log::info!("contacting {listener}");
    let apply = |only_claims| -> io::Result<wire::Verdict> {
        let stream = wire::connect(listener)?;
        let local = SocketAddr::new(stream.local_addr()?.ip(), 0);
        let application = Application {
            name: machine.name.clone(),
            addr: with_port(addr.unwrap_or(local), issuer.port()),
            key: machine.key.clone(),
            version: netproto::release::VERSION,
            nonce: random()?,
            only_claims,
        };
        wire::apply(&stream, &secret, &application)
    };
    let unreached = |error| unreachable(listener, &error);
    // Other users may have seen the token, so it is spent before anything that is slow or may fail.
    apply(true).map_err(unreached)??;
    load_module()?;
    let welcome = apply(false).map_err(unreached)??;
    machine.install(&welcome, witness).map_err(|error| {
        let name = &machine.name;
        failed(error).fix(format!("try again, or run `clusterctl node remove {name}` on a node"))
    })
}

fn unreachable(issuer: SocketAddr, error: &io::Error) -> ApiError {
    let firewall = format!("check that firewalls allow TCP port {}", issuer.port());
    if error.kind() != ErrorKind::ConnectionRefused {
        return failed(format!("{issuer}: {error}")).fix(firewall + ", and try again");
    }
    let why = format!("the token has expired or was revoked: {issuer} refuses the connection");
    ApiError::new(Code::Permission, "", why).fix(format!("{NEW_TOKEN}; if it is new, {firewall}"))
}

fn load_module() -> Result<(), ApiError> {
    module::ensure().map_err(|why| ApiError::new(Code::NotReady, "", why))?;
    Device::open().map(drop).map_err(|error| failed(error).with_code(Code::NotReady))
}

fn with_port(addr: SocketAddr, default: u16) -> SocketAddr {
    SocketAddr::new(addr.ip(), if addr.port() == 0 { default } else { addr.port() })
}

/// A machine that is able to become a node.
struct Machine {
    name: String,
    key: String,
    _turn: Flock<File>,
}

impl Machine {
    fn prepare() -> Result<Self, ApiError> {
        if !nix::unistd::geteuid().is_root() {
            return Err(ApiError::new(Code::Permission, "", "only root may do this")
                .fix("run it with sudo"));
        }
        let turn = take_turn().map_err(failed)?;
        if Path::new(config::PATH).exists() {
            return Err(refused(format!(
                "this machine is already a node: it has {}",
                config::PATH
            ))
            .fix("see `clusterctl status`; `holond reset` makes it forget its cluster"));
        }
        // An interrupted attempt leaves only the key and the list.
        let is_state = |entry: &DirEntry| {
            let name = entry.file_name().to_string_lossy().into_owned();
            !name.starts_with("wireguard.") && !name.starts_with("nodes.")
        };
        if current_files(STATE_DIR).iter().any(is_state) || wireguard::still_talks() {
            return Err(refused("this machine still has the state of an earlier cluster")
                .fix("run `holond reset` first"));
        }
        let host = nix::unistd::gethostname().map_err(failed)?;
        let name = host.to_string_lossy().split('.').next().unwrap_or_default().to_owned();
        Ok(Self { name, key: wireguard::own_key().map_err(failed)?.to_string(), _turn: turn })
    }

    fn install(&self, Welcome { settings, nodes }: &Welcome, witness: bool) -> Result<()> {
        let own = nodes.list.iter().find(|it| it.key == self.key).context("it was not listed")?;
        let (text, config) = joined::compose(settings, own, witness)?;
        config.adopt(nodes)?;
        list::write(Path::new(STATE_DIR), nodes)?;
        teardown::call("systemctl", &["enable", "--quiet", "--no-reload", "holond.service"])?;
        sync_installation()?;
        // This comes last, because the daemon starts at boot if the file exists.
        write_config(&text).with_context(|| format!("cannot write {}", config::PATH))?;
        log::info!("starting as {} at {}", own.name, own.addr);
        teardown::call("systemctl", &["restart", "holond.service"])
    }
}

/// Serializes these commands. A join may directly follow a removal, whose reset is still running.
fn take_turn() -> Result<Flock<File>> {
    // Users must be able to reach the daemon's socket, whatever root's umask is.
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    fs::create_dir_all(RUN_DIR).context(RUN_DIR)?;
    let path = format!("{RUN_DIR}/enrol.lock");
    let file = File::options().append(true).create(true).mode(0o600).open(&path).context(path)?;
    Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, errno)| errno).context("flock")
}

/// Writes to disk what the daemon needs to start after a power failure. systemd does not sync the
/// link that enables it, nor DKMS the module, and the state directory may be new.
fn sync_installation() -> Result<()> {
    for dir in ["/etc/systemd/system", "/lib/modules", STATE_DIR] {
        let synced = match File::open(dir) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            opened => opened.and_then(|it| Ok(nix::unistd::syncfs(it)?)),
        };
        synced.with_context(|| format!("cannot write {dir} to disk"))?;
    }
    Ok(())
}

fn write_config(text: &str) -> io::Result<()> {
    let path = Path::new(config::PATH);
    fs::create_dir_all(path.with_file_name(""))?;
    publish::replace(path, text.as_bytes(), 0o666)
}

/// `holond reset`. It deletes nothing on disk, because the files may include the results of jobs.
pub fn reset() -> Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "only root may reset a node");
    let _turn = take_turn()?;
    teardown::leave()?;
    let name = format!("{FORMER}{}", UNIX_EPOCH.elapsed().unwrap_or_default().as_millis());
    // This comes first, so that the daemon never starts with a part of its state.
    if Path::new(config::PATH).exists() {
        DirBuilder::new().recursive(true).mode(0o700).create(STATE_DIR)?;
        let text = fs::read(config::PATH).context(config::PATH)?;
        store::put(Path::new(STATE_DIR), "nodes.toml", &text).context(STATE_DIR)?;
        fs::remove_file(config::PATH).context(config::PATH)?;
        File::open(Path::new(config::PATH).with_file_name(""))?.sync_all()?;
    }
    for path in current_files(RUN_DIR).iter().map(DirEntry::path) {
        if !path.is_dir() && path.extension().is_none_or(|it| it != "lock") {
            fs::remove_file(path).context(RUN_DIR)?;
        }
    }
    // The next cluster uses the same job numbers, and so the same names for logs.
    set_aside(LOG_DIR, &name)?;
    let kept = set_aside(STATE_DIR, &name)?;
    let kept = kept.map(|it| format!("; its former state is in {}", it.display()));
    log::info!("this machine belongs to no cluster{}", kept.unwrap_or_default());
    Ok(())
}

fn current_files(dir: &str) -> Vec<DirEntry> {
    let is_current = |entry: &DirEntry| {
        let name = entry.file_name();
        name != "lost+found" && !name.to_string_lossy().starts_with(FORMER)
    };
    fs::read_dir(dir).into_iter().flatten().flatten().filter(is_current).collect()
}

/// Moves the files of a directory, which may be a mount point, into a new subdirectory.
fn set_aside(dir: &str, name: &str) -> Result<Option<PathBuf>> {
    let (files, target) = (current_files(dir), Path::new(dir).join(name));
    if files.is_empty() {
        return Ok(None);
    }
    fs::create_dir(&target).with_context(|| format!("cannot create {}", target.display()))?;
    for entry in files {
        fs::rename(entry.path(), target.join(entry.file_name()))
            .with_context(|| format!("cannot move {}", entry.path().display()))?;
    }
    Ok(Some(target))
}
