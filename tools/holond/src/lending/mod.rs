//! Runs jobs on the machines of other people. The [`borrower`] is the cluster to which a job
//! belongs, and the [`lender`] runs it. Neither trusts the other.

pub(crate) mod borrower;
pub(crate) mod lender;

use crate::checkpoint::Checkpoints;
use crate::cluster::Cluster;
use crate::job::Jobs;
use crate::job_files::JobFiles;
use crate::node::Node;
use std::sync::Arc;

/// The jobs that this node has sent to lenders, and those that it runs as a lender.
pub(crate) struct Lending {
    node: Arc<Node>,
    cluster: Arc<Cluster>,
    jobs: Arc<Jobs>,
    files: Arc<JobFiles>,
    checkpoints: Arc<Checkpoints>,
    loans: borrower::Loans,
    tenants: lender::Tenants,
}

impl Lending {
    pub(crate) fn new(checkpoints: &Arc<Checkpoints>) -> Arc<Self> {
        let handle = Arc::new(Self {
            node: checkpoints.node.clone(),
            cluster: checkpoints.cluster.clone(),
            jobs: checkpoints.jobs.clone(),
            files: checkpoints.files.clone(),
            checkpoints: checkpoints.clone(),
            loans: Default::default(),
            tenants: Default::default(),
        });
        borrower::register(&handle);
        handle
    }
}
