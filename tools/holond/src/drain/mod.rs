//! Drains this node: cordons it, moves its jobs' homes and its processes away, waits until
//! its memory has been fetched, and reports whether it is safe to power off.

mod attempts;
mod cpus;
pub(crate) mod evacuate;
mod force;
mod groups;
mod homes;
mod loans;
mod observer;
pub(crate) mod operation;
pub(crate) mod overtime;
pub(crate) mod plan;
mod procedure;
mod quorum;
mod results;
mod run;

use crate::cluster::nodes::cordons::SetCordon;
use crate::cluster::nodes::cordons::{self, CordonUpdate};
use crate::cluster::Cluster;
use crate::rpc::QUERY_TIME;
use holon_api::rows::EventRow;
use holon_api::EventKind;
use std::sync::Arc;

/// Makes a cordon update known on all nodes.
pub(crate) fn announce_cordon(cluster: &Arc<Cluster>, slot: u32, update: &CordonUpdate) {
    let request = SetCordon { slot, update: update.clone() };
    let peers: Vec<u32> = cluster.state().up.iter().copied().collect();
    let replies = cluster.start_calls(&peers, &request, QUERY_TIME);
    // Applied directly: the drain must not start before this node has stored the cordon, however
    // slow its disk is.
    cordons::receive(cluster, slot, update.clone());
    for (peer, reply) in replies {
        if let Err(error) = reply {
            let name = cluster.node.config.name(peer);
            log::warn!("cannot send the cordon update to {name}: {error}");
            cluster.state().behind.insert(peer);
        }
    }
}

fn note(cluster: &Cluster, kind: EventKind, from: &str, reason: Option<String>) {
    let from = Some(from.to_owned());
    cluster.node.note(EventRow { kind: kind.into(), from, reason, ..EventRow::default() });
}
