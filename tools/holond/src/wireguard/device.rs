//! Reads and changes the tunnel's keys and peers through WireGuard's netlink interface.

use super::key::{PrivateKey, PublicKey};
use super::{Problem, INTERFACE};
use crate::config::{Config, NodeConfig};
use crate::host::netlink;
use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use netlink_packet_core_09::{Emitable, NlasIterator, Parseable};
use netlink_packet_wireguard::{
    WireguardAddressFamily as Family, WireguardAllowedIp as AllowedIp,
    WireguardAllowedIpAttr as IpAttribute, WireguardAttribute as Attribute,
    WireguardCmd as Command, WireguardPeer, WireguardPeerAttribute as PeerAttribute,
    WireguardPeerFlags as Flags,
};
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};

/// What the kernel knows of a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Peer {
    /// WireGuard changes it by itself when an authenticated packet arrives from elsewhere.
    pub(super) endpoint: Option<SocketAddr>,
    /// In seconds since 1970, or 0 if there was none.
    pub(super) last_handshake_s: u64,
}

/// By public key.
pub(super) type Peers = HashMap<[u8; 32], Peer>;

fn call(command: Command, flags: u16, mut body: Vec<Attribute>) -> anyhow::Result<Vec<Attribute>> {
    body.insert(0, Attribute::IfName(INTERFACE.into()));
    let mut bytes = vec![0; body.as_slice().buffer_len()];
    body.as_slice().emit(&mut bytes);
    let socket = netlink::socket()?;
    let family = netlink::family(&socket, "wireguard")?;
    let request = netlink::message(family, command.into(), flags, &bytes)?;
    let reply = netlink::exchange(&socket, &request)?;
    NlasIterator::new(&reply).map(|it| Ok(Attribute::parse(&it?)?)).collect()
}

fn errno(error: &anyhow::Error) -> Option<i32> {
    error.downcast_ref::<io::Error>()?.raw_os_error()
}

fn problem(error: anyhow::Error) -> Problem {
    match errno(&error) {
        // Without the driver there is no family, and so no interface either.
        Some(libc::ENODEV | libc::ENOENT) => Problem::Gone,
        Some(libc::EOPNOTSUPP) => Problem::NotOurs,
        _ => Problem::Request(error.to_string()),
    }
}

pub(super) fn peers() -> Result<Peers, Problem> {
    call(Command::GetDevice, NLM_F_DUMP, Vec::new()).map(peers_in).map_err(problem)
}

/// A peer that does not fit into one part of the reply is continued in the next.
fn peers_in(reply: Vec<Attribute>) -> Peers {
    let mut peers = Peers::new();
    for attribute in reply {
        let Attribute::Peers(list) = attribute else { continue };
        for WireguardPeer(attributes) in list {
            let Some(PeerAttribute::PublicKey(key)) = attributes.first() else { continue };
            let peer = peers.entry(*key).or_default();
            for attribute in &attributes {
                match attribute {
                    PeerAttribute::Endpoint(address) => peer.endpoint = Some(*address),
                    PeerAttribute::LastHandshake(time) => {
                        peer.last_handshake_s = time.seconds.try_into().unwrap_or_default();
                    }
                    _ => {}
                }
            }
        }
    }
    peers
}

/// Gives the interface its key, its port and exactly the listed peers. Sessions with those survive.
pub(super) fn configure(config: &Config, key: &PrivateKey) -> Result<(), Problem> {
    let result = call(Command::SetDevice, NLM_F_ACK, settings(config, key, &peers()?));
    result.map(drop).map_err(|error| match errno(&error) {
        Some(libc::EADDRINUSE) => Problem::PortTaken(config.own_node().outer.port()),
        _ => problem(error),
    })
}

