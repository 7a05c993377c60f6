//! Finds the files and the kernel objects that a job uses, and copies them to a new home or to a
//! checkpoint and back.

pub(crate) mod arriving;
pub(crate) mod blocked;
pub(crate) mod candidate;
pub(crate) mod carry;
pub(crate) mod copy;
pub(crate) mod digest;
pub(crate) mod disk_node;
mod encrypted;
pub(crate) mod etc;
pub(crate) mod kernel_state;
pub(crate) mod libraries;
pub(crate) mod links;
pub(crate) mod nfs;
pub(crate) mod ordinary;
pub(crate) mod packages;
pub(crate) mod software;
pub(crate) mod stubs;

use crate::cluster::record::JobRecord;
use crate::cluster::Cluster;
use crate::job::Jobs;
use crate::node::Node;
use anyhow::Context;
use blocked::{Blocked, Cause};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// Receives a line that describes the current step.
pub(crate) type Progress<'a> = &'a (dyn Fn(String) + Sync);

/// Who gets a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// Only root can read or change it, so it is trusted.
    Cluster,
    /// It holds only what the job's user can read, and is untrusted when it comes back.
    User,
}

/// What this node keeps track of about the files of jobs.
pub(crate) struct JobFiles {
    pub(crate) node: Arc<Node>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) jobs: Arc<Jobs>,
    /// By job, what has arrived for those whose home this node is about to become.
    pub(crate) arriving: Mutex<HashMap<u32, Arc<Mutex<arriving::Copies>>>>,
    carried: carry::State,
    pub(crate) digests: digest::Cache,
    pub(crate) etc: etc::Shared,
    packages: packages::Checked,
    software: software::State,
    /// Held from the decision that a file is not needed until it is gone.
    pub(crate) sweeping: Mutex<()>,
}

impl JobFiles {
    pub(crate) fn new(jobs: &Arc<Jobs>) -> Arc<Self> {
        let handle = Arc::new(Self {
            node: jobs.node.clone(),
            cluster: jobs.cluster.clone(),
            jobs: jobs.clone(),
            arriving: Default::default(),
            carried: Default::default(),
            digests: Default::default(),
            etc: Default::default(),
            packages: Default::default(),
            software: Default::default(),
            sweeping: Default::default(),
        });
        carry::register(&handle);
        disk_node::register(&handle);
        kernel_state::transfer::register(&handle);
        libraries::register(&handle);
        ordinary::writers::register(&handle);
        nfs::register(&handle);
        packages::register(&handle);
        software::needs::register(&handle);
        software::policy::register(&handle);
        software::transfer::register(&handle);
        stubs::register(&handle);
        handle
    }

    /// The record of a job whose home is moving here.
    pub(crate) fn expected(&self, job: u32) -> anyhow::Result<JobRecord> {
        let record = self.cluster.job(job).filter(|it| it.moving_to == Some(self.node.own()));
        record.context("it does not expect the job")
    }

    /// Calls the target of a move. Any failure is attributed to that node.
    pub(crate) fn ask_target<R: crate::rpc::Request>(
        &self,
        to: u32,
        request: &R,
        blob: &[u8],
    ) -> Result<R::Reply, Blocked> {
        /// Comparing files may take the target long. Its loss ends the wait sooner.
        const TIME: Duration = Duration::from_secs(120);
        self.cluster.call_with_blob(to, request, blob, TIME).map_err(|error| {
            let why = match error {
                crate::rpc::CallError::Refused(error) => error.why,
                other => other.to_string(),
            };
            Blocked::new(Cause::Target, format!("{}: {why}", self.node.config.name(to)))
        })
    }
}
