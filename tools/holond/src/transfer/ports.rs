//! The ports that a job needs in its home's network, and whether they are free on this node.
//!
//! The module's own `bind` has the last word. This finds a conflict before the job is frozen or
//! ended, and can name the port.

use super::Transfers;
use crate::cluster::record::JobRecord;
use crate::host::{cgroup, sys, text};
use crate::job_files::blocked::{Blocked, Cause};
use crate::job_files::candidate::Candidate;
use crate::job_files::links;
use crate::rpc::{request, ACTION_TIME};
use anyhow::{bail, Context, Result};
use ckpt::object::fd::inet::{Inet, Role};
use ckpt::object::fd::node_socket::Holder;
use ckpt::object::fd::FileKind;
use ckpt::stored::Images;
use holon_uapi::proc::ROLE_SURROGATE;
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{setsockopt, sockopt, SockaddrStorage};
use procfs::net::{self, TcpState};
use procfs::process::{FDTarget, Process};
use procfs::ProcError;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;

/// How many ports a plan names for one job.
const SHOWN_MAX: usize = 12;

/// What a socket does with its port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Use {
    /// It listens, or is only bound.
    Listener,
    Datagram,
    /// It is an end of a TCP connection, and can share the port with others.
    Connection,
}

/// The port of a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Port {
    used: Use,
    address: SocketAddr,
}

impl Port {
    fn new(used: Use, address: SocketAddr) -> Self {
        Self { used, address: SocketAddr::new(address.ip().to_canonical(), address.port()) }
    }

    fn conflicts_with(self, other: Self) -> bool {
        let covers = |one: SocketAddr, other: SocketAddr| {
            one.ip() == other.ip()
                || one.ip().is_unspecified() && (one.is_ipv6() || other.is_ipv4())
        };
        self.address.port() == other.address.port()
            && (self.used == Use::Datagram) == (other.used == Use::Datagram)
            && (self.used, other.used) != (Use::Connection, Use::Connection)
            && (covers(self.address, other.address) || covers(other.address, self.address))
    }

    /// The port as it is restored on this node, if that has an address in the old home's subnet.
    fn on_node(self, own: &[(IpAddr, IpAddr)]) -> Self {
        let old = self.address.ip();
        let is_in_subnet = |(address, mask): &&(IpAddr, IpAddr)| match (*address, *mask, old) {
            (IpAddr::V4(it), IpAddr::V4(mask), IpAddr::V4(old)) => it & mask == old & mask,
            (IpAddr::V6(it), IpAddr::V6(mask), IpAddr::V6(old)) => it & mask == old & mask,
            _ => false,
        };
        let is_kept = old.is_loopback() || own.iter().any(|it| it.0 == old);
        let new = own.iter().find(is_in_subnet).filter(|_| !is_kept).map_or(old, |it| it.0);
        Self::new(self.used, SocketAddr::new(new, self.address.port()))
    }
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", if self.used == Use::Datagram { "udp" } else { "tcp" }, self.address)
    }
}

/// An open socket of this node.
struct Socket {
    port: Port,
    /// It has no peer on another machine.
    is_inner: bool,
    inode: u64,
    uid: u32,
}

/// The addresses of this node, with their masks.
fn own_addresses() -> Result<Vec<(IpAddr, IpAddr)>> {
    let ip = |it: SockaddrStorage| {
        let four = it.as_sockaddr_in().map(|it| it.ip().into());
        four.or_else(|| it.as_sockaddr_in6().map(|it| it.ip().into()))
    };
    let all = getifaddrs().context("cannot list the node's addresses")?;
    Ok(all.filter_map(|it| ip(it.address?).zip(ip(it.netmask?))).collect())
}

/// A kernel without IPv6 lacks those tables.
fn both<T>(tables: [Result<Vec<T>, ProcError>; 2]) -> Result<Vec<T>> {
    let present = tables.into_iter().filter(|it| !matches!(it, Err(ProcError::NotFound(_))));
    let tables: Result<Vec<_>, _> = present.collect();
    Ok(tables.context("cannot list the node's sockets")?.into_iter().flatten().collect())
}

/// This leaves out the remains of closed connections, which do not keep a job from its ports.
fn sockets() -> Result<Vec<Socket>> {
    let tcp = both([net::tcp(), net::tcp6()])?.into_iter().map(|it| {
        let used = if it.state == TcpState::Listen { Use::Listener } else { Use::Connection };
        let port = Port::new(used, it.local_address);
        let (own, peer) = (port.address.ip(), it.remote_address.ip().to_canonical());
        let is_inner = used == Use::Listener || own.is_loopback() || own == peer;
        Socket { port, is_inner, inode: it.inode, uid: it.uid }
    });
    let udp = both([net::udp(), net::udp6()])?.into_iter().map(|it| Socket {
        port: Port::new(Use::Datagram, it.local_address),
        is_inner: true,
        inode: it.inode,
        uid: it.uid,
    });
    Ok(tcp.chain(udp).filter(|it| it.inode != 0).collect())
}

