//! Stops, starts and restarts services, and begins and ends their maintenance.

use super::change::{is_changeable, is_homeless, require_quorum};
use super::runs;
use super::settings::{amend, Updated};
use crate::cluster::record::life::Event;
use crate::cluster::record::{JobRecord, JobState};
use crate::job::lifecycle::refusal::cant;
use crate::job::Jobs;
use crate::rpc::request;
use holon_api::service::{Health, Mode};
use holon_api::ApiError;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Changes the mode of a service, and has a majority store its record. Repeating the request does
/// no harm. The reply is `None` while the service is starting or moving.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ControlService {
    pub(crate) job: u32,
    /// `None` keeps the mode.
    pub(crate) mode: Option<Mode>,
    /// Asks for a restart, unless a later run than this one has begun.
    pub(crate) ends_run: Option<u32>,
}
request!(ControlService => Option<Updated>);

pub(super) fn register(jobs: &Arc<Jobs>) {
    jobs.cluster.handlers.add(jobs, |jobs, request: ControlService, _| control(jobs, &request));
}

pub(super) fn control(
    jobs: &Arc<Jobs>,
    request: &ControlService,
) -> Result<Option<Updated>, ApiError> {
    require_quorum(jobs)?;
    let Some(seen) = jobs.cluster.job(request.job) else { return Ok(None) };
    let Some(service) = seen.live_service() else { return Ok(None) };
    if service.is_stopping {
        return Err(cant("it is being removed"));
    }
    let is_homeless = is_homeless(jobs, &seen);
    if !is_homeless && !is_changeable(jobs, &seen) {
        return Ok(None);
    }
    let mode = request.mode.unwrap_or(service.mode);
    let restarts = request.ends_run.is_some_and(|run| seen.restarts() <= run);
    let mut ends_run = false;
    let change = |it: &mut JobRecord| {
        if is_homeless {
            it.note(Event::Homeless);
        }
        ends_run = set_mode(it, mode, restarts);
    };
    let Some(record) = amend(jobs, &seen, change) else { return Ok(None) };
    let keys = (mode != service.mode || restarts).then(|| "mode".into()).into_iter().collect();
    let updated = Updated { keys, ..Updated::default() }.store(jobs, &record);
    if ends_run {
        let reason = if mode.is_active() { "a restart was requested" } else { "it was stopped" };
        runs::finish_later(jobs, record, reason);
    }
    Ok(Some(updated))
}

/// Returns whether the caller has to finish the run.
pub(super) fn set_mode(record: &mut JobRecord, mode: Mode, restarts: bool) -> bool {
    let is_outdated =
        runs::lacks_command(record) || record.service.as_ref().is_some_and(|it| it.needs_restart);
    let ends_run = record.state() == JobState::Running
        && match mode {
            Mode::Active => restarts || is_outdated,
            Mode::Stopped => true,
            Mode::Maintenance => false,
        };
    record.change_service(|it| {
        // Its data may be converted while it rests. Release 0.3.0 has kept the fallback of a
        // stopped service, so a start clears it too.
        if !it.mode.is_active() || !mode.is_active() {
            it.history.fallback = None;
        }
        if it.mode != mode || restarts {
            it.forget_failures();
            (it.mode, it.health) = (mode, Health::Starting);
        }
        it.stays |= ends_run;
    });
    if ends_run {
        runs::mark_ending(record);
    }
    ends_run
}
