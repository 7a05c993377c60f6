//! Whether a node takes guests: the processes and pages of other nodes' jobs.
//!
//! Unlike a cordon, a refusal is the node's own decision and does not affect its own jobs, its vote
//! or fencing. It is not stored, and peers learn of it with the node's load.

use super::cordons;
use super::load::{self, NodeInfo, UpdateLoad};
use crate::cluster::state::State;
use crate::cluster::Cluster;
use holon_api::rows::EventRow;
use holon_api::EventKind;
use netproto::release::{are_compatible, VERSION};
use std::sync::Arc;

/// Why this node takes no guests.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("nodes.toml says guests = \"never\"")]
    Never,
    #[error("its owner is active, or was recently")]
    OwnerActive,
    #[error("cannot tell whether its owner is active: {0}")]
    OwnerUnknown(String),
}

impl Refusal {
    /// A stable name for programs.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Never => "never",
            Self::OwnerActive => "owner-active",
            Self::OwnerUnknown(_) => "owner-unknown",
        }
    }
}

impl State {
    /// Whether a node refuses guests, as far as is known here.
    pub(crate) fn refuses_guests(&self, slot: u32) -> bool {
        if slot == self.own {
            return self.refusal.is_some();
        }
        self.loads.get(&slot).is_some_and(|info| info.refuses_guests)
    }

    /// Whether a node was last seen with a release that does not work with this one. It still
    /// connects, so that `clusterctl status` can name it, but nothing may depend on it.
    pub(crate) fn is_incompatible(&self, slot: u32) -> bool {
        let version = self.versions.get(&slot).and_then(|it| it.parse().ok());
        slot != self.own && version.is_some_and(|it| !are_compatible(it, VERSION))
    }

    /// The nodes that respond, are compatible and are not cordoned, as targets for any job.
    pub(crate) fn targets(&self) -> impl Iterator<Item = (u32, NodeInfo)> + '_ {
        let open = self.loads.iter().filter(|(slot, _)| !self.cordons.has(**slot));
        open.filter(|(slot, _)| !self.is_incompatible(**slot)).map(|(&slot, info)| {
            (slot, NodeInfo { refuses_guests: self.refuses_guests(slot), ..info.clone() })
        })
    }
}

/// Sets why this node takes no guests. Returns true if it has thereby opened or closed, in which
/// case the module and the peers have been told.
pub(crate) fn set(cluster: &Arc<Cluster>, refusal: Option<Refusal>) -> bool {
    let before = std::mem::replace(&mut cluster.state().refusal, refusal.clone());
    if before.is_some() == refusal.is_some() {
        return false;
    }
    cordons::update_module(cluster);
    cluster.broadcast(UpdateLoad(load::info(cluster)));
    let kind = if refusal.is_some() { EventKind::GuestsRefused } else { EventKind::GuestsAccepted };
    cluster.node.note(EventRow {
        kind: kind.into(),
        reason: refusal.map(|it| it.to_string()),
        ..EventRow::default()
    });
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_no_cordon_and_spares_the_own_jobs() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        assert!(set(&cluster, Some(Refusal::OwnerActive)));
        assert!(!set(&cluster, Some(Refusal::OwnerUnknown("no bus".into()))));
        load::refresh_loads(&cluster);
        assert_eq!(
            load::offered_cpus(&load::info(&cluster), false),
            0,
            "for the jobs of its peers"
        );
        let state = cluster.state();
        assert!(!state.cordons.has(0) && load::offered_cpus(&state.loads[&0], false) > 0);
        let targets: Vec<_> = state.targets().map(|(slot, it)| (slot, it.refuses_guests)).collect();
        assert_eq!(targets, [(0, true)]);
    }

    #[test]
    fn a_node_that_has_skipped_a_release_is_no_target() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        let info = load::info(&cluster);
        let mut state = cluster.state();
        for (slot, version) in [(1, VERSION - 1), (2, VERSION - 2)] {
            state.peer_up(slot);
            state.note_load(slot, NodeInfo { version: version.to_string(), ..info.clone() });
        }
        assert!(state.targets().map(|(slot, _)| slot).filter(|slot| *slot != 0).eq([1]));
    }

    #[test]
    fn a_late_report_does_not_undo_a_newer_one() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        let open = load::info(&cluster);
        set(&cluster, Some(Refusal::Never));
        let closed = load::info(&cluster);
        let mut state = cluster.state();
        state.peer_up(1);
        state.note_load(1, closed);
        state.note_load(1, open.clone());
        assert!(state.refuses_guests(1));
        state.note_load(1, NodeInfo { life: open.life + 1, ..open });
        assert!(!state.refuses_guests(1), "a new daemon counts from the start");
    }
}
