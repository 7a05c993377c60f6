//! Monitors the tunnel while the daemon runs, for `clusterctl status` and the event log.

use super::{query, Handshake, Problem, INTERFACE};
use crate::config::{Config, Encryption};
use crate::host::event_log::EventLog;
use holon_api::rows::{EncryptionRow, EventRow};
use parking_lot::Mutex;
use std::collections::BTreeSet;

/// The result of the tunnel's setup, and the peers already reported as lacking a handshake.
#[derive(Default)]
pub(crate) struct Tunnel {
    /// Why the tunnel could not be set up as `nodes.toml` requires.
    problem: Option<Problem>,
    /// The peers whose missing handshake has been reported.
    told: Mutex<BTreeSet<u32>>,
}

impl Tunnel {
    /// `problem` is the error of [`super::set_up`], if it failed.
    pub(crate) fn new(problem: Option<Problem>) -> Self {
        Self { problem, told: Mutex::default() }
    }

    /// The peers' last handshakes; none without a tunnel.
    fn look(&self, config: &Config) -> Result<Vec<(u32, Handshake)>, Problem> {
        match (&self.problem, config.encryption) {
            (Some(problem), _) => Err(problem.clone()),
            (None, Encryption::Plain) => Ok(Vec::new()),
            (None, Encryption::Wireguard) => query::handshakes(config),
        }
    }

    /// The row for `clusterctl status`, and the handshakes, which may explain why a peer is down.
    pub(crate) fn status(&self, config: &Config) -> (EncryptionRow, Vec<(u32, Handshake)>) {
        let (handshakes, problem) = match self.look(config) {
            Ok(handshakes) => (handshakes, None),
            Err(problem) => (Vec::new(), Some(problem)),
        };
        let is_sealed = config.encryption == Encryption::Wireguard;
        let row = EncryptionRow {
            chosen: if is_sealed { "wireguard" } else { "plain" }.into(),
            mode: match (&problem, is_sealed) {
                (Some(_), _) => "not-up",
                (None, true) => "wireguard",
                (None, false) => "none",
            }
            .into(),
            interface: is_sealed.then(|| INTERFACE.into()),
            peers: query::rows(config, &handshakes),
            problem: problem.map(|problem| problem.reason()),
        };
        (row, handshakes)
    }

    /// Notes an event for each peer that is down and with which there is no handshake, once.
    pub(crate) fn watch(&self, config: &Config, events: &EventLog, is_up: impl Fn(u32) -> bool) {
        // Asking WireGuard is not worth it while every peer is up.
        let all_up = config.nodes.iter().all(|peer| is_up(peer.slot));
        if all_up {
            return self.told.lock().clear();
        }
        let Ok(handshakes) = self.look(config) else { return };
        let mut told = self.told.lock();
        for (slot, handshake) in handshakes {
            let Some(peer) = config.node(slot) else { continue };
            let complaint = handshake.complaint(peer).filter(|_| !is_up(slot));
            let Some(complaint) = complaint else {
                told.remove(&slot);
                continue;
            };
            if told.insert(slot) {
                events.note(EventRow {
                    kind: holon_api::EventKind::NoHandshake.into(),
                    to: Some(peer.name.clone()),
                    reason: Some(format!("{}: {complaint}", handshake.name())),
                    ..EventRow::default()
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::config;
    use super::*;

    #[test]
    fn a_problem_is_never_shown_as_encryption() {
        let wire = Tunnel::new(Some(Problem::PortTaken(7788)));
        let (row, handshakes) = wire.status(&config());
        assert_eq!((row.mode.as_str(), row.chosen.as_str()), ("not-up", "wireguard"));
        assert_eq!(row.problem.expect("told").name, "port-taken");
        assert!(handshakes.is_empty() && row.peers.is_empty());
    }
}
