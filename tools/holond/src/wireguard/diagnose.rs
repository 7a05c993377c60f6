//! Finds the cause of a failed `ip` or `wg` command by probing the system.
//!
//! The exit status of these tools does not identify the error, and their messages differ between
//! versions and C libraries, so the messages are only passed on to the user.

use super::command::{self, Call, Purpose};
use super::{Problem, INTERFACE};
use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::path::Path;

/// The facts that a diagnosis is based on.
trait Probe {
    /// Whether the driver is loaded. Creating an interface loads it if the kernel has one.
    fn has_driver(&self) -> bool;
    fn has_interface(&self) -> bool;
    /// Whether a socket other than the tunnel's is bound to this UDP port.
    fn is_port_taken(&self, port: u16) -> bool;
}

struct System;

impl Probe for System {
    fn has_driver(&self) -> bool {
        Path::new("/sys/module/wireguard").exists()
    }

    fn has_interface(&self) -> bool {
        Path::new("/sys/class/net").join(INTERFACE).exists()
    }

    fn is_port_taken(&self, port: u16) -> bool {
        is_bound(port) && tunnel_port() != Some(port)
    }
}

/// WireGuard needs the port for both IP versions.
fn is_bound(port: u16) -> bool {
    let any: [IpAddr; 2] = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    any.into_iter()
        .any(|ip| UdpSocket::bind((ip, port)).is_err_and(|e| e.kind() == ErrorKind::AddrInUse))
}

/// The port that the tunnel is bound to. It has no socket while the interface is down.
fn tunnel_port() -> Option<u16> {
    let flags = fs::read_to_string(format!("/sys/class/net/{INTERFACE}/flags")).ok()?;
    let flags = i32::from_str_radix(flags.trim().trim_start_matches("0x"), 16).ok()?;
    if flags & libc::IFF_UP == 0 {
        return None;
    }
    command::output(&Call::new("wg", &["show", INTERFACE, "listen-port"])).ok()?.trim().parse().ok()
}

/// Runs a command and returns its output. A failure is reported by its cause, if that is known.
pub(super) fn run(call: &Call) -> Result<String, Problem> {
    command::output(call).map_err(|problem| cause(call.purpose, problem, &System))
}

fn cause(purpose: Purpose, problem: Problem, probe: &impl Probe) -> Problem {
    match (purpose, problem) {
        (Purpose::Create, Problem::Failed(_, stderr)) if !probe.has_driver() => {
            Problem::NoWireguard(stderr)
        }
        (Purpose::Listen(port), Problem::Failed(..)) if probe.is_port_taken(port) => {
            Problem::PortTaken(port)
        }
        (Purpose::Query, Problem::Failed(..)) if !probe.has_interface() => Problem::Gone,
        (_, problem) => problem,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A system on which every probe finds a fault, or none does.
    struct Broken(bool);

    impl Probe for Broken {
        fn has_driver(&self) -> bool {
            !self.0
        }

        fn has_interface(&self) -> bool {
            !self.0
        }

        fn is_port_taken(&self, _: u16) -> bool {
            self.0
        }
    }

    #[test]
    fn the_probes_decide_and_not_the_message() {
        let names = |is_broken, stderr: &str| {
            [Purpose::Create, Purpose::Listen(7788), Purpose::Query, Purpose::Other].map(
                |purpose| {
                    cause(purpose, Problem::Failed("ip".into(), stderr.into()), &Broken(is_broken))
                        .name()
                },
            )
        };
        assert_eq!(
            names(true, "Fehler"),
            ["no-wireguard", "port-taken", "interface-gone", "command-failed"]
        );
        let misleading = "Unknown device type; Address already in use; No such device";
        assert_eq!(names(false, misleading), ["command-failed"; 4]);
        let missing = Problem::NoTool("wg", "wireguard-tools");
        assert_eq!(cause(Purpose::Query, missing.clone(), &Broken(true)), missing);
    }

    #[test]
    fn a_bound_port_is_detected() {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        assert!(is_bound(socket.local_addr().expect("bound").port()));
        assert!(!is_bound(0), "port 0 selects a free one");
    }
}
