//! The commands that form a cluster.

use super::values::duration_ms;
use clap::{value_parser, Subcommand};
use holon_api::members::TOKEN_TTL_MAX_MS;
use std::net::SocketAddr;

const TOKEN_TTL: &str = "15m";

/// The commands that form a cluster.
#[derive(Subcommand, Debug)]
pub enum MembersCommand {
    /// Make this machine the first node of a new cluster (root only)
    ///
    /// This writes /etc/holon/nodes.toml, starts holond, and prints the commands with which two
    /// more machines can join. `holond reset` undoes it.
    Init {
        /// The address at which the other nodes will reach this one
        ///
        /// The default is that of the hostname, or else of the interface with the default route.
        #[arg(long, value_name = "IP[:PORT]", value_parser = endpoint)]
        addr: Option<SocketAddr>,
        /// Multiply all timeouts by N, for slow or emulated machines
        #[arg(long, value_name = "N", default_value_t = 1)]
        #[arg(value_parser = value_parser!(u32).range(1..=1000))]
        timescale: u32,
        /// The addresses inside the tunnel, if 10.213.77.0/24 is in use
        #[arg(long, value_name = "ADDRESS/PREFIX")]
        network: Option<String>,
        /// How long the two tokens are valid
        #[arg(long, value_name = "TIME", default_value = TOKEN_TTL, value_parser = ttl_ms)]
        ttl: u64,
    },
    /// Add this machine to a cluster (root only)
    ///
    /// It gets the settings of the node that made the token, starts holond, and waits until it is a
    /// member.
    Join {
        /// A token from `clusterctl init` or `clusterctl token create`, or - to read it from stdin
        token: String,
        /// Only vote, and take no work from other nodes
        #[arg(long)]
        witness: bool,
        /// The address at which the other nodes reach this one
        ///
        /// The default is the address from which it reaches the node that made the token.
        #[arg(long, value_name = "IP[:PORT]", value_parser = endpoint)]
        addr: Option<SocketAddr>,
    },
    /// Invite machines into the cluster
    #[command(subcommand)]
    Token(TokenCommand),
    /// Complete an upgrade of Holon
    #[command(subcommand, hide = true)]
    Upgrade(UpgradeCommand),
}

/// The subcommands of `token`.
#[derive(Subcommand, Debug)]
pub enum TokenCommand {
    /// Print a token with which one machine can join (root only)
    ///
    /// Keep it secret: a node has root's rights on all others. Restarting holond on this node
    /// revokes its tokens.
    Create {
        /// How long the token is valid, up to 24h
        #[arg(long, value_name = "TIME", default_value = TOKEN_TTL, value_parser = ttl_ms)]
        ttl: u64,
    },
}

/// The subcommands of `upgrade`.
#[derive(Subcommand, Debug)]
pub enum UpgradeCommand {
    /// Switch a cluster that was upgraded from 0.1.0 to the replicated log (root only)
    ///
    /// All nodes must be up, with release 0.2.0 or later. They cannot go back to 0.1.0 afterwards.
    /// Until then, a node with this release does not vote and runs no restartable jobs.
    Finish,
}

/// An address without a port gets port 0.
fn endpoint(text: &str) -> Result<SocketAddr, String> {
    let addr = text.parse().or_else(|_| text.parse().map(|ip| SocketAddr::new(ip, 0)));
    addr.map_err(|_| "expected an IP address, such as 192.0.2.1 or 192.0.2.1:7788".into())
}

fn ttl_ms(text: &str) -> Result<u64, String> {
    let time = Some(duration_ms(text)?).filter(|time| (1000..=TOKEN_TTL_MAX_MS).contains(time));
    time.ok_or_else(|| "expected 1s to 24h".into())
}
