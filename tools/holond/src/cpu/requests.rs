//! The requests about CPU features.

use crate::cluster::record::cpu::CpuNeeds;
use crate::cluster::Cluster;
use crate::rpc::request;
use ckpt::cpu::Features;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Asks whether the receiver's CPU has all of these features, which nodes do not publish.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct HasFeatures {
    pub(super) names: Vec<String>,
}
request!(HasFeatures => bool);

/// Adds to the [`CpuNeeds`] of a job whose home is the receiver.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct NoteCpuNeeds {
    pub(super) job: u32,
    pub(super) uses: u64,
    pub(super) exposed: u64,
    /// Replaces the sender's entry.
    pub(super) waiting: Option<String>,
}
request!(NoteCpuNeeds => ());

impl NoteCpuNeeds {
    /// The needs after this note of the node in slot `from`. The home's features are never
    /// exposed, because the home reveals what it cannot hide.
    pub(super) fn applied(&self, needs: &CpuNeeds, from: u32, home: Features) -> CpuNeeds {
        let mut waiting = needs.waiting.clone();
        waiting.retain(|(slot, _)| *slot != from);
        waiting.extend(self.waiting.clone().map(|why| (from, why)));
        waiting.sort();
        let exposed = (needs.exposed | self.exposed) & !home.bits();
        CpuNeeds { uses: needs.uses | self.uses, exposed, waiting }
    }
}

pub(super) fn register(cluster: &Arc<Cluster>) {
    cluster.handlers.add(cluster, |_, HasFeatures { names }, _| {
        Ok(names.iter().all(|name| holon_x86::is_offered(name) == Some(true)))
    });
    cluster.handlers.add(cluster, |cluster, note: NoteCpuNeeds, envelope| {
        let own = cluster.state().machines.features(cluster.node.own()).unwrap_or_default();
        cluster.change_job(note.job, |it| it.cpu = note.applied(&it.cpu, envelope.from, own));
        Ok(())
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_add_up_and_each_node_has_one_entry() {
        let waits = NoteCpuNeeds { job: 7, uses: 1, exposed: 6, waiting: Some("a".into()) };
        let first = waits.applied(&CpuNeeds::default(), 2, Features::NONE);
        let second = waits.applied(&first, 1, Features::NONE);
        assert_eq!(waits.applied(&second, 1, Features::NONE), second);
        let over = NoteCpuNeeds { uses: 8, ..NoteCpuNeeds::default() };
        assert_eq!(
            over.applied(&second, 2, Features::from_bits(2)),
            CpuNeeds { uses: 9, exposed: 4, waiting: vec![(1, "a".into())] }
        );
    }
}
