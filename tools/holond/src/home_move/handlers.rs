//! Handles the requests that move a job's home.

use super::requests::{
    BecomeHome, Belongings, CheckHome, CheckLeave, CheckTogether, ConfirmHome, CopyFiles,
    GetHomeProgress, GetSharing, HandOverResults, LeaveHome, LeaveTogether, MoveHome, OfferGroup,
    OfferHome, PrepareHome,
};
use super::{group, source, target, HomeMoves};
use crate::host::tasks;
use crate::job_files::blocked::{refusal, Blocked};
use crate::job_files::candidate::Candidate;
use crate::job_files::ordinary::sharing::shared_directories;
use crate::job_files::{arriving, carry};
use crate::transfer::ports;
use std::sync::Arc;

pub(super) fn register(handle: &Arc<HomeMoves>) {
    let handlers = &handle.cluster.handlers;
    handlers.add(handle, |it, how: MoveHome, _| {
        Ok(group::relocate(it, &how).map_err(|stays| stays.of(how.job)))
    });
    handlers.add(handle, |it, how: LeaveHome, _| Ok(group::leave_with_companions(it, &how)));
    handlers.add(handle, |it, LeaveTogether { jobs, how }, _| {
        Ok(group::leave_together(it, &jobs, &how))
    });
    handlers.add(handle, |it, CheckTogether(LeaveTogether { jobs, how }), _| {
        let describe = |job: Candidate| Ok((job.record.job, belongings(job)?));
        let checked = group::check_together(it, &jobs, &how);
        Ok(checked.and_then(|all| all.into_iter().map(describe).collect()))
    });
    handlers.add(handle, |_, _: OfferGroup, _| Ok(()));
    handlers.add(handle, |it, CheckLeave(how), _| Ok(check_leave(it, &how)));
    handlers.add(handle, |it, ConfirmHome { job }, _| Ok(source::confirm(it, job)));
    handlers.add(handle, |it, CheckHome { job, to, requester, reset_connections }, _| {
        let how = MoveHome { job, to, requester, reset_connections }.into();
        let ports =
            check_leave(it, &how).map(|found| Some(found.ports).filter(|it| !it.is_empty()));
        Ok(ports.map_err(|stays| stays.of(job)))
    });
    handlers.add(handle, |it, HandOverResults { job, to }, _| {
        carry::hand_over_results(&it.files, job, to).map_err(refusal)
    });
    handlers.add(handle, |it, GetSharing { job }, _| {
        Ok(shared_directories(&it.jobs).get(&job).map(ToString::to_string))
    });
    handlers.add(handle, |it, GetHomeProgress { job }, _| {
        Ok(it.checkpoints.replicas.progress(job).or_else(|| it.transfers.outgoing.progress(job)))
    });
    handlers.add(handle, |it, offer: OfferHome, _| target::consider(it, &offer).map_err(refusal));
    handlers.add(handle, |it, PrepareHome { record, nfs, etc, software }, _| {
        target::prepare(it, record, &nfs, etc, &software).map_err(refusal)
    });
    handlers.add(handle, |it, CopyFiles { job, ops }, envelope| {
        arriving::receive(&it.files, job, &ops, &envelope.blob).map_err(refusal)
    });
    handlers.add(handle, |it, BecomeHome(record), _| {
        let next = target::become_home(it, &record)?;
        if record.group.is_some() {
            // It may be the last one, for which the others are waiting.
            let it = it.clone();
            tasks::spawn(move || group::reunion::tick(&it));
        }
        Ok(next)
    });
}

fn check_leave(it: &HomeMoves, how: &LeaveHome) -> Result<Belongings, Blocked> {
    belongings(group::check_with_companions(it, how)?)
}

fn belongings(job: Candidate) -> Result<Belongings, Blocked> {
    let ports = ports::summary(&ports::of_job(&job)?);
    let places = job.software.places.iter().map(|it| it.path.to_lossy());
    let carries = job.plan.map(|plan| plan.summary().into_iter().chain(places).collect());
    Ok(Belongings { carries: carries.unwrap_or_default(), ports })
}
