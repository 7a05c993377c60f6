//! What members tell `holond check`, on a node or on a machine that has a token. Asking neither
//! claims nor spends the token.

use super::token::{random, Token};
use super::wire;
use super::Members;
use crate::host::accounts::Accounts;
use crate::rpc::{request, QUERY_TIME};
use anyhow::{anyhow, Context, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

/// The port on which a node listens while it has tokens.
pub(crate) const JOIN_PORT: u16 = wire::PORT;
/// How long a member may take to accept a connection.
pub(crate) const CONNECT_TIME: Duration = Duration::from_secs(5);
/// How long a datagram may arrive after the reply that was sent behind it.
const ECHO_TIME: Duration = Duration::from_secs(2);
const ECHOES: usize = 3;
/// Leaves room for the rest of a [`Description`] in a message of [`wire`].
const ACCOUNTS_LEN_MAX: usize = 48 << 10;

/// Asks a node for its [`Description`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Describe;
request!(Describe => Description);

/// The properties of a node that have to agree with those of the others.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Description {
    pub(crate) name: String,
    /// The release of its kernel.
    pub(crate) kernel: String,
    /// Its time of day, as [`time_ms`] returns it.
    pub(crate) time_ms: u64,
    pub(crate) accounts: Option<Accounts>,
    /// The CPU features of each node that it knows, by name.
    pub(crate) cpus: BTreeMap<String, u64>,
}

/// The milliseconds since 1970.
pub(crate) fn time_ms() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |it| u64::try_from(it.as_millis()).unwrap_or(u64::MAX))
}

impl Members {
    pub(super) fn describe(&self) -> Description {
        let fits =
            |it: &Accounts| serde_json::to_vec(it).is_ok_and(|it| it.len() < ACCOUNTS_LEN_MAX);
        let accounts = Accounts::read(Path::new("/")).filter(fits);
        let state = self.cluster.state();
        let cpus = self.node.config.nodes.iter().filter_map(|node| {
            Some((node.name.clone(), state.machines.get(node.slot)?.cpu_features?))
        });
        let cpus = cpus.collect();
        let kernel = state.machines.get(self.node.own()).map(|it| it.kernel.clone());
        let (name, kernel) = (self.node.name().into(), kernel.unwrap_or_default());
        Description { name, kernel, time_ms: time_ms(), accounts, cpus }
    }

    /// The descriptions of the nodes that reply, as JSON.
    pub(crate) fn survey(&self) -> String {
        let replies = self.cluster.call_each(&self.cluster.all_up(), &Describe, QUERY_TIME);
        let all = Vec::from_iter(replies.into_iter().filter_map(|(_, reply)| reply.ok()));
        serde_json::to_string(&all).unwrap_or_default()
    }
}

fn wildcard(peer: IpAddr, port: u16) -> SocketAddr {
    match peer {
        IpAddr::V4(_) => SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), port),
        IpAddr::V6(_) => SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), port),
    }
}

/// A UDP socket that is connected to `peer`.
pub(crate) fn udp_to(peer: SocketAddr) -> std::io::Result<UdpSocket> {
    let socket = UdpSocket::bind(wildcard(peer.ip(), 0))?;
    socket.connect(peer).map(|()| socket)
}

/// Sends the nonce of an inquiry to the port that its sender would have as a node. WireGuard does
/// not reply to strangers, so nothing else would show that a firewall drops its datagrams.
pub(super) fn echo(to: SocketAddr, nonce: &[u8]) {
    if let Ok(socket) = udp_to(to) {
        // The machine reports that they are missing.
        (0..ECHOES).for_each(|_| drop(socket.send(nonce)));
    }
}

/// The address of the tunnel of the node that has issued a token.
pub(crate) fn issuer_of(token: &str) -> Option<SocketAddr> {
    Token::decode(token).map(|it| it.issuer)
}

/// Asks the node that has issued a token. Also returns whether its datagrams reach this machine,
/// unless the port for them is taken, and the [`time_ms`] of the reply.
pub(crate) fn inquire(token: &str) -> Result<(Description, Option<bool>, u64)> {
    let Token { issuer, secret } = Token::decode(token).context("the token is mistyped")?;
    let stream =
        TcpStream::connect_timeout(&SocketAddr::new(issuer.ip(), JOIN_PORT), CONNECT_TIME)?;
    let (socket, nonce) = (UdpSocket::bind(wildcard(issuer.ip(), issuer.port())).ok(), random()?);
    let description = wire::inquire(&stream, &secret, &nonce)?.map_err(|it| anyhow!(it.why))?;
    let replied = time_ms();
    Ok((description, socket.map(|it| has_received(&it, &nonce)), replied))
}

fn has_received(socket: &UdpSocket, nonce: &[u8]) -> bool {
    let mut buffer = [0; 64];
    let mut next = || socket.recv(&mut buffer).ok().map(|len| buffer[..len] == *nonce);
    // The peers of an earlier cluster may be sending too.
    socket.set_read_timeout(Some(ECHO_TIME)).is_ok()
        && std::iter::from_fn(&mut next).take(8).any(|is_it| is_it)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_echo_is_told_from_other_datagrams() {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let addr = socket.local_addr().expect("bound");
        [b"other", b"nonce"].into_iter().for_each(|it| echo(addr, it));
        assert!(has_received(&socket, b"nonce"));
    }

    #[test]
    fn a_survey_includes_this_node() {
        let json = Members::new(&crate::daemon::tests::daemon().jobs).survey();
        let all: Vec<Description> = serde_json::from_str(&json).expect("JSON");
        assert_eq!(Vec::from_iter(all.iter().map(|it| it.name.as_str())), ["node1"]);
    }
}
