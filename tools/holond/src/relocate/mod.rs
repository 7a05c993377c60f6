//! Moves the home of a job. `docs/internals/homes.md` explains the protocol.
//!
//! The old home coordinates ([`source`]). It has the new one create the job's namespaces
//! ([`target`]), sends the job's files ([`copy`]), and migrates all of its processes. The old
//! home's module alone knows whether that migration has committed, and [`settle`] acts on its
//! answer, even after a restart of either daemon.

pub(crate) mod carry;
mod check;
pub(crate) mod checkpoint;
mod continuity;
mod copy;
mod digest;
pub(crate) mod displace;
mod etc;
mod gather;
mod handover;
mod links;
mod ordinary;
mod pacing;
mod ports;
pub(crate) mod requests;
pub(crate) mod settle;
mod software;
mod source;
mod state;
mod system_files;
mod target;
mod terminal;

pub(crate) use copy::written::remove_leftovers as remove_write_traces;
pub(crate) use etc::replace_copies as replace_etc_copies;
pub(crate) use ordinary::sharing::{shared_directories, Shared};
pub(crate) use source::CONCURRENT_MAX;
pub(crate) use terminal::inner::attach_commands;

use crate::cluster::Cluster;
use crate::job::Jobs;
use crate::migrate::Migrator;
use crate::node::Node;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::sync::Arc;

/// The moves of homes in which this node takes part.
pub(crate) struct Relocator {
    node: Arc<Node>,
    cluster: Arc<Cluster>,
    jobs: Arc<Jobs>,
    migrator: Arc<Migrator>,
    outgoing: source::Outgoing,
    incoming: target::Incoming,
    /// The arriving jobs whose client is going to attach here.
    expected_clients: Mutex<HashSet<u32>>,
    carried: carry::State,
    digests: digest::Cache,
    etc: etc::Shared,
    pacing: pacing::Pacing,
    exports: checkpoint::export::Exports,
    software: software::Checked,
    stored: checkpoint::stored::State,
    loans: checkpoint::stored::loan::Loans,
    tenants: checkpoint::tenancy::Tenants,
    displaced: displace::State,
}

impl Relocator {
    pub(crate) fn new(jobs: &Arc<Jobs>, migrator: &Arc<Migrator>) -> Arc<Self> {
        let relocator = Arc::new(Self {
            node: jobs.node.clone(),
            cluster: jobs.cluster.clone(),
            jobs: jobs.clone(),
            migrator: migrator.clone(),
            outgoing: Default::default(),
            incoming: Default::default(),
            expected_clients: Default::default(),
            carried: Default::default(),
            digests: Default::default(),
            etc: Default::default(),
            pacing: Default::default(),
            exports: Default::default(),
            software: Default::default(),
            stored: Default::default(),
            loans: Default::default(),
            tenants: Default::default(),
            displaced: Default::default(),
        });
        requests::register(&relocator);
        continuity::register(&relocator);
        carry::register(&relocator);
        checkpoint::stored::requests::register(&relocator);
        checkpoint::export::register(&relocator);
        checkpoint::stored::loan::register(&relocator);
        displace::register(&relocator);
        handover::target::register(&relocator);
        ordinary::writers::register(&relocator);
        ports::register(&relocator);
        state::transfer::register(&relocator);
        system_files::register(&relocator);
        relocator
    }

    /// Handles the module's report that a job is frozen and waits for its files to be copied.
    pub(crate) fn on_frozen(&self, job: u32) {
        self.outgoing.frozen(job);
    }
}
