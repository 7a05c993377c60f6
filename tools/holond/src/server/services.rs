//! The requests of `clusterctl service`.

use super::jobs::{kill, own_job};
use super::Api;
use crate::attach::run::account_of;
use crate::cluster::record::JobRecord;
use crate::host::caller::Caller;
use crate::service::commands::{self, Waiter};
use holon_api::frame::Connection;
use holon_api::request::{Reply, RunSpec};
use holon_api::service::{Basis, Mode, ServiceReply, ServiceRequest};
use holon_api::{ApiError, Code};
use std::sync::Arc;

pub(super) fn serve(
    api: &Arc<Api>,
    connection: &Connection,
    caller: Caller,
    request: ServiceRequest,
) -> Result<Reply, ApiError> {
    let control = |job, how| {
        started_by(api, caller.uid, job, &format!("cannot change job {job}"))?;
        commands::control(&api.jobs, connection, job, how)
    };
    match request {
        ServiceRequest::Settings { job } => settings(api, caller.uid, job).map(Reply::Service),
        ServiceRequest::Apply { spec, basis } => apply(api, connection, caller, *spec, basis),
        ServiceRequest::SetMode { job, mode } => control(job, (mode, false)),
        ServiceRequest::Restart { job } => control(job, (Mode::Active, true)),
        ServiceRequest::Remove { job } => {
            let what = format!("cannot remove job {job}");
            if !own_job(api, caller, job, &what)?.is_service() {
                return Err(no_service(&what));
            }
            kill(api, job, libc::SIGTERM, &what)?;
            Waiter::new(&api.jobs, connection, job).finish_removal()
        }
    }
}

fn no_service(what: &str) -> ApiError {
    ApiError::new(Code::NotFound, what, "there is no such service")
        .fix("see `clusterctl service list`")
}

/// The record of a service that the user `caller` may inspect and change. Running as the same user
/// is not enough, because root starts the services of many under one account, such as `nobody`.
/// Nor is the UID, which may belong to somebody else on this node.
fn started_by(api: &Api, caller: u32, job: u32, what: &str) -> Result<JobRecord, ApiError> {
    let record = api.cluster.job(job).ok_or_else(|| no_service(what))?;
    let starter = record.live_service().ok_or_else(|| no_service(what))?.settings.started_by;
    if caller != 0 && (caller != starter || !record.account.is_of(caller)) {
        return Err(ApiError::new(Code::Permission, what, "another user has started the service")
            .fix("run the command as that user or as root"));
    }
    Ok(record)
}

fn settings(api: &Api, caller: u32, job: u32) -> Result<ServiceReply, ApiError> {
    let what = format!("cannot show the settings of job {job}");
    let JobRecord { spec, service, account, .. } = started_by(api, caller, job, &what)?;
    let (mut spec, service) = spec.zip(service).ok_or_else(|| no_service(&what))?;
    (spec.uid, spec.on) = (Some(account.name), None);
    Ok(ServiceReply::Settings { spec, basis: Basis { job, version: service.history.version } })
}

fn apply(
    api: &Api,
    connection: &Connection,
    caller: Caller,
    mut spec: RunSpec,
    basis: Option<Basis>,
) -> Result<Reply, ApiError> {
    let what = "cannot apply the settings";
    if spec.service.is_none() || spec.name.is_none() && basis.is_none() {
        return Err(ApiError::new(Code::Usage, what, "they are not those of a named service"));
    }
    let account = account_of(&api.jobs, connection, caller, &mut spec)?;
    if let Some(Basis { job, .. }) = basis {
        let old = started_by(api, caller.uid, job, what)?;
        spec.name = old.name;
        // A user keeps control of a service that root has adjusted.
        let old = old.service.filter(|_| old.account.uid == account.uid);
        if let Some((new, old)) = spec.service.as_mut().zip(old) {
            new.started_by = old.settings.started_by;
        }
    }
    commands::apply(&api.jobs, connection, (spec, basis), (caller.uid, account))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::tests::record;

    #[test]
    fn only_root_and_the_user_who_started_a_service_see_its_variables() {
        let daemon = crate::daemon::tests::daemon();
        let name = crate::host::users::user_name(1000);
        for (job, starter, name) in [(3, 1000, &*name), (4, 0, &*name), (5, 1000, "a stranger")] {
            let (spec, service) = (Some(Box::default()), Some(Box::default()));
            let mut record = JobRecord { spec, service, ..record(job, 0) };
            (record.account.uid, record.account.name) = (1000, name.into());
            record.change_service(|it| it.settings.started_by = starter);
            daemon.cluster.state().jobs.merge(record);
        }
        let seen = |job| [0, 1000, 1001].map(|uid| settings(&daemon.api, uid, job).is_ok());
        assert_eq!([seen(3), seen(4)], [[true, true, false], [true, false, false]]);
        assert_eq!(seen(5), [true, false, false], "its UID is another user's on this node");
    }
}
