//! The state that the nodes agree on: the membership, job numbers and records, takeovers, cordons,
//! and the verdict that a node is dead.
//!
//! This module starts and kills no processes. It reports its decisions to a [`Listener`], or sends
//! them as requests that [`crate::job`] handles.

pub(crate) mod agreement;
pub(crate) mod calls;
pub(crate) mod condition;
pub(crate) mod failover;
mod handlers;
pub(crate) mod listener;
pub(crate) mod membership;
pub(crate) mod nodes;
pub(crate) mod peers;
pub(crate) mod record;
pub(crate) mod requests;
pub(crate) mod service;
pub(crate) mod state;
pub(crate) mod table;
pub(crate) mod upkeep;

use crate::node::Node;
use crate::rpc::{Handlers, Transport};
use failover::{lease, siting};
use listener::Listener;
use parking_lot::Mutex;
use state::State;
use std::sync::{Arc, OnceLock};
use table::store::Written;

/// This node's view of the cluster, and its means to call other nodes.
pub(crate) struct Cluster {
    pub(crate) node: Arc<Node>,
    /// The request handlers. Each module registers its own at startup.
    pub(crate) handlers: Arc<Handlers>,
    rpc: Transport,
    agreement: agreement::Agreement,
    /// The version of the job table that is on disk. Taken before `state`.
    written: Mutex<Written>,
    /// Held while this node's cordon is stored or passed to the module. Taken before `state`.
    admitting: Mutex<()>,
    /// Held while a takeover chooses a home. Taken before `state`.
    intents: Mutex<siting::Intents>,
    state: Mutex<State>,
    /// No other lock is taken under this one.
    notes: Mutex<condition::Notes>,
    listener: OnceLock<Arc<dyn Listener>>,
    /// Answers encoded requests in place of the peers.
    #[cfg(test)]
    pub(crate) fake_peers: OnceLock<calls::FakePeers>,
}

impl Cluster {
    /// Starts with all peers down. [`Self::set_listener`] must be called before any other method.
    pub(crate) fn new(node: &Arc<Node>) -> Arc<Self> {
        let cluster = Arc::new(Self {
            node: node.clone(),
            handlers: Arc::default(),
            rpc: Transport::default(),
            agreement: Default::default(),
            written: Mutex::default(),
            admitting: Mutex::default(),
            intents: Mutex::default(),
            state: Mutex::new(State::new(&node.config)),
            notes: Mutex::default(),
            listener: OnceLock::new(),
            #[cfg(test)]
            fake_peers: OnceLock::new(),
        });
        handlers::register(&cluster);
        agreement::register(&cluster);
        lease::register(&cluster);
        condition::register(&cluster);
        cluster
    }

    pub(crate) fn set_listener(&self, listener: Arc<dyn Listener>) {
        assert!(self.listener.set(listener).is_ok(), "there is only one listener");
    }

    fn listener(&self) -> &dyn Listener {
        &**self.listener.get().expect("the listener is set at startup")
    }
}