/// Each peer is allowed only its own tunnel address.
fn settings(config: &Config, key: &PrivateKey, present: &Peers) -> Vec<Attribute> {
    let others = config.nodes.iter().filter(|node| node.slot != config.own);
    let listed = Vec::from_iter(others.filter_map(|node| Some((node.key.as_ref()?.bytes(), node))));
    let former = present.keys().filter(|key| listed.iter().all(|(it, _)| it != *key));
    let mut peers = Vec::from_iter(former.map(|key| peer(*key, Flags::RemoveMe, [])));
    peers.extend(listed.iter().map(|(key, node)| {
        let allowed = PeerAttribute::AllowedIps(vec![only(node.addr.ip())]);
        peer(*key, Flags::ReplaceAllowedIps, [PeerAttribute::Endpoint(node.outer), allowed])
    }));
    vec![
        Attribute::PrivateKey(key.reveal()),
        Attribute::ListenPort(config.own_node().outer.port()),
        Attribute::Peers(peers),
    ]
}

fn peer<const N: usize>(key: [u8; 32], flags: Flags, rest: [PeerAttribute; N]) -> WireguardPeer {
    let first = [PeerAttribute::PublicKey(key), PeerAttribute::Flags(flags)];
    WireguardPeer(first.into_iter().chain(rest).collect())
}

fn only(ip: IpAddr) -> AllowedIp {
    let (family, len) = if ip.is_ipv4() { (Family::Ipv4, 32) } else { (Family::Ipv6, 128) };
    AllowedIp(vec![IpAttribute::Family(family), IpAttribute::IpAddr(ip), IpAttribute::Cidr(len)])
}

/// Where the tunnel sends each peer's packets, by slot.
pub(crate) fn endpoints(config: &Config) -> Result<HashMap<u32, SocketAddr>, Problem> {
    let peers = peers()?;
    let of =
        |node: &NodeConfig| Some((node.slot, peers.get(&node.key.as_ref()?.bytes())?.endpoint?));
    Ok(config.nodes.iter().filter_map(of).collect())
}

/// This does nothing if the peer has just been removed.
pub(crate) fn set_endpoint(node: &NodeConfig, endpoint: SocketAddr) -> Result<(), Problem> {
    let Some(key) = node.key.as_ref().map(PublicKey::bytes) else { return Ok(()) };
    let change = peer(key, Flags::UpdateOnly, [PeerAttribute::Endpoint(endpoint)]);
    call(Command::SetDevice, NLM_F_ACK, vec![Attribute::Peers(vec![change])])
        .map(drop)
        .map_err(problem)
}

#[cfg(test)]
mod tests {
    use super::super::key::tests::private;
    use super::super::tests::config;
    use super::*;
    use netlink_packet_wireguard::WireguardTimeSpec;

    fn address(text: &str) -> SocketAddr {
        text.parse().expect("an address")
    }

    #[test]
    fn listed_peers_speak_for_themselves_alone_and_others_are_removed() {
        let present = Peers::from([2, 9].map(|it| ([it; 32], Peer::default())));
        let listed = |n: u8| {
            let allowed = PeerAttribute::AllowedIps(vec![only([10, 213, 77, n].into())]);
            let endpoint = PeerAttribute::Endpoint(address(&format!("10.77.0.{n}:7788")));
            peer([n; 32], Flags::ReplaceAllowedIps, [endpoint, allowed])
        };
        let peers = vec![peer([9; 32], Flags::RemoveMe, []), listed(2), listed(3)];
        assert_eq!(
            settings(&config(), &private([64; 32]), &present),
            [Attribute::PrivateKey([64; 32]), Attribute::ListenPort(7788), Attribute::Peers(peers)]
        );
    }

    #[test]
    fn a_peer_may_be_spread_over_parts_of_a_reply() {
        let endpoint = address("[2001:db8::2]:9");
        let time = WireguardTimeSpec { seconds: 1000, nano_seconds: 0 };
        let parts = [PeerAttribute::Endpoint(endpoint), PeerAttribute::LastHandshake(time)];
        let reply = parts.map(|it| Attribute::Peers(vec![peer([2; 32], Flags::empty(), [it])]));
        let whole = Peer { endpoint: Some(endpoint), last_handshake_s: 1000 };
        assert_eq!(peers_in(reply.into()), Peers::from([([2; 32], whole)]));
    }
}
