//! Creates and removes the WireGuard tunnel.

use super::{command, device, key, plan, query, Problem, INTERFACE};
use crate::config::{Config, Encryption};
use anyhow::Context;
use nix::fcntl::{Flock, FlockArg};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;

/// The sysctl with the address and interface that the module is bound to.
const BOUND: &str = "/proc/sys/holon/wire";

const DRIVER: &str = "/sys/module/wireguard";

/// The lock file for changes to the tunnel.
const TURN: &str = "/run/holon/wire.lock";

/// Serializes the creation and removal of the tunnel. A daemon may start while the tunnel of a
/// module that was just unloaded is still being removed.
pub(crate) fn turn() -> anyhow::Result<Flock<File>> {
    let file = File::create(TURN).with_context(|| format!("cannot create {TURN}"))?;
    Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, errno)| errno).context("flock")
}

/// The interface and datagram size to configure the module with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Binding {
    /// The index of the only interface to use, or 0 for any.
    pub(crate) ifindex: u32,
    /// Payload bytes per datagram; 0: the module's default.
    pub(crate) mtu: u32,
}

/// The address and interface that a configured module is bound to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Bound {
    address: SocketAddr,
    ifindex: u32,
}

impl Bound {
    fn parse(text: &str) -> Option<Self> {
        let (address, ifindex) = text.trim().split_once(" dev ")?;
        Some(Self { address: address.parse().ok()?, ifindex: ifindex.parse().ok()? })
    }

    /// Whether its interface still exists, if it needs one. `tunnel` is the tunnel's current index.
    fn stands(&self, tunnel: Option<u32>) -> bool {
        self.ifindex == 0 || tunnel == Some(self.ifindex)
    }

    fn text(&self) -> String {
        match self.ifindex {
            0 => format!("{} without encryption", self.address),
            _ => format!("{} through interface {}", self.address, self.ifindex),
        }
    }
}

/// Whether the module still has the working binding that an earlier daemon gave it.
pub(crate) fn still_talks() -> bool {
    let index = fs::read_to_string(format!("/sys/class/net/{INTERFACE}/ifindex"));
    let index = index.ok().and_then(|text| text.trim().parse().ok());
    let bound = Bound::parse(&fs::read_to_string(BOUND).unwrap_or_default());
    bound.is_some_and(|bound| bound.stands(index))
}

/// Sets up the network as `nodes.toml` specifies. This is idempotent.
pub(crate) fn set_up(config: &Config) -> Result<Binding, Problem> {
    let bound = Bound::parse(&fs::read_to_string(BOUND).unwrap_or_default());
    let binding = match config.encryption {
        Encryption::Wireguard => make(config, bound)?,
        Encryption::Plain => {
            tidy(bound);
            Binding { ifindex: 0, mtu: config.mtu }
        }
    };
    let wanted = Bound { address: config.own_node().addr, ifindex: binding.ifindex };
    match bound {
        Some(bound) if bound != wanted => Err(Problem::Bound(bound.text(), wanted.text())),
        _ => Ok(binding),
    }
}

/// Removes an interface that is left from before `encryption` was changed to `plain`.
fn tidy(bound: Option<Bound>) {
    let there = Path::new("/sys/class/net").join(INTERFACE).exists();
    if there && bound.is_none_or(|bound| bound.ifindex == 0) {
        if let Err(problem) = remove() {
            log::warn!("cannot remove {INTERFACE}: {problem}");
        }
    }
}

