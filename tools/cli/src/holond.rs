//! The command line of `holond`, without the hidden commands that only Holon itself runs.

use clap::{CommandFactory, Parser, Subcommand};
use std::path::PathBuf;

/// Join this machine to a Holon cluster
///
/// holond is the daemon that runs on every node. It starts jobs, decides where processes run, and
/// serves clusterctl. It reads /etc/holon/nodes.toml at startup. systemd runs it without a command;
/// read its log with `journalctl -u holond`.
#[derive(Parser, Debug)]
#[command(name = "holond", version)]
pub struct Args<C: Subcommand> {
    /// The command to run instead of the daemon.
    #[command(subcommand)]
    pub command: Option<C>,
}

/// The commands for administrators.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Print this node's public key as a line for nodes.toml, creating the key if necessary
    Key,
    /// Check that this machine is suitable as a node, and validate its nodes.toml
    ///
    /// Checks the kernel, the module, Secure Boot, the ports, the CPU, the user IDs and the clock,
    /// and prints a remedy for each problem. A node is compared with the rest of its cluster. It
    /// changes nothing, and names what it cannot check without root.
    ///
    /// It also prints each error in nodes.toml with its line number, and checks that this machine
    /// is one of the nodes. For a valid file it shows whether the changes need a restart of holond
    /// or a reload of the module.
    ///
    /// The exit status is 0 if nodes.toml is valid, 1 if it is missing, unreadable or has errors,
    /// and 2 for invalid arguments. With --machine, --member or --token, the file may be missing or
    /// unreadable, and the status is 3 if the machine cannot work as a node.
    Check {
        /// Only validate this file, instead of /etc/holon/nodes.toml and the machine
        #[arg(conflicts_with_all = ["machine", "member", "token"])]
        file: Option<PathBuf>,
        /// Let the exit status say whether the machine is suitable, also before it is a node
        #[arg(long)]
        machine: bool,
        /// Before joining, try the ports of this member
        #[arg(long, value_name = "HOST[:PORT]", conflicts_with = "token")]
        member: Option<String>,
        /// Before joining, read a token from standard input, and compare this machine with its
        /// cluster. The token stays valid
        #[arg(long)]
        token: bool,
    },
    /// Continue with the remaining nodes after half or more are permanently lost
    ///
    /// Use this only if the lost nodes will never return: if they are still running, a job can run
    /// twice. Removing fewer than half of the nodes never requires it.
    ///
    /// Run it with --without on one remaining node, while holond runs on all of them.
    ///
    /// If the nodes are listed by hand, install a nodes.toml without the lost nodes on every
    /// remaining node, and restart holond there. Then, on one of them, stop holond, run this
    /// command, and start holond again.
    #[command(visible_alias = "put-in-force")]
    ForceMembership {
        /// The lost nodes, in a cluster that was made by `clusterctl init`
        #[arg(long, value_name = "NODE,...", value_delimiter = ',')]
        without: Vec<String>,
    },
    /// Tell this node the new addresses of the others, after all have moved to another network
    ///
    /// Run it on one node. It restarts holond, which passes the addresses on as soon as it has a
    /// quorum. Each node finds its own new address, so `addr` in its nodes.toml needs a change only
    /// if the node is behind NAT. If the nodes are listed by hand, change that list instead.
    SetAddress {
        /// A node and its IP address. Without a port, the port stays the same
        #[arg(value_name = "NODE=ADDR[:PORT]", required = true)]
        addresses: Vec<String>,
    },
    /// Stop Holon and forget the cluster, so that this machine can start or join another
    ///
    /// It fails while jobs are running here. The configuration, the key, the records and the logs
    /// are moved to directories named former-* in /var/lib/holon and /var/log/holon. The other
    /// nodes count this one as down until `clusterctl node remove` is run there.
    Reset,
}

/// The definition, for manual pages and completions.
pub fn command() -> clap::Command {
    Args::<Command>::command()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_name_of_force_membership_still_works() {
        for name in ["force-membership", "put-in-force"] {
            let args = Args::<Command>::try_parse_from(["holond", name]).expect("accepted");
            assert!(matches!(args.command, Some(Command::ForceMembership { .. })), "{name}");
            let help = command().try_get_matches_from(["holond", "help", name]).expect_err("help");
            assert_eq!(help.kind(), clap::error::ErrorKind::DisplayHelp, "{name}");
        }
    }

    #[test]
    fn definition_is_sound() {
        command().debug_assert();
        let about = command().get_about().map(ToString::to_string);
        assert_eq!(about.as_deref(), Some("Join this machine to a Holon cluster"));
    }
}
