//! Follows a change of this node's address with WireGuard.
//!
//! WireGuard answers to the address from which it has last heard a peer, so this node only has to
//! reach each peer once. If that has moved too, it tries other endpoints, including the broadcast
//! addresses of its subnets. Only the holder of the peer's key can answer, and needs no support
//! from its daemon for that.

use super::stored::Addresses;
use super::{is_active, Search, EAGER_ROUNDS};
use crate::config::NodeConfig;
use crate::host::interfaces::Attachment;
use crate::join::Members;
use crate::rpc::{request, QUERY_TIME};
use crate::wireguard;
use anyhow::Result;
use holon_cluster_state::nodes::Nodes;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

/// Asks from which address the receiver's WireGuard has last heard a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SeenAt {
    pub(crate) slot: u32,
}
request!(SeenAt => Option<SocketAddr>);

pub(crate) fn seen_at(members: &Members, slot: u32) -> Option<SocketAddr> {
    wireguard::endpoints(&members.node.config).ok()?.remove(&slot)
}

/// The search for a peer that is down.
struct Attempt {
    /// Its endpoint before the search.
    last: SocketAddr,
    round: usize,
    tried: SocketAddr,
}

pub(super) struct Tunnel {
    addresses: Addresses,
    attempts: HashMap<u32, Attempt>,
    /// How often a peer has been asked for this node's address.
    questions: usize,
    /// Whether this node has moved since the daemon started. Even if it is back at its listed
    /// address, peers may still use the other one.
    is_searching: bool,
    /// The rounds since this machine's addresses have last changed.
    quiet_rounds: usize,
}

impl Search for Tunnel {
    fn round(&mut self, members: &Members, here: &Attachment, is_new: bool) -> Result<()> {
        let config = &members.node.config;
        self.addresses.note_own(config, here);
        // If the present address is gone, this may be a foreign network, and a peer has to confirm.
        let is_attached = here.has(config.own_node().outer.ip());
        if let Some(ip) = self.addresses.regained(config, here).filter(|_| is_attached) {
            self.set_own(members, ip);
        }
        let own = config.own_node().outer;
        let is_listed = !config.joined || members.listed_address() == Some(own);
        let has_moved =
            self.addresses.configured(config.own).is_some() && !(is_listed && here.has(own.ip()));
        self.is_searching |= has_moved;
        self.quiet_rounds = if is_new { 0 } else { self.quiet_rounds + 1 };
        if config.joined && config.nodes.len() == 1 {
            // The default route or the host name may follow the address with a delay.
            if self.quiet_rounds < EAGER_ROUNDS || !here.has(own.ip()) {
                self.choose_alone(members, here);
            }
            return Ok(());
        }
        if is_new {
            self.attempts.values_mut().for_each(|attempt| attempt.round = 0);
        }
        for peer in config.nodes.iter().filter(|node| node.slot != config.own) {
            if members.cluster.is_up(peer.slot) {
                self.attempts.remove(&peer.slot);
            } else if self.is_searching {
                self.search(members, peer, here)?;
            }
        }
        match has_moved && config.joined {
            true => self.publish(members, here),
            false => Ok(()),
        }
    }
}

impl Tunnel {
    pub(super) fn new(members: &Members) -> Self {
        let addresses = Addresses::read(&members.node.state_dir);
        Self {
            addresses,
            attempts: HashMap::new(),
            questions: 0,
            is_searching: false,
            quiet_rounds: 0,
        }
    }

    fn search(&mut self, members: &Members, peer: &NodeConfig, here: &Attachment) -> Result<()> {
        let attempt = self.attempts.entry(peer.slot).or_insert_with(|| {
            let last = seen_at(members, peer.slot).unwrap_or(peer.outer);
            Attempt { last, round: 0, tried: last }
        });
        let mut next = attempt.last;
        if is_active(attempt.round) {
            // A host name in nodes.toml may have a new address.
            let named = (peer.host.as_str(), peer.outer.port()).to_socket_addrs();
            let known = [attempt.last, peer.outer].into_iter().chain(named.into_iter().flatten());
            let own = members.node.config.own_node().outer.ip();
            let all = candidates(known, peer.outer, own, here);
            next = all.iter().copied().cycle().nth(attempt.round).unwrap_or(next);
        }
        attempt.round += 1;
        if next != attempt.tried {
            wireguard::set_endpoint(peer, next)?;
            attempt.tried = next;
        }
        Ok(())
    }

