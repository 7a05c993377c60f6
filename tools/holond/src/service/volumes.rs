//! Lets the probes of volumes reach the runs that use them.

use super::runs;
use crate::cluster::record::JobState;
use crate::host::cgroup::Instance;
use crate::host::tasks;
use crate::job::Jobs;
use crate::volume::Users;
use std::sync::Arc;

impl Users for Arc<Jobs> {
    fn init_pid(&self, run: Instance) -> Option<i32> {
        self.inits.get(run.job).filter(|it| it.instance == run).map(|it| it.pid)
    }

    fn fail(&self, run: Instance, why: String) {
        let record = self.cluster.job(run.job).filter(|it| {
            (it.home, it.restarts(), it.state())
                == (self.node.own(), run.restarts, JobState::Running)
        });
        if let Some(record) = record.filter(|it| !it.is_in_maintenance()) {
            let jobs = self.clone();
            // The job table may be on the same disk.
            tasks::spawn(move || runs::fail(&jobs, &record, why));
        }
    }
}
