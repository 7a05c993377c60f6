//! Stands in for Raft in the daemons of unit tests that open no log. An entry is committed at once
//! if a majority answers, and otherwise not at all.

use super::{grants, unavailable};
use crate::cluster::membership::Stage;
use crate::cluster::Cluster;
use crate::rpc::{request, Request, QUERY_TIME};
use holon_api::ApiError;
use holon_cluster_state::{Agreed, Entry, Outcome};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The number of entries, and their result.
type Version = (u64, Agreed);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct SyncLog;
request!(SyncLog => Version);

/// Without a version, it only asks whether the receiver would take one.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct AppendLog(Option<Version>);
request!(AppendLog => Version);

/// Makes all nodes voters.
pub(crate) fn install(cluster: &Arc<Cluster>) {
    cluster.handlers.add(cluster, |it, SyncLog, _| Ok(version(it)));
    cluster.handlers.add(cluster, |it, AppendLog(new), _| {
        let old = version(it);
        if let Some(new) = new {
            store(it, &new);
            for (_, grant) in new.1.runs.all().filter(|(job, it)| old.1.runs.get(*job) != Some(*it))
            {
                grants::adopt(it, grant);
            }
        }
        Ok(old)
    });
    let membership = &mut cluster.state().membership;
    (membership.stage, membership.log.sets) = (Stage::Sealed, vec![membership.log.listed.clone()]);
}

fn version(cluster: &Cluster) -> Version {
    let count = cluster.agreement.fake_entries.lock();
    (*count, cluster.agreement.replica.agreed.lock().clone())
}

fn store(cluster: &Cluster, new: &Version) {
    let mut count = cluster.agreement.fake_entries.lock();
    if new.0 > *count {
        *count = new.0;
        cluster.agreement.replica.agreed.lock().clone_from(&new.1);
    }
}

/// Takes the latest version among a majority. Returns the peers that have answered.
fn gather(cluster: &Cluster, ask: &impl Request<Reply = Version>) -> Result<Vec<u32>, ApiError> {
    let mut peers = Vec::from_iter(cluster.state().up.iter().copied());
    peers.retain(|slot| cluster.call(*slot, ask, QUERY_TIME).map(|it| store(cluster, &it)).is_ok());
    match cluster.is_majority(&[&peers[..], &[cluster.node.own()]].concat()) {
        true => Ok(peers),
        false => Err(unavailable(holon_raft::Error::NoQuorum)),
    }
}

pub(super) fn sync(cluster: &Cluster) -> Result<(), ApiError> {
    gather(cluster, &SyncLog).map(drop)
}

pub(super) fn propose(cluster: &Cluster, entry: &Entry) -> Result<Outcome, ApiError> {
    let peers = gather(cluster, &AppendLog(None))?;
    let (count, mut agreed) = version(cluster);
    let outcome = agreed.apply(entry);
    let new = (count + 1, agreed);
    store(cluster, &new);
    for slot in peers {
        let _ = cluster.call(slot, &AppendLog(Some(new.clone())), QUERY_TIME);
    }
    Ok(outcome)
}
