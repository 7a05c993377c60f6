//! What the home knows of the remote processes of its jobs.

use super::queues::Queues;
use crate::init::proto::{InitRequest, Proxied};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Default)]
pub(crate) struct Mirror {
    /// By job, the slot of the node on which each PID was last seen.
    pub(super) seen: Mutex<BTreeMap<u32, BTreeMap<i32, u32>>>,
    /// For each job that is older than this daemon, the nodes that have yet to describe it.
    pub(super) unsearched: Mutex<BTreeMap<u32, BTreeSet<u32>>>,
    /// The jobs whose init has confirmed that it keeps no proxy.
    pub(super) without_proxies: Mutex<BTreeSet<u32>>,
    pub(super) signals: Arc<Queues>,
}

impl Mirror {
    /// Sends a job's init its list of proxies, unless that stays empty. Other lists are repeated,
    /// because the init may have failed to start a proxy. `send` returns whether the init replied.
    pub(super) fn set_proxies(
        &self,
        job: u32,
        processes: Vec<Proxied>,
        send: impl FnOnce(InitRequest) -> bool,
    ) {
        let was_empty = self.without_proxies.lock().remove(&job);
        let is_empty = processes.is_empty();
        let is_current = (was_empty && is_empty) || send(InitRequest::SetProxies { processes });
        if is_current && is_empty {
            self.without_proxies.lock().insert(job);
        }
    }
}
