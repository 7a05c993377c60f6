//! Issues tokens, and admits the machines that present them.

use super::survey::{self, Description};
use super::token::{random, Secret, Token};
use super::wire::{self, Application, Verdict, Welcome, NEW_TOKEN};
use super::{failed, refused, Members};
use crate::cluster::agreement;
use crate::cluster::record::{JobRecord, JobState};
use crate::config::{self, joined};
use crate::drain::announce_cordon;
use crate::host::tasks;
use crate::volume;
use holon_api::id::SLOTS_MAX;
use holon_api::members::TOKEN_TTL_MAX_MS;
use holon_api::rows::EventRow;
use holon_api::{ApiError, Code, EventKind};
use holon_cluster_state::nodes::{Listing, Nodes};
use netproto::release::{are_compatible, VERSION};
use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// The interval at which the listener looks for connections and for the expiry of its tokens.
const ACCEPT_PAUSE: Duration = Duration::from_millis(500);
const CONNECTIONS_MAX: usize = 64;
const CONNECTIONS_PER_HOST_MAX: usize = 4;

/// The tokens that were issued since the listener was opened. It is open unless this is empty.
pub(super) type Issued = HashMap<Secret, Invitation>;

/// The state of a token.
pub(super) struct Invitation {
    expiry: Instant,
    /// The key and the address of the first machine that has presented it.
    holder: Option<(String, IpAddr)>,
    /// That machine has been added, and can only ask for the reply again.
    is_spent: bool,
}

impl Invitation {
    pub(super) fn until(expiry: Instant) -> Self {
        Self { expiry, holder: None, is_spent: false }
    }

    /// Binds the token to a machine. Returns whether the machine may still be added.
    pub(super) fn present(
        &mut self,
        key: &str,
        from: SocketAddr,
        nodes: &Nodes,
        now: Instant,
    ) -> Result<bool, ApiError> {
        if from.port() >= wire::SOURCE_PORTS.end {
            let why = format!("the request came from {from}, a port that does not prove root");
            return Err(ApiError::new(Code::Permission, "", why)
                .fix("join as root, and not through a proxy or NAT that changes source ports"));
        }
        if let Some((key, ip)) = self.holder.as_ref().filter(|holder| holder.0 != key) {
            return Err(used_by(*ip, nodes.list.iter().find(|it| it.key == *key)));
        }
        if now >= self.expiry {
            return Err(expired());
        }
        self.holder.get_or_insert_with(|| (key.into(), from.ip()));
        Ok(!self.is_spent)
    }
}

fn expired() -> ApiError {
    ApiError::new(Code::Permission, "", "the token has expired").fix(NEW_TOKEN)
}

fn used() -> ApiError {
    ApiError::new(Code::Permission, "", "the token has already been used").fix(NEW_TOKEN)
}

/// Tells the owner of a stolen token who has it.
fn used_by(ip: IpAddr, node: Option<&Listing>) -> ApiError {
    let (who, remedy) = match node {
        Some(Listing { name, .. }) => (
            name.as_str(),
            format!("it has root on all nodes: cut it off and run `clusterctl node remove {name}`"),
        ),
        None => ("a machine that is not a node", "restart holond where the token was made".into()),
    };
    let why = format!("the token has already been used from {ip}, by {who}");
    ApiError::new(Code::Permission, "", why)
        .fix(format!("{NEW_TOKEN}. If that was not you, {remedy}"))
}

impl Members {
    pub(crate) fn create_token(self: &Arc<Self>, ttl_ms: u64) -> Result<String, ApiError> {
        self.require_joined()?;
        // Without a quorum, the token would only fail later on the other machine.
        agreement::sync(&self.cluster)?;
        let (issuer, secret) = (self.node.config.own_node().outer, random().map_err(failed)?);
        let mut issued = self.issued.lock();
        if issued.is_empty() {
            let addr = SocketAddr::new(issuer.ip(), wire::PORT);
            let listener = bind(addr).map_err(|error| {
                failed(format!("cannot listen on TCP {addr}: {error}"))
                    .fix("free that port, or create the token on another node")
            })?;
            let members = self.clone();
            let thread = std::thread::Builder::new().name("admission".into());
            thread.spawn(move || members.listen(listener)).map_err(failed)?;
        }
        let ttl = Duration::from_millis(ttl_ms.min(TOKEN_TTL_MAX_MS));
        issued.insert(secret, Invitation::until(Instant::now() + ttl));
        log::info!("issued a token that is valid for {} s", ttl.as_secs());
        Ok(Token { issuer, secret }.encode())
    }

    fn listen(self: &Arc<Self>, listener: TcpListener) {
        let mut open: Vec<(IpAddr, Weak<TcpStream>)> = Vec::new();
        loop {
            open.retain(|(_, stream)| stream.strong_count() > 0);
            let is_full = |ip: IpAddr| {
                open.len() >= CONNECTIONS_MAX
                    || open.iter().filter(|it| it.0 == ip).count() >= CONNECTIONS_PER_HOST_MAX
            };
            match listener.accept() {
                Ok((_, from)) if is_full(from.ip()) => {}
                Ok((stream, from)) => {
                    let (members, stream) = (self.clone(), Arc::new(stream));
                    open.push((from.ip(), Arc::downgrade(&stream)));
                    tasks::spawn(move || members.serve(&stream, from));
                }
                Err(_) => std::thread::sleep(ACCEPT_PAUSE),
            }
            let mut issued = self.issued.lock();
            if issued.values().all(|it| it.expiry <= Instant::now()) {
                // The port must be free before the next token can be issued.
                drop(listener);
                issued.clear();
                return;
            }
        }
    }

