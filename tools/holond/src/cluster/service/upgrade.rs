//! Keeps modes, rollbacks and relations between services out of a cluster that has a node of
//! release 0.2.0. That node would drop them, and restart a stopped service.

use crate::cluster::agreement::upgrade::older_node;
use crate::cluster::nodes::load;
use crate::cluster::Cluster;
use holon_api::{ApiError, Code};
use std::sync::Arc;

/// Fails unless all nodes are known to have been upgraded, including those that are down.
pub(crate) fn require_upgraded(cluster: &Arc<Cluster>, what: &str) -> Result<(), ApiError> {
    if older_node(cluster).is_some() {
        load::refresh_loads(cluster);
    }
    let Some(slot) = older_node(cluster) else { return Ok(()) };
    let name = cluster.node.config.name(slot);
    let why = format!("{name} runs an older release, or has not reported its release");
    Err(ApiError::new(Code::Refused, what, why).fix(format!(
        "upgrade {name} and start its holond, or remove it from the cluster; until then, use \
         `clusterctl run -f` and `clusterctl job kill`"
    )))
}