/// Creates or updates the interface.
fn make(config: &Config, bound: Option<Bound>) -> Result<Binding, Problem> {
    let own = config.own_node();
    let key = listed_key(config)?;
    let links = query::links()?;
    let mut routes = query::routes(config);
    if config.nodes.len() == 1 {
        // The module keeps its datagram size when further nodes join.
        let holder = links.iter().find(|link| link.usable().any(|ip| ip == own.outer.ip()));
        routes.extend(holder.map(plan::Route::through));
    }
    let mtu = plan::mtu(&links, &routes);
    // A module that is already bound knows the interface by its index.
    let index = bound.map(|bound| bound.ifindex).filter(|index| *index != 0);
    for args in plan::commands(config, &links, mtu, index)? {
        command::ip(&args).map_err(|problem| match problem {
            // Creating an interface loads the driver if the kernel has one.
            Problem::Failed(_, why) if !Path::new(DRIVER).exists() => Problem::NoWireguard(why),
            problem => problem,
        })?;
    }
    device::configure(config, &key)?;
    // An interface that is down binds its port only now, and the status of `ip` names no cause.
    command::ip(&format!("link set dev {INTERFACE} up")).map_err(|problem| {
        let port = own.outer.port();
        if is_bound(port) {
            Problem::PortTaken(port)
        } else {
            problem
        }
    })?;
    let links = query::links()?;
    let made = plan::ours(&links).ok_or(Problem::Gone)?;
    let fits = if config.mtu == 0 { plan::payload(mtu) } else { config.mtu };
    Ok(Binding { ifindex: made.ifindex, mtu: fits })
}

/// WireGuard needs the port for both IP versions.
fn is_bound(port: u16) -> bool {
    let any: [IpAddr; 2] = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    any.into_iter()
        .any(|ip| UdpSocket::bind((ip, port)).is_err_and(|e| e.kind() == ErrorKind::AddrInUse))
}

/// This node's `key` line for `nodes.toml`. Generates the key if there is none.
pub fn key_line() -> anyhow::Result<String> {
    Ok(format!("key = \"{}\"", own_key()?))
}

/// This node's public key. Generates the key if there is none.
pub(crate) fn own_key() -> Result<key::PublicKey, Problem> {
    Ok(key::ensure(Path::new(key::PATH))?.public())
}

/// The secret that this node shares with each peer that has a key, by slot.
pub(crate) fn shared_secrets(config: &Config) -> Result<Vec<(u32, [u8; 32])>, Problem> {
    let key = listed_key(config)?;
    let peers = config.nodes.iter().filter(|node| node.slot != config.own);
    Ok(peers.filter_map(|node| Some((node.slot, key.shared_with(node.key.as_ref()?)?))).collect())
}

/// This node's private key, if it is the one in `nodes.toml`.
fn listed_key(config: &Config) -> Result<key::PrivateKey, Problem> {
    let key = key::ensure(Path::new(key::PATH))?;
    let own = key.public();
    match config.own_node().key.as_ref().filter(|given| **given != own) {
        Some(given) => Err(Problem::OtherKey { given: given.clone(), own }),
        None => Ok(key),
    }
}

/// Removes the tunnel after the module has been unloaded. Fails while the module is still bound.
pub fn take_down() -> anyhow::Result<()> {
    fs::create_dir_all("/run/holon").context("cannot create /run/holon")?;
    let _turn = turn()?;
    if let Some(bound) = Bound::parse(&fs::read_to_string(BOUND).unwrap_or_default()) {
        anyhow::bail!("the module is still bound to {}: unload it first", bound.text());
    }
    remove()?;
    Ok(())
}

/// Removes the interface with its peers, and the blackhole route.
fn remove() -> Result<(), Problem> {
    if plan::ours(&query::links()?).is_some_and(plan::Link::is_wireguard) {
        command::ip(&format!("link delete dev {INTERFACE}"))?;
    }
    command::ip(&format!("route flush type blackhole proto {}", plan::PROTO)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_port_is_detected() {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        assert!(is_bound(socket.local_addr().expect("bound").port()));
        assert!(!is_bound(0), "port 0 selects a free one");
    }

    #[test]
    fn where_the_module_talks_is_read() {
        let bound = Bound::parse("10.213.77.1:7789 dev 7\n").expect("good");
        assert_eq!((bound.address.port(), bound.ifindex), (7789, 7));
        assert_eq!(bound.text(), "10.213.77.1:7789 through interface 7");
        let clear = Bound::parse("10.77.0.1:7788 dev 0").expect("good");
        assert_eq!(clear.text(), "10.77.0.1:7788 without encryption");
        assert!(clear.stands(None) && bound.stands(Some(7)));
        assert!(!bound.stands(None) && !bound.stands(Some(8)), "the tunnel was made anew");
        for text in ["", "none", "10.77.0.1:7788", "x dev 1", "10.77.0.1:7788 dev x"] {
            assert_eq!(Bound::parse(text), None, "{text}");
        }
    }
}