    fn serve(&self, stream: &TcpStream, from: SocketAddr) {
        let secrets: Vec<Secret> = self.issued.lock().keys().copied().collect();
        let describe = |secret: &Secret, nonce: Secret| self.inform(secret, &nonce, from.ip());
        let served = wire::answer(stream, &secrets, describe, |secret, application| {
            let verdict = self.admit(secret, &application, from);
            verdict.inspect_err(|error| log::warn!("{from} cannot join: {}", error.why))
        });
        if let Err(error) = served {
            log::info!("{from} cannot join: {error}");
        }
    }

    /// Answers `holond check` on a machine that has a token which nobody has claimed.
    fn inform(&self, secret: &Secret, nonce: &Secret, to: IpAddr) -> Result<Description, ApiError> {
        match self.issued.lock().get(secret) {
            Some(it) if it.holder.is_some() => return Err(used()),
            Some(it) if Instant::now() < it.expiry => {}
            _ => return Err(expired()),
        }
        survey::echo(SocketAddr::new(to, self.node.config.own_node().outer.port()), nonce);
        Ok(self.describe())
    }

    fn admit(&self, secret: &Secret, application: &Application, from: SocketAddr) -> Verdict {
        let Application { name, addr, key, .. } = application;
        let (nodes, now) = (self.in_log(), Instant::now());
        let may_add = self
            .issued
            .lock()
            .get_mut(secret)
            .ok_or_else(expired)?
            .present(key, from, &nodes, now)?;
        if application.only_claims {
            log::info!("{from} has claimed a token");
            return Ok(Welcome::default());
        }
        // An entry that it cannot decode would stop its copy of the log.
        if Some(application.version) < agreement::read(&self.cluster, |it| it.version_min) {
            return Err(other_release(application.version));
        }
        let read = || -> anyhow::Result<_> { joined::settings_of(&std::fs::read(config::PATH)?) };
        let settings = read().map_err(|error| {
            failed(format!("{} cannot read its nodes.toml: {error:#}", self.node.name()))
        })?;
        let mut added = None;
        let nodes = self.change(|nodes| {
            added = add(nodes, application, may_add, |slot| self.is_referred_to(slot))?;
            Ok(())
        })?;
        self.issued.lock().entry(*secret).and_modify(|it| it.is_spent = true);
        if let Some(slot) = added {
            self.lift_cordon(slot);
            self.node.note(EventRow {
                kind: EventKind::NodeJoined.into(),
                to: Some(name.clone()),
                reason: Some(format!("slot {slot}, at {addr}")),
                ..EventRow::default()
            });
        }
        Ok(Welcome { settings, nodes })
    }

    /// Whether a new machine in this slot would be mistaken for its predecessor.
    fn is_referred_to(&self, slot: u32) -> bool {
        let refers = |job: &JobRecord| {
            let has_job = [Some(job.home), job.moving_to, job.disk_node()].contains(&Some(slot))
                || job.checkpoints.holders().contains(&slot);
            has_job && job.state() != JobState::Ended
                || job.carried.iter().any(|it| [it.node, it.copy_on].contains(&Some(slot)))
        };
        let has_jobs = self.cluster.state().jobs.all().any(refers);
        has_jobs || !volume::on_node(&self.cluster, slot).is_empty()
    }

    /// The slot's previous machine was drained before its removal.
    fn lift_cordon(&self, slot: u32) {
        if self.cluster.state().cordons.has(slot) {
            let update = self.cluster.state().cordons.next(slot, None);
            announce_cordon(&self.cluster, slot, &update);
        }
    }
}

fn other_release(version: u32) -> ApiError {
    refused(format!("this machine has cluster version {version}, and the cluster {VERSION}"))
        .fix("install the release of Holon that the nodes have")
}

/// Adds a machine to a list, and returns its slot. Returns `None` if an interrupted attempt has
/// already added it.
pub(super) fn add(
    nodes: &mut Nodes,
    application: &Application,
    may_add: bool,
    is_reserved: impl Fn(u32) -> bool,
) -> Result<Option<u32>, ApiError> {
    let Application { name, addr, key, version, .. } = application.clone();
    if !are_compatible(version, VERSION) {
        return Err(other_release(version));
    }
    let is_it = |it: &Listing| it.key == key && it.name == name && it.addr == addr && !it.leaving;
    if nodes.list.iter().any(is_it) {
        return Ok(None);
    }
    if !may_add {
        return Err(used());
    }
    let mut slots = (0..SLOTS_MAX).map(|step| nodes.next_slot.wrapping_add(step) % SLOTS_MAX);
    let slot = slots
        .find(|slot| nodes.get(*slot).is_none() && !is_reserved(*slot))
        .ok_or_else(|| refused(format!("all {SLOTS_MAX} slots of the cluster are in use")))?;
    nodes.next_slot = slot + 1;
    nodes.list.push(Listing { slot, name, addr, key, speed_percent: 100, leaving: false });
    Ok(Some(slot))
}

fn bind(addr: SocketAddr) -> io::Result<TcpListener> {
    let listener = match TcpListener::bind(addr) {
        // Behind NAT, the node's address belongs to none of its interfaces.
        Err(error) if error.kind() == ErrorKind::AddrNotAvailable && addr.is_ipv4() => {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, addr.port()))?
        }
        other => other?,
    };
    listener.set_nonblocking(true)?;
    Ok(listener)
}
