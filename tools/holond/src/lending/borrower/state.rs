//! What a daemon remembers about loans. A restart ends those of its jobs.

use super::incoming::Incoming;
use crate::checkpoint::replicas::state::Timer;
use crate::cluster::record::JobRecord;
use crate::cluster::Cluster;
use crate::job::lent::Absence;
use crate::job_files::carry::restore::loan_rules::Links;
use holon_api::loan::LoanId;
use holon_api::{ApiError, Code};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

/// For how long a lender may be silent.
pub(super) const LEASE_TIME: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(crate) struct Loans {
    /// By job. A request holds a clone while it is being served.
    pub(super) open: Mutex<HashMap<u32, Arc<Loan>>>,
    /// By job, how often its departure has failed, and when it may be tried again.
    pub(super) failures: Mutex<HashMap<u32, (u32, Timer)>>,
    /// The data that homes have sent for the requests that this node is relaying, by ticket.
    pub(super) replies: Mutex<HashMap<u64, Vec<u8>>>,
}

pub(super) struct Loan {
    pub(super) id: LoanId,
    pub(super) run: u32,
    pub(super) absence: Arc<Mutex<Absence>>,
    pub(super) links: Links,
    /// The checkpoint with which the job has left, until there is a later one.
    pub(super) outgoing: Mutex<Option<File>>,
    pub(super) incoming: Mutex<Option<Incoming>>,
    pub(super) terms: Mutex<Terms>,
}

/// The deadlines of a loan. A lender can extend only the lease.
#[derive(Default)]
pub(super) struct Terms {
    pub(super) lease: Timer,
    pub(super) recall: Option<Timer>,
    pub(super) kill: Option<Timer>,
}

pub(super) fn over() -> ApiError {
    ApiError::new(Code::NotFound, "", "the loan is over")
        .fix("discard the job; it has ended, or continues elsewhere")
}

impl Loan {
    /// Whether the job is still in the run that this loan has taken.
    pub(super) fn covers(&self, record: &JobRecord) -> bool {
        record.restarts() == self.run && record.lender().is_some()
    }

    pub(super) fn record(&self, cluster: &Cluster) -> Result<JobRecord, ApiError> {
        cluster.job(self.id.job).filter(|it| self.covers(it)).ok_or_else(over)
    }

    pub(super) fn renew(&self, cluster: &Cluster) {
        self.terms.lock().lease = Timer::after(cluster.node.time(LEASE_TIME));
    }
}
