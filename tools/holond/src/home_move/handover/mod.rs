//! Takes the place of the migration when the home of a service with volumes moves. Its processes
//! are saved and killed, so that the volumes can change nodes, and are then restored with their
//! connections. See `docs/internals/volumes.md`.

pub(crate) mod source;
pub(crate) mod target;

use crate::cluster::record::JobRecord;
use std::time::Instant;

pub(super) fn applies_to(record: &JobRecord) -> bool {
    !record.volumes().is_empty()
}

/// Logs how long each step has taken when it is dropped, which keeps that out of the downtime.
struct Steps {
    job: u32,
    last: Instant,
    done: Vec<String>,
}

impl Steps {
    fn since(job: u32, last: Instant) -> Self {
        Self { job, last, done: Vec::new() }
    }

    fn note(&mut self, name: &str) {
        let began = std::mem::replace(&mut self.last, Instant::now());
        self.done.push(format!("{name} {} ms", (self.last - began).as_millis()));
    }
}

impl Drop for Steps {
    fn drop(&mut self) {
        log::info!("handover of job {}: [{}]", self.job, self.done.join(", "));
    }
}

#[cfg(test)]
mod tests {
    use crate::job::lifecycle::start;
    use crate::job::requests::SignalJob;
    use holon_api::{request::RunSpec, service::ServiceSpec};

    #[test]
    fn a_signal_that_could_be_lost_is_refused() {
        let daemon = crate::daemon::tests::daemon();
        let (jobs, request) = (&daemon.jobs, SignalJob { job: 3, signal: libc::SIGHUP });
        let service = Some(ServiceSpec { volumes: vec!["data".into()], ..ServiceSpec::default() });
        let account = crate::host::users::account("root").expect("everywhere");
        let record = start::record(jobs, 3, &RunSpec { service, ..RunSpec::default() }, &account);
        jobs.cluster.state().jobs.merge(record);
        let signal = || jobs.cluster.call(jobs.node.own(), &request, crate::rpc::ACTION_TIME);
        assert!(signal().is_ok());
        jobs.cluster.change_job(3, |it| it.moving_to = Some(1));
        assert!(signal().is_err());
    }
}
