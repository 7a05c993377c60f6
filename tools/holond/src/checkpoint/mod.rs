//! Saves a job to a file, and restores it from one. A checkpoint is a move of the home whose target
//! is a file; `docs/internals/checkpoints.md` describes that file.

pub(crate) mod export;
pub(crate) mod replicas;
pub(crate) mod restore;
pub(crate) mod save;
pub(crate) mod sections;

use crate::cluster::Cluster;
use crate::job::Jobs;
use crate::job_files::JobFiles;
use crate::node::Node;
use crate::transfer::Transfers;
use std::sync::Arc;

/// The checkpoints that this node is taking, exporting or keeping.
pub(crate) struct Checkpoints {
    pub(crate) node: Arc<Node>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) files: Arc<JobFiles>,
    pub(crate) transfers: Arc<Transfers>,
    exports: export::Exports,
    pub(crate) replicas: replicas::State,
}

impl Checkpoints {
    pub(crate) fn new(transfers: &Arc<Transfers>) -> Arc<Self> {
        let handle = Arc::new(Self {
            node: transfers.node.clone(),
            cluster: transfers.cluster.clone(),
            jobs: transfers.jobs.clone(),
            files: transfers.files.clone(),
            transfers: transfers.clone(),
            exports: Default::default(),
            replicas: Default::default(),
        });
        export::register(&handle);
        replicas::requests::register(&handle);
        handle
    }
}
