//! Queries the state of the tunnel: interfaces, routes, and the latest handshake with each peer.

use super::device::{self, Peers};
use super::problem::Problem;
use super::{command, plan, INTERFACE};
use crate::config::{Config, NodeConfig};
use holon_api::rows::TunnelPeerRow;
use std::net::{IpAddr, ToSocketAddrs};
use std::time::{SystemTime, UNIX_EPOCH};

/// WireGuard expires a session after this time. With traffic, it renews the handshake well before.
const FRESH_S: u64 = 180;

/// The last handshake with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Handshake {
    /// It is recent, with this age in seconds.
    Fresh(u64),
    /// Its session has expired. This is its age in seconds.
    Stale(u64),
    /// There was none since the interface was made.
    Never,
    /// The interface does not know the peer.
    Unknown,
}

impl Handshake {
    /// A stable short name.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Fresh(_) => "fresh",
            Self::Stale(_) => "stale",
            Self::Never => "never",
            Self::Unknown => "unknown",
        }
    }

    /// Explains why a peer is down, if the handshake shows a cause.
    pub(crate) fn complaint(self, node: &NodeConfig) -> Option<String> {
        let outer = node.outer;
        match self {
            Self::Fresh(_) => None,
            Self::Stale(age) => Some(format!(
                "no WireGuard handshake for {age} s: check that it is running and reachable at \
                 {outer}, that its key has not changed, and that its clock was not set back"
            )),
            Self::Never => Some(format!(
                "no WireGuard handshake so far: check that it is running and reachable at {outer}, \
                 and that nodes.toml on both nodes has the keys that `holond key` prints"
            )),
            Self::Unknown => Some(format!("its key is missing from {INTERFACE}: restart holond")),
        }
    }

    /// Its age in seconds, if there was one.
    fn age_s(self) -> Option<u64> {
        match self {
            Self::Fresh(age) | Self::Stale(age) => Some(age),
            Self::Never | Self::Unknown => None,
        }
    }
}

/// The last handshake with each peer, by slot.
pub(crate) fn handshakes(config: &Config) -> Result<Vec<(u32, Handshake)>, Problem> {
    let known = device::peers()?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    Ok(of_peers(config, &known, now))
}

fn of_peers(config: &Config, known: &Peers, now_s: u64) -> Vec<(u32, Handshake)> {
    let peers = config.nodes.iter().filter(|node| node.slot != config.own);
    let last = |node: &NodeConfig| match known.get(&node.key.as_ref()?.bytes())?.last_handshake_s {
        0 => Some(Handshake::Never),
        // It lies in the future if the clock has been set back.
        time => Some(match now_s.saturating_sub(time) {
            age if age <= FRESH_S => Handshake::Fresh(age),
            age => Handshake::Stale(age),
        }),
    };
    peers.map(|node| (node.slot, last(node).unwrap_or(Handshake::Unknown))).collect()
}

/// The peers' rows for `clusterctl status`.
pub(super) fn rows(config: &Config, handshakes: &[(u32, Handshake)]) -> Vec<TunnelPeerRow> {
    let row = |(slot, handshake): &(u32, Handshake)| {
        let node = config.node(*slot)?;
        Some(TunnelPeerRow {
            node: node.name.clone(),
            address: node.addr.to_string(),
            endpoint: node.outer.to_string(),
            handshake: handshake.name().into(),
            age_s: handshake.age_s(),
        })
    };
    handshakes.iter().filter_map(row).collect()
}

/// All interfaces.
pub(super) fn links() -> Result<Vec<plan::Link>, Problem> {
    json("-details address show")
}

/// The address at which other machines most likely reach this one.
pub(crate) fn own_address(hostname: &str) -> Option<IpAddr> {
    let named = (hostname, 0).to_socket_addrs().into_iter().flatten();
    let named: Vec<IpAddr> = named.map(|addr| addr.ip()).collect();
    let default = json::<plan::Route>("route show default");
    plan::own_address(&links().ok()?, &named, &default.unwrap_or_default())
}

/// The routes to the peers. A peer that is unreachable has none.
pub(super) fn routes(config: &Config) -> Vec<plan::Route> {
    let peers = config.nodes.iter().filter(|node| node.slot != config.own);
    let ways = peers.map(|node| json::<plan::Route>(&format!("route get {}", node.outer.ip())));
    ways.filter_map(Result::ok).flatten().collect()
}

fn json<T: for<'a> serde::Deserialize<'a>>(args: &str) -> Result<Vec<T>, Problem> {
    let text = command::ip(&format!("-json {args}"))?;
    let odd = |error| Problem::Failed(format!("ip {args}"), format!("unexpected output: {error}"));
    serde_json::from_str(&text).map_err(odd)
}

#[cfg(test)]
mod tests {
    use super::super::tests::config;
    use super::*;

    #[test]
    fn handshakes_are_told_by_their_age() {
        let peer = |(key, last_handshake_s)| {
            ([key; 32], device::Peer { endpoint: None, last_handshake_s })
        };
        let known = Peers::from([(2, 1000), (3, 0)].map(peer));
        let of = |now| of_peers(&config(), &known, now);
        assert_eq!(of(1180), [(1, Handshake::Fresh(180)), (2, Handshake::Never)]);
        assert_eq!(of(1181)[0], (1, Handshake::Stale(181)));
        assert_eq!(of(900)[0], (1, Handshake::Fresh(0)), "a clock that was set back");
        assert_eq!(
            of_peers(&config(), &Peers::new(), 1),
            [(1, Handshake::Unknown), (2, Handshake::Unknown)]
        );
    }

    #[test]
    fn only_what_may_be_the_cause_is_complained_of() {
        let config = config();
        let node = config.node(1).expect("a node");
        assert_eq!(Handshake::Fresh(9).complaint(node), None);
        let never = Handshake::Never.complaint(node).expect("a complaint");
        assert!(never.contains("10.77.0.2:7788") && never.contains("holond key"), "{never}");
        let stale = Handshake::Stale(400).complaint(node).expect("a complaint");
        assert!(stale.contains("400 s") && stale.contains("clock"), "{stale}");
    }

    #[test]
    fn rows_have_both_addresses() {
        let rows = rows(&config(), &[(2, Handshake::Stale(200))]);
        let row = &rows[0];
        assert_eq!((row.node.as_str(), row.handshake.as_str()), ("node3", "stale"));
        assert_eq!((row.address.as_str(), row.age_s), ("10.213.77.3:288", Some(200)));
        assert_eq!(row.endpoint, "10.77.0.3:7788");
    }
}
