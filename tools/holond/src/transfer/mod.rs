//! The steps that the move of a home shares with the saving and restoring of a checkpoint: it
//! checks a job, gathers its processes, and takes its terminal and its ports along.

pub(crate) mod arrival;
pub(crate) mod check;
pub(crate) mod gather;
pub(crate) mod ports;
pub(crate) mod terminal;
pub(crate) mod turns;

use crate::cluster::Cluster;
use crate::job::Jobs;
use crate::job_files::JobFiles;
use crate::node::Node;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;

/// The jobs that are leaving this node or arriving at it.
pub(crate) struct Transfers {
    pub(crate) node: Arc<Node>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) files: Arc<JobFiles>,
    pub(crate) outgoing: turns::Outgoing,
    /// Held while an arrival is abandoned or completed, and while the next one is announced.
    pub(crate) deciding: Mutex<()>,
    /// The arriving jobs whose client is going to attach here.
    expected_clients: Mutex<HashSet<u32>>,
}

impl Transfers {
    pub(crate) fn new(files: &Arc<JobFiles>) -> Arc<Self> {
        let handle = Arc::new(Self {
            node: files.node.clone(),
            cluster: files.cluster.clone(),
            jobs: files.jobs.clone(),
            files: files.clone(),
            outgoing: Default::default(),
            deciding: Default::default(),
            expected_clients: Default::default(),
        });
        gather::register(&handle);
        ports::register(&handle);
        terminal::register(&handle);
        handle
    }

    /// Handles the module's report that a job is frozen and waits for its files to be copied.
    pub(crate) fn on_frozen(&self, job: u32) {
        self.outgoing.frozen(job);
    }
}
