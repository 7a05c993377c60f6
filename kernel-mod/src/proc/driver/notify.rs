//! The events with which the driver asks the daemon for a restore helper and reports a migration.

use core::sync::atomic::Ordering;

use holon_uapi::proc as uapi;
use sched_migrate::effect::Report;
use zerocopy::IntoBytes;

use crate::{
    base::events::emit,
    job::events::{own_slot, signed},
    proc::{dump::outgoing::Outgoing, restore::incoming::Incoming},
};

/// Asks the daemon to start a restore helper.
pub(super) fn restore(incoming: &Incoming) {
    let event = uapi::EvRestore {
        image: incoming.attempt.0,
        job: incoming.process.job.0,
        pid: signed(incoming.process.pid.0),
        source: incoming.source.get().into(),
        reserved: 0,
    };
    emit(uapi::EV_RESTORE as u16, own_slot(), event.as_bytes());
}

/// Reports the outcome of a migration, with the blockers that were found in the freeze.
pub(super) fn report(report: &Report, outgoing: Option<&Outgoing>) {
    let obstacles = outgoing.map(Outgoing::obstacles).unwrap_or_default();
    let held_ns =
        outgoing.map_or(0, |outgoing| outgoing.inspection_freeze_ns.load(Ordering::Relaxed));
    let (failure, epoch) = match report.result {
        Ok(epoch) => (0, epoch.0),
        Err(failure) => (u32::from(failure.number()), 0),
    };
    let event = uapi::EvMigrated {
        attempt: report.request.0,
        job: report.process.job.0,
        pid: signed(report.process.pid.0),
        from: own_slot(),
        to: u32::from(report.target.get()),
        failure,
        culprit: obstacles.culprit,
        reasons: obstacles.reasons.bits(),
        blockers: obstacles.blockers.words(),
        epoch,
        freeze_us: (report.frozen.as_ns() + held_ns) / 1000,
        total_us: report.total.as_ns() / 1000,
    };
    emit(uapi::EV_MIGRATED as u16, own_slot(), event.as_bytes());
}
