//! The errors that prevent the tunnel from being set up, each with a stable name.

use super::key::{KeyError, PublicKey};
use super::network::Network;
use super::INTERFACE;
use holon_api::rows::Reason;
use thiserror::Error;

/// Why traffic cannot be protected as `nodes.toml` requires.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum Problem {
    /// The module is not available.
    #[error("the module is not loaded, so nothing is sent to other nodes")]
    NoModule,
    /// The kernel has no WireGuard driver.
    #[error("this kernel does not support WireGuard ({0}): install its `wireguard` module")]
    NoWireguard(String),
    /// A program is missing: its name, and the package that provides it.
    #[error("`{0}` was not found: install the package {1}")]
    NoTool(&'static str, &'static str),
    /// Another interface has addresses of the tunnel's network.
    #[error(
        "{0} has an address in {1}, the tunnel's network: set a different `network` in nodes.toml"
    )]
    AddressTaken(String, Network),
    /// Another socket is bound to the tunnel's port.
    #[error("UDP port {0} is already in use: free it, or set a different `port` in nodes.toml")]
    PortTaken(u16),
    /// The interface's name is taken.
    #[error("{INTERFACE} exists but is not a WireGuard interface: delete or rename it")]
    NotOurs,
    /// The interface has gone.
    #[error("the interface {INTERFACE} was deleted: restart holond")]
    Gone,
    /// The private key's file can't be used: its path, and why.
    #[error("{0}: {1}")]
    KeyFile(String, KeyError),
    /// The private key does not belong to the public one in `nodes.toml`.
    #[error(
        "nodes.toml gives this node the key {given}, but its real key is {own}: correct nodes.toml \
         on all nodes"
    )]
    OtherKey {
        /// The key in the file.
        given: PublicKey,
        /// The key that is derived from the private one.
        own: PublicKey,
    },
    /// An earlier daemon has configured the module differently: its binding, and the wanted one.
    #[error(
        "the module is bound to {0} instead of {1}: drain this node, unload the module, and start \
         holond again"
    )]
    Bound(String, String),
    /// A command failed: its command line, and its error output.
    #[error("`{0}` failed: {1}")]
    Failed(String, String),
    /// WireGuard has refused a request, for this reason.
    #[error("WireGuard has refused a request about {INTERFACE}: {0}")]
    Request(String),
}

impl Problem {
    /// A stable short name.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::NoModule => "no-module",
            Self::NoWireguard(_) => "no-wireguard",
            Self::NoTool(..) => "no-tool",
            Self::AddressTaken(..) => "address-taken",
            Self::PortTaken(_) => "port-taken",
            Self::NotOurs => "interface-taken",
            Self::Gone => "interface-gone",
            Self::KeyFile(..) => "key-file",
            Self::OtherKey { .. } => "other-key",
            Self::Bound(..) => "bound-elsewhere",
            Self::Failed(..) | Self::Request(_) => "command-failed",
        }
    }

    /// The name and the text, for `clusterctl status`.
    pub(crate) fn reason(&self) -> Reason {
        Reason { name: self.name().into(), text: self.to_string() }
    }
}
