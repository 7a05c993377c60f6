//! Keeps services running. `docs/internals/services.md` has the design.

mod admission;
pub(crate) mod change;
pub(crate) mod commands;
pub(crate) mod control;
mod health;
pub(crate) mod notify;
mod runs;
mod settings;
#[cfg(test)]
mod tests;
mod trial;
mod volumes;

use admission::{admit, check_claims, check_relations, prepare};
pub(crate) use runs::hand_back;

use crate::cluster::record::JobRecord;
use crate::host::users::Account;
use crate::job::supervisor::Supervisor;
use crate::job::Jobs;
use holon_api::request::RunSpec;
use holon_api::ApiError;
use std::sync::Arc;

/// Looks after the services of this home.
pub(crate) struct Supervision {
    jobs: Arc<Jobs>,
    watches: health::Watches,
}

impl Supervision {
    pub(crate) fn new(jobs: &Arc<Jobs>) -> Arc<Self> {
        let services = Arc::new(Self { jobs: jobs.clone(), watches: Default::default() });
        jobs.set_supervisor(services.clone());
        change::register(jobs);
        control::register(jobs);
        services
    }

    /// Called every second.
    pub(crate) fn tick(self: &Arc<Self>) {
        health::tick(self);
        trial::tick(&self.jobs);
        crate::cluster::agreement::upgrade::note(&self.jobs.cluster);
    }
}

impl Supervisor for Supervision {
    fn admit(&self, spec: &mut RunSpec, account: &Account) -> Result<(), ApiError> {
        admit(&self.jobs, spec, account)
    }

    fn begin_run(&self, record: &JobRecord) -> Result<bool, ApiError> {
        runs::begin_run(&self.jobs, record)
    }

    fn resume_end(&self, record: &JobRecord) -> bool {
        runs::resume_end(&self.jobs, record)
    }

    fn on_exit(&self, record: &JobRecord, pid: u32, code: i32) {
        runs::on_exit(&self.jobs, record, pid, code);
    }

    fn on_failure(&self, record: &JobRecord, why: String) {
        runs::fail(&self.jobs, record, why);
    }
}
