//! Protects the traffic between nodes with the kernel's WireGuard, unless `encryption = "plain"`.
//!
//! ```text
//! module's socket ── holon0 (10.213.77.SLOT+1) ── WireGuard ── nodes' real addresses
//! ```
//!
//! All traffic between nodes passes through [`INTERFACE`]. WireGuard accepts from each peer only
//! packets with that peer's tunnel address, so the source address authenticates the sender. The
//! module's sockets are bound to the interface as well as to the address, and so receive nothing
//! from other interfaces.
//!
//! The interface outlives the daemon, because the module keeps using it, and is removed when the
//! module is unloaded. If the setup fails, the module gets no peers: there is no fallback to
//! plaintext.

mod command;
mod device;
mod key;
mod monitor;
mod network;
mod plan;
mod problem;
mod query;
mod setup;

pub(crate) use device::{endpoints, set_endpoint};
pub(crate) use key::PublicKey;
pub(crate) use monitor::Tunnel;
pub(crate) use network::Network;
pub(crate) use problem::Problem;
pub(crate) use query::{own_address, Handshake};
pub use setup::{key_line, take_down};
pub(crate) use setup::{own_key, set_up, shared_secrets, still_talks, turn, Binding};

/// The tunnel's interface.
pub(crate) const INTERFACE: &str = "holon0";

#[cfg(test)]
mod tests {
    use crate::config::Config;

    /// Three nodes with keys, the first of them ours.
    pub(crate) fn config() -> Config {
        let node = |slot: u32, key: &str| {
            let n = slot + 1;
            format!(
                "[[node]]\nslot={slot}\nname=\"node{n}\"\naddr=\"10.77.0.{n}\"\nkey=\"{key}\"\n"
            )
        };
        let keys = [
            "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=",
            "AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=",
            "AwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwM=",
        ];
        let text: String = (0..).zip(keys).map(|(slot, key)| node(slot, key)).collect();
        Config::parse(&text, "node1").expect("good")
    }
}
