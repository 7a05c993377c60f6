//! Reports changes of services, mirrors and nodes, as events and to the administrator's hook. See
//! `docs/internals/services.md`.

mod delivery;
mod findings;
mod hook;

use crate::cluster::{agreement, Cluster};
use findings::Observer;
pub(crate) use findings::{is_tended, works, PATIENCE};
use holon_cluster_state::notices::{Change, Notices};
use holon_cluster_state::{Entry, Outcome};
use std::sync::Arc;
use std::time::Duration;

const PERIOD: Duration = Duration::from_secs(1);

/// Starts the threads. A slow hook must not keep changes from being seen, so there are two.
pub(crate) fn start(cluster: &Arc<Cluster>) -> std::io::Result<()> {
    let spawn = |name: &str, work: fn(&Cluster)| {
        let cluster = cluster.clone();
        std::thread::Builder::new().name(name.into()).spawn(move || work(&cluster))
    };
    spawn("observer", observe)?;
    spawn("notify", delivery::run).map(drop)
}

fn read<T>(cluster: &Cluster, look: impl FnOnce(&Notices) -> T) -> T {
    agreement::read(cluster, |agreed| look(&agreed.notices))
}

/// Whether a change has taken effect, or `None` if that is unknown.
fn propose(cluster: &Cluster, change: Change) -> Option<bool> {
    let outcome = agreement::propose(cluster, Entry::Notice(change));
    outcome.ok().map(|it| it == Outcome::Done)
}

/// Whether changes can be proposed.
fn is_ready(cluster: &Cluster) -> bool {
    agreement::is_open(cluster)
        && cluster.has_quorum()
        && agreement::upgrade::older_node(cluster).is_none()
}

/// Enters the changes while this node leads the log. Unlike the coordinator of takeovers, the
/// leader is replaced when it cannot write to its disk.
fn observe(cluster: &Cluster) {
    let mut observer = Observer::default();
    loop {
        std::thread::sleep(PERIOD);
        let is_leader = agreement::status(cluster).leader == Some(cluster.node.own());
        if !(is_leader && is_ready(cluster) && cluster.is_synced()) {
            observer = Observer::default();
        } else if let Some((change, events)) = observer.report(cluster) {
            if propose(cluster, change) == Some(true) {
                events.into_iter().for_each(|event| cluster.node.note(event));
            }
        }
    }
}