fn socket_inodes(links: &[PathBuf]) -> HashSet<u64> {
    let inode = |link: &PathBuf| {
        let name = link.parent().filter(|it| it.ends_with("fd")).and(link.read_link().ok())?;
        name.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    };
    links.iter().filter_map(inode).collect()
}

/// Asks for the inode numbers of the sockets that a job uses on the receiver through proxies.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ListProxySockets {
    job: u32,
}
request!(ListProxySockets => HashSet<u64>);

/// Registers the request handler of this module.
pub(crate) fn register(handle: &Arc<Transfers>) {
    let handlers = &handle.cluster.handlers;
    handlers.add(handle, |it, ListProxySockets { job }, _| Ok(proxy_inodes(it, job)));
}

/// A proxy has the inode number that its socket has on the holder.
fn proxy_inodes(it: &Transfers, job: u32) -> HashSet<u64> {
    let pids = it.jobs.inits.get(job).and_then(|init| cgroup::processes(init.instance).ok());
    let is_proxy = |link: &PathBuf| {
        let protocol = xattr::get_deref(link, "system.sockprotoname").ok().flatten();
        protocol.is_some_and(|name| name == b"HOLON\0")
    };
    let mut links = links::of_processes(pids.into_iter().flatten());
    // Reading the attribute of another file could wait for its server.
    links.retain(|link| !socket_inodes(std::slice::from_ref(link)).is_empty() && is_proxy(link));
    socket_inodes(&links)
}

/// Whether a job of this home has processes on other nodes.
fn is_spread(it: &Transfers, job: u32) -> bool {
    let mut known = it.node.device.iter().flat_map(|it| it.processes()).flatten();
    known.any(|it| it.job == job && it.role == ROLE_SURROGATE)
}

/// The inode numbers of the sockets that a job uses from other nodes, which have no descriptor
/// here. A node that does not reply adds none.
pub(crate) fn used_elsewhere(it: &Transfers, job: u32) -> HashSet<u64> {
    if !is_spread(it, job) {
        return HashSet::new();
    }
    let peers: Vec<u32> = it.cluster.state().up.iter().copied().collect();
    let replies = it.cluster.call_each(&peers, &ListProxySockets { job }, ACTION_TIME);
    replies.into_iter().filter_map(|(_, reply)| reply.ok()).flatten().collect()
}

/// The ports of a job of this home.
pub(crate) fn of_job(job: &Candidate) -> Result<Vec<Port>, Blocked> {
    let own = socket_inodes(&job.links()?);
    if own.is_empty() && job.remote_sockets.is_empty() {
        return Ok(Vec::new());
    }
    let all = sockets().map_err(|error| Blocked::new(Cause::Job, error))?;
    // The number of a socket on a third node may be that of another user's socket here.
    let user = job.record.account.uid;
    let is_remote =
        |it: &Socket| job.remote_sockets.contains(&it.inode) && (user == 0 || it.uid == user);
    let used = all.iter().filter(|it| own.contains(&it.inode) || is_remote(it));
    // Any other connection is reset, and then has no port.
    let kept = used.filter(|it| it.is_inner).map(|it| it.port);
    Ok(BTreeSet::from_iter(kept).into_iter().collect())
}

/// The ports of a saved job.
pub(crate) fn of_images(images: &Images) -> Vec<Port> {
    let single = |it: &Inet| match it.role() {
        Role::Datagram => Some(Port::new(Use::Datagram, it.local())),
        Role::Listener | Role::Unconnected => Some(Port::new(Use::Listener, it.local())),
        _ => None,
    };
    let mut ports = BTreeSet::new();
    for kind in images.frozen.iter().flat_map(|it| &it.files.descriptions) {
        let FileKind::NodeSocket(socket) = kind else { continue };
        let Some(set) = socket.set() else { continue };
        ports.extend(set.singles.iter().filter_map(single));
        let ends = set.connections.iter().flat_map(|it| [&it.client, &it.server]);
        let open = ends.filter(|it| it.holder == Holder::Process);
        ports.extend(open.map(|it| Port::new(Use::Connection, it.socket.local())));
    }
    ports.into_iter().filter(|it| it.address.port() != 0).collect()
}

/// The ports at which others can reach a job.
pub(crate) fn summary(ports: &[Port]) -> Vec<String> {
    let served = Vec::from_iter(ports.iter().filter(|it| it.used != Use::Connection));
    let mut shown = Vec::from_iter(served.iter().take(SHOWN_MAX).map(ToString::to_string));
    if served.len() > SHOWN_MAX {
        shown.push(format!("and {} more", served.len() - SHOWN_MAX));
    }
    shown
}