    /// Puts the address at which a peer sees this node into the list. In a foreign network, that is
    /// a router's address, and the list stays as it is.
    fn publish(&mut self, members: &Members, here: &Attachment) -> Result<()> {
        let (cluster, config) = (&members.cluster, &members.node.config);
        let peers: Vec<u32> = cluster.state().synced.iter().copied().collect();
        self.questions += 1;
        let Some(turn) = self.questions.checked_rem(peers.len()) else { return Ok(()) };
        let seen = cluster.call(peers[turn], &SeenAt { slot: config.own }, QUERY_TIME);
        let Some(seen) = seen.ok().flatten().filter(|it| here.has(it.ip())) else { return Ok(()) };
        if !here.has(config.own_node().outer.ip()) {
            self.set_own(members, seen.ip());
        }
        let own = config.own_node().outer;
        if own.ip() == seen.ip() && cluster.has_quorum() {
            members.change(|nodes| {
                claim(nodes, config.own, own);
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Chooses the address as `clusterctl init` does, because the next tokens contain it.
    fn choose_alone(&mut self, members: &Members, here: &Attachment) {
        let (config, name) = (&members.node.config, members.node.name());
        let guess = || wireguard::own_address(name).filter(|ip| !config.network.contains(*ip));
        if let Some(ip) = self.addresses.when_alone(config, here, guess) {
            self.set_own(members, ip);
        }
    }

    fn set_own(&mut self, members: &Members, ip: IpAddr) {
        // A list that is being applied would bring the old address back.
        let _known = members.known.lock();
        self.addresses.set(&members.node.config, members.node.own(), ip);
    }
}

/// The endpoints at which a peer may be. If this node has got its `listed` address, the two may
/// have swapped.
fn candidates(
    known: impl Iterator<Item = SocketAddr>,
    listed: SocketAddr,
    own: IpAddr,
    here: &Attachment,
) -> Vec<SocketAddr> {
    let swapped = here.has(listed.ip()).then_some(own);
    let guesses = swapped.into_iter().chain(here.broadcasts.iter().copied());
    let mut all = Vec::new();
    for endpoint in known.chain(guesses.map(|ip| SocketAddr::new(ip, listed.port()))) {
        if !here.has(endpoint.ip()) && !all.contains(&endpoint) {
            all.push(endpoint);
        }
    }
    all
}

/// Lists a node at `addr`. Addresses must be unique, so a node that was listed there gets the one
/// that becomes free. That is right after a swap, and otherwise it corrects its entry itself.
fn claim(nodes: &mut Nodes, slot: u32, addr: SocketAddr) {
    let Some(freed) = nodes.get(slot).map(|node| node.addr) else { return };
    for node in &mut nodes.list {
        if node.slot == slot {
            node.addr = addr;
        } else if node.addr == addr {
            node.addr = freed;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holon_cluster_state::nodes::Listing;

    fn at(host: u8) -> SocketAddr {
        ([192, 0, 2, host], 7788).into()
    }

    #[test]
    fn a_peer_is_sought_everywhere_but_here() {
        let here = Attachment { addresses: [at(2).ip()].into(), broadcasts: [at(255).ip()].into() };
        let of = |host| candidates([at(host); 2].into_iter(), at(host), at(1).ip(), &here);
        assert_eq!(of(3), [at(3), at(255)]);
        assert_eq!(of(2), [at(1), at(255)]);
    }

    #[test]
    fn a_claim_leaves_the_addresses_unique() {
        let listing = |host: u8| Listing {
            slot: host.into(),
            name: String::new(),
            addr: at(host),
            key: String::new(),
            speed_percent: 100,
            leaving: false,
        };
        let mut nodes = Nodes { list: [1, 2, 3].map(listing).into(), ..Nodes::default() };
        let mut after = |slot, host| {
            claim(&mut nodes, slot, at(host));
            Vec::from_iter(nodes.list.iter().map(|node| node.addr))
        };
        assert_eq!(after(1, 2), [2, 1, 3].map(at));
        assert_eq!(after(2, 1), [2, 1, 3].map(at));
        assert_eq!(after(3, 9), [2, 1, 9].map(at));
    }
}
