//! Has the module of a connected node kill a service, because that node's daemon does not work.

use crate::cluster::Cluster;
use crate::rpc::QUERY_TIME;
use crossbeam_channel::{bounded, Sender};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

/// The requests that await their confirmation, by slot and token.
static PENDING: Mutex<BTreeMap<(u32, u64), Sender<()>>> = Mutex::new(BTreeMap::new());

/// Whether the node's module confirms the end of the runs of a job that it had before this call.
pub(crate) fn evict(cluster: &Cluster, slot: u32, job: u32) -> bool {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let Some(device) = &cluster.node.device else { return false };
    // The life is a time in nanoseconds, so no earlier daemon has used this token.
    let token = cluster.node.life.wrapping_add(COUNT.fetch_add(1, Ordering::Relaxed));
    let (sender, confirmation) = bounded(1);
    PENDING.lock().insert((slot, token), sender);
    let result = device.evict(slot, job, token).and_then(|()| {
        let timeout = cluster.node.time(QUERY_TIME);
        confirmation.recv_timeout(timeout).map_err(|_| nix::errno::Errno::ETIMEDOUT)
    });
    PENDING.lock().remove(&(slot, token));
    let name = cluster.node.config.name(slot);
    match result {
        Ok(()) => log::warn!("job {job} is evicted from {name}, whose holond does not work"),
        Err(errno) => log::info!("cannot evict job {job} from {name}: {}", errno.desc()),
    }
    result.is_ok()
}

/// Takes the confirmation of a peer's module.
pub(crate) fn confirmed(slot: u32, token: u64) {
    if let Some(sender) = PENDING.lock().remove(&(slot, token)) {
        // The request may have just timed out.
        let _ = sender.try_send(());
    }
}