/// Fails if a socket of this node has one of the ports, unless it is one of the job `except`.
pub(crate) fn check_free(it: &Transfers, ports: &[Port], except: Option<&JobRecord>) -> Result<()> {
    if ports.is_empty() {
        return Ok(());
    }
    let numbers: HashSet<_> = ports.iter().map(|it| it.address.port()).collect();
    let mut taken = sockets()?;
    taken.retain(|it| numbers.contains(&it.port.address.port()));
    if let Some((record, init)) = except.and_then(|job| Some((job, it.jobs.inits.get(job.job)?))) {
        let pids = cgroup::processes(init.instance)?;
        let own = socket_inodes(&links::of_processes(pids.into_iter()));
        // The sockets of a process on another node have no descriptor here.
        let is_spread = is_spread(it, record.job);
        taken.retain(|it| !(own.contains(&it.inode) || is_spread && it.uid == record.account.uid));
        // The job may have closed a socket between the two listings.
        let remaining: HashSet<_> = sockets()?.iter().map(|it| it.inode).collect();
        taken.retain(|it| remaining.contains(&it.inode));
    }
    let own = own_addresses()?;
    let mut wanted = ports.iter().map(|it| it.on_node(&own));
    match wanted.find(|port| taken.iter().any(|it| port.conflicts_with(it.port))) {
        Some(port) => bail!("the job's port {port} is in use on {}", it.node.name()),
        None => Ok(()),
    }
}

/// The port IDs of this node's routing sockets.
fn routing_ids() -> Result<HashSet<u32>> {
    let table = text::read("/proc/net/netlink").context("cannot list the node's sockets")?;
    let id = |line: &str| {
        let mut fields = line.split_whitespace().skip(1);
        let is_routing = fields.next()?.parse::<i32>() == Ok(libc::NETLINK_ROUTE);
        fields.next().filter(|_| is_routing)?.parse::<u32>().ok()
    };
    Ok(table.lines().filter_map(id).collect())
}

/// Fails if a socket of this node has the port ID of a routing socket of a saved job.
pub(crate) fn check_routing_ids(it: &Transfers, images: &Images) -> Result<()> {
    let sets = images.frozen.iter().flat_map(|it| &it.files.descriptions).filter_map(|kind| {
        let FileKind::NodeSocket(socket) = kind else { return None };
        socket.set()
    });
    let routing = sets.flat_map(|set| &set.singles).filter(|it| it.role() == Role::Routing);
    for id in routing.map(Inet::port_id).filter(|id| *id != 0) {
        if routing_ids()?.contains(&id) {
            bail!("the job's netlink port ID {id} is in use on {}", it.node.name());
        }
    }
    Ok(())
}

/// Makes the kill of a job that will be restored reset its connections. A peer would take an
/// orderly close for the end of the data, and its `TIME_WAIT` state would keep the port in use.
pub(crate) fn reset_when_killed(it: &Transfers, job: u32) {
    let uses_node = it.cluster.job(job).is_some_and(|record| record.addresses.is_empty());
    let Some(init) = it.jobs.inits.get(job).filter(|_| uses_node) else { return };
    for pid in cgroup::processes(init.instance).into_iter().flatten() {
        // A process that has exited has closed its sockets.
        let (Ok(process), Ok(pidfd)) = (Process::new(pid), sys::pidfd_open(pid)) else { continue };
        let open = process.fd().into_iter().flatten().flatten();
        for fd in open.filter(|it| pid != init.pid && matches!(it.target, FDTarget::Socket(_))) {
            let Ok(socket) = sys::pidfd_getfd(pidfd.as_fd(), fd.fd) else { continue };
            let _ = setsockopt(&socket, sockopt::Linger, &libc::linger { l_onoff: 1, l_linger: 0 });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    fn port(used: Use, address: &str) -> Port {
        Port::new(used, address.parse().expect("an address"))
    }

    #[test]
    fn only_connections_share_a_port() {
        use Use::{Connection, Datagram, Listener};
        let cases = [
            (port(Listener, "127.0.0.1:80"), port(Listener, "0.0.0.0:80"), true),
            (port(Listener, "[::]:80"), port(Connection, "10.0.0.1:80"), true),
            (port(Datagram, "[::ffff:127.0.0.1]:80"), port(Datagram, "127.0.0.1:80"), true),
            (port(Listener, "[::1]:80"), port(Listener, "0.0.0.0:80"), false),
            (port(Listener, "127.0.0.1:80"), port(Listener, "10.0.0.1:80"), false),
            (port(Listener, "127.0.0.1:80"), port(Datagram, "127.0.0.1:80"), false),
            (port(Connection, "127.0.0.1:80"), port(Connection, "127.0.0.1:80"), false),
        ];
        for (one, other, expected) in cases {
            assert_eq!([one.conflicts_with(other), other.conflicts_with(one)], [expected; 2]);
        }
    }

    #[test]
    fn a_listener_is_found_through_its_descriptor() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let own =
            socket_inodes(&links::of_processes([std::process::id().cast_signed()].into_iter()));
        let all = sockets().expect("the tables");
        let ports =
            Vec::from_iter(all.iter().filter(|it| own.contains(&it.inode)).map(|it| it.port));
        let name = format!("tcp {}", listener.local_addr().expect("bound"));
        assert!(summary(&ports).contains(&name), "{ports:?}");
    }
}
