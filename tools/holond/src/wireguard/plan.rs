//! Computes the `ip` commands that bring the interface to its configured state. It runs none of
//! them.

use super::network::Network;
use super::problem::Problem;
use super::INTERFACE;
use crate::config::Config;
use netproto::limits::{MTU_PAYLOAD_MAX, MTU_PAYLOAD_MIN};
use serde::Deserialize;
use std::net::{IpAddr, Ipv4Addr};

/// The most bytes that WireGuard adds to a packet: the IPv6, UDP and WireGuard headers.
const OVERHEAD: u32 = 80;
/// Headers of a datagram within the tunnel: IPv4 and UDP.
const DATAGRAM_OVERHEAD: u32 = 28;
/// The MTU that every host must accept, and the largest that the transport can use.
const MTU_MIN: u32 = 576;
const MTU_MAX: u32 = MTU_PAYLOAD_MAX as u32 + DATAGRAM_OVERHEAD;
/// The metric of the blackhole route, which ranks it after all others.
const WALL: &str = "65535";
/// The protocol number that identifies our route. It is not assigned to anything else.
pub(super) const PROTO: &str = "177";
/// The MTU to assume if no route gives one.
const ETHERNET_MTU: u32 = 1500;

/// An interface, as reported by `ip -json -details address`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(super) struct Link {
    pub(super) ifindex: u32,
    pub(super) ifname: String,
    pub(super) mtu: u32,
    linkinfo: Kind,
    addr_info: Vec<Address>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Kind {
    info_kind: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
struct Address {
    local: String,
    prefixlen: u8,
}

impl Link {
    pub(super) fn is_wireguard(&self) -> bool {
        self.linkinfo.info_kind == "wireguard"
    }

    /// Its addresses at which other machines may reach it.
    pub(super) fn usable(&self) -> impl Iterator<Item = IpAddr> + '_ {
        let all = self.addr_info.iter().filter_map(|a| a.local.parse::<IpAddr>().ok());
        all.filter(|ip| match ip {
            IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
            IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
        })
    }

    /// Its IPv4 addresses.
    fn addresses(&self) -> impl Iterator<Item = (Ipv4Addr, u8)> + '_ {
        self.addr_info.iter().filter_map(|a| Some((a.local.parse().ok()?, a.prefixlen)))
    }
}

/// Our interface among all.
pub(super) fn ours(links: &[Link]) -> Option<&Link> {
    links.iter().find(|link| link.ifname == INTERFACE)
}

/// A route, as reported by `ip -json route get`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Route {
    dev: String,
    metrics: Vec<Metrics>,
}

impl Route {
    pub(super) fn through(link: &Link) -> Self {
        Self { dev: link.ifname.clone(), metrics: Vec::new() }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Metrics {
    mtu: Option<u32>,
}

/// Chooses this machine's address: one that its hostname resolves to, or else one of the interface
/// with the default route, or else its only one.
pub(super) fn own_address(links: &[Link], named: &[IpAddr], default: &[Route]) -> Option<IpAddr> {
    let all: Vec<IpAddr> = links.iter().flat_map(Link::usable).collect();
    let of = |route: &Route| links.iter().find(|link| link.ifname == route.dev)?.usable().next();
    // nss-myhostname resolves the hostname to all addresses, which says nothing.
    let named: Vec<IpAddr> = all.iter().copied().filter(|ip| named.contains(ip)).collect();
    let only = |ips: &[IpAddr]| ips.first().copied().filter(|_| ips.len() == 1);
    only(&named).or_else(|| default.iter().find_map(of)).or_else(|| only(&all))
}

/// The tunnel's MTU, derived from the routes to the peers.
pub(super) fn mtu(links: &[Link], routes: &[Route]) -> u32 {
    let of = |route: &Route| {
        let known = route.metrics.iter().find_map(|m| m.mtu);
        known.or_else(|| links.iter().find(|l| l.ifname == route.dev).map(|l| l.mtu))
    };
    let outer = routes.iter().filter_map(of).min().unwrap_or(ETHERNET_MTU);
    outer.saturating_sub(OVERHEAD).clamp(MTU_MIN, MTU_MAX)
}

/// The largest datagram payload in the tunnel. It is at least the module's minimum, so IP fragments
/// datagrams on a path with a smaller MTU.
pub(super) fn payload(mtu: u32) -> u32 {
    mtu.saturating_sub(DATAGRAM_OVERHEAD).max(MTU_PAYLOAD_MIN.into())
}

/// The arguments of the commands that give the interface its address, route and MTU. They are
/// idempotent, so sessions with peers survive.
///
/// `index` is the interface index to use if the interface has to be created.
pub(super) fn commands(
    config: &Config,
    links: &[Link],
    mtu: u32,
    index: Option<u32>,
) -> Result<Vec<String>, Problem> {
    let network = config.network;
    let taken = |link: &&Link| {
        link.ifname != INTERFACE
            && link.addresses().any(|(ip, len)| network.overlaps(Network::of(ip, len)))
    };
    if let Some(link) = links.iter().find(taken) {
        return Err(Problem::AddressTaken(link.ifname.clone(), network));
    }
    let (own, len) = (network.address(config.own), network.len());
    let there = ours(links);
    let mut calls = Vec::new();
    match there {
        Some(link) if !link.is_wireguard() => return Err(Problem::NotOurs),
        Some(_) => {}
        None => calls.push(add(index)),
    }
    // If the interface disappears, its traffic must be dropped instead of following another route
    // in plaintext.
    calls.push(format!("route replace blackhole {network} metric {WALL} proto {PROTO}"));
    let mut has_own = false;
    for (ip, prefix) in there.into_iter().flat_map(Link::addresses) {
        if (ip, prefix) == (own, len) {
            has_own = true;
        } else {
            calls.push(format!("address del {ip}/{prefix} dev {INTERFACE}"));
        }
    }
    if !has_own {
        calls.push(format!("address add {own}/{len} dev {INTERFACE}"));
    }
    calls.push(format!("link set dev {INTERFACE} mtu {mtu}"));
    Ok(calls)
}

fn add(index: Option<u32>) -> String {
    let index = index.map(|index| format!(" index {index}")).unwrap_or_default();
    format!("link add name {INTERFACE}{index} type wireguard")
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
