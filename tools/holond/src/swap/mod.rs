//! Policy and reporting for remote memory.
//!
//! The module holds, evicts and fetches pages by itself. The daemon writes the configuration to its
//! sysctls, feeds it memory pressure ([`pressure`]), applies the verdict that a node is dead
//! ([`loss`]), and reports usage ([`rows`]) and the effect of a node failure ([`blast`]).

pub(crate) mod blast;
pub(crate) mod loss;
pub(crate) mod monitor;
pub(crate) mod pressure;
pub(crate) mod requests;
pub(crate) mod rows;
pub(crate) mod scope;

use crate::cluster::Cluster;
use crate::job::Jobs;
use crate::kernel::huge_pages;
use crate::node::Node;
use monitor::Memory;
use std::sync::Arc;

/// The state of remote memory reporting.
pub(crate) struct Swap {
    node: Arc<Node>,
    cluster: Arc<Cluster>,
    jobs: Arc<Jobs>,
    memory: Memory,
}

impl Swap {
    pub(crate) fn new(jobs: &Arc<Jobs>) -> Arc<Self> {
        let (node, cluster) = (jobs.node.clone(), jobs.cluster.clone());
        let swap = Arc::new(Self { node, cluster, jobs: jobs.clone(), memory: Memory::default() });
        requests::register(&swap);
        if swap.node.device.is_some() {
            huge_pages::follow();
        }
        swap
    }
}
