//! Enters job records into the log as grants, and merges the log's grants into the job table.

use super::{is_open, propose, read, sync, unavailable, upgrade};
use crate::cluster::record::checkpoints::Checkpoints;
use crate::cluster::record::{JobRecord, JobState};
use crate::cluster::table::{merge, store};
use crate::cluster::Cluster;
use holon_api::ApiError;
use holon_cluster_state::{Claim, Entry, Grant, Outcome, Position, JOB_NUMBER_MAX};
use std::sync::Arc;

pub(crate) fn position(record: &JobRecord) -> Position {
    let (run, revision, home) = (record.restarts(), record.revision(), record.home);
    Position { started: record.started.clone(), run, revision, home }
}

pub(crate) fn has_ended(record: &JobRecord) -> bool {
    matches!(record.state(), JobState::Ended | JobState::Lost)
}

/// Whether a job may get another run.
pub(super) fn is_needed(record: &JobRecord) -> bool {
    record.can_be_revived()
        || !has_ended(record) && (record.runs_again() || !record.checkpoints.is_unused())
}

/// Whether the log has the job's command. That of a service is small and can be updated; any other
/// may be huge, and is the same in all versions of the record.
fn has_command(record: &JobRecord) -> bool {
    record.is_service() && !has_ended(record)
}

/// The grant of this job, as opposed to an earlier one with its number.
pub(crate) fn of(cluster: &Cluster, record: &JobRecord) -> Option<Grant> {
    let grant = read(cluster, |agreed| agreed.runs.get(record.job).cloned());
    grant.filter(|it| it.at.started >= record.started)
}

/// Whether the log shows that the job has ended, although this record does not. Such records come
/// from nodes that have been away.
pub(crate) fn is_revoked(cluster: &Cluster, record: &JobRecord) -> bool {
    seems_revoked(cluster, record) && sync(cluster).is_ok() && seems_revoked(cluster, record)
}

/// Like [`is_revoked`], from this node's copy of the log.
///
/// A grant is dropped only after its job has ended and has left the job table. A service has one
/// before its first run. Any other job gets it just after its start or, if its number is not from
/// the log, when its home has a quorum again.
pub(crate) fn seems_revoked(cluster: &Cluster, record: &JobRecord) -> bool {
    match of(cluster, record) {
        Some(grant) => shows_end(&grant, record),
        None if !is_open(cluster) => false,
        None if record.is_service() => true,
        None => record.job <= JOB_NUMBER_MAX && cluster.state().jobs.may_have_forgotten(record),
    }
}

fn shows_end(grant: &Grant, record: &JobRecord) -> bool {
    decode(grant).is_some_and(|it| {
        it.started == record.started && it.state() == JobState::Ended && !it.keeps_checkpoint()
    })
}

pub(super) fn entry(after: Position, record: &JobRecord) -> Result<Entry, ApiError> {
    let mut stored = record.clone();
    if !has_command(record) {
        (stored.spec, stored.command) = (None, String::new());
    }
    let grant = Grant {
        at: position(record),
        moving_to: record.moving_to,
        checkpoint: record.checkpoints.number(),
        record: serde_json::to_string(&stored).map_err(unavailable)?,
    };
    Ok(Entry::Claim(Box::new(Claim { job: record.job, after, grant })))
}

fn decode(grant: &Grant) -> Option<JobRecord> {
    let record = serde_json::from_str(&grant.record);
    record.inspect_err(|error| log::error!("a job record in the log is invalid: {error}")).ok()
}

/// What this node's copy of the log says about the checkpoints of a tandem job.
pub(crate) fn tandem_checkpoints(cluster: &Cluster, record: &JobRecord) -> Option<Checkpoints> {
    let grant = record.checkpoints.tandem.then(|| of(cluster, record))??;
    decode(&grant).filter(|it| it.started == record.started).map(|it| it.checkpoints)
}

/// Merges a grant's record into the job table, and returns it.
pub(crate) fn adopt(cluster: &Arc<Cluster>, grant: &Grant) -> Option<JobRecord> {
    let mut record = decode(grant)?;
    if !has_command(&record) {
        let known = cluster.job(record.job).filter(|it| it.started == record.started)?;
        (record.spec, record.command) = (known.spec, known.command);
    }
    merge::take(cluster, vec![record.clone()]);
    Some(record)
}

/// What a claim names as its predecessor if it builds on `record`.
pub(crate) fn basis(cluster: &Cluster, record: &JobRecord) -> Position {
    let own = position(record);
    // A job that is not restarted changes its home without the log.
    let grant = of(cluster, record).filter(|_| !record.runs_again() || has_ended(record));
    grant.map(|it| it.at).filter(|at| at.precedes(&own)).unwrap_or(own)
}

/// Whether a claim of this record must not create a grant. That holds for a service, unless it has
/// none and is new, or runs and cannot have been forgotten: a forced membership can lose a grant.
fn needs_grant(cluster: &Cluster, record: &JobRecord) -> bool {
    let had_one = record.live_service().map(|service| match record.state() {
        JobState::Starting => record.restarts() > 0 || service.ending_run.is_some(),
        JobState::Running => cluster.state().jobs.may_have_forgotten(record),
        _ => true,
    });
    had_one.is_some_and(|had_one| had_one || of(cluster, record).is_some())
}

/// Ties a claim to the grant that was `seen`, if all nodes can apply that.
pub(super) fn renewal(cluster: &Cluster, seen: Position, entry: Entry) -> Entry {
    match entry {
        Entry::Claim(claim) if upgrade::older_node(cluster).is_none() => {
            Entry::Renew { seen, claim }
        }
        entry => entry,
    }
}

/// Proposes a claim, unless it would revive a service.
fn enter(cluster: &Cluster, after: Position, record: &JobRecord) -> Result<Outcome, ApiError> {
    let entry = entry(after, record)?;
    if !needs_grant(cluster, record) {
        return propose(cluster, entry);
    }
    // An outdated copy of the log may lack the grant, or still have it.
    sync(cluster)?;
    while let Some(seen) = of(cluster, record).filter(|it| !shows_end(it, record)) {
        let outcome = propose(cluster, renewal(cluster, seen.at.clone(), entry.clone()))?;
        // A claim that came in between, as of another thread of the home, need not be a rival.
        if outcome == Outcome::Done || of(cluster, record).is_some_and(|it| it.at == seen.at) {
            return Ok(outcome);
        }
    }
    Err(unavailable("it shows that the service has ended"))
}

/// Makes a record of this node's table the job's grant. Returns whether that is known to be done.
pub(crate) fn claim(cluster: &Cluster, after: Position, record: &JobRecord) -> bool {
    // After a power failure, this node's word on the job must supersede the grant.
    if store::commit(cluster).is_err() {
        return false;
    }
    let (job, restarts) = (record.job, record.restarts());
    // Another thread of the home may have entered a later revision first.
    let includes_it = |it: Grant| {
        record.home == cluster.node.own()
            && (it.at.home, it.at.run, it.moving_to) == (record.home, restarts, record.moving_to)
            && it.at.started == record.started
            && it.at.revision >= record.revision()
            && it.checkpoint >= record.checkpoints.number()
    };
    match enter(cluster, after, record) {
        Ok(Outcome::Done) => return true,
        Ok(_) if of(cluster, record).is_some_and(includes_it) => return true,
        Ok(_) => log::info!("job {job}: the log has a record that supersedes run {restarts}"),
        Err(error) => log::info!("job {job}: cannot record run {restarts}: {}", error.why),
    }
    false
}

/// Whether [`record_changes`] can have to enter a record.
pub(crate) fn may_need_entry(record: &JobRecord) -> bool {
    has_ended(record) || record.runs_again()
}

/// Enters the jobs that this home has started or received, or has kept after a failed move. The
/// leader also enters the end of each job. Returns false if that has to be repeated.
pub(crate) fn record_changes(cluster: &Cluster, is_leader: bool) -> bool {
    let is_due = |record: &JobRecord, grant: Option<&Grant>| {
        let grant = grant.filter(|it| it.at.started >= record.started);
        if has_ended(record) {
            return is_leader
                && grant.is_some_and(|it| {
                    it.at.precedes(&position(record))
                        && it.checkpoint <= record.checkpoints.number()
                });
        }
        (record.home, record.moving_to) == (cluster.node.own(), None)
            && record.can_be_saved()
            && record.runs_again()
            && grant.is_none_or(|it| {
                let is_outdated = it.at.run != record.restarts() || it.moving_to.is_some();
                is_outdated && it.leads_to(&position(record))
            })
    };
    let due: Vec<JobRecord> = {
        let state = cluster.state();
        read(cluster, |agreed| {
            state.jobs.all().filter(|it| is_due(it, agreed.runs.get(it.job))).cloned().collect()
        })
    };
    due.iter().filter(|record| !claim(cluster, basis(cluster, record), record)).count() == 0
}

/// Drops the grants of ended jobs that have left the job table.
pub(crate) fn forget_old(cluster: &Cluster) -> Result<(), ApiError> {
    let old: Vec<Entry> = {
        let state = cluster.state();
        let is_old = |(job, grant): &(u32, &Grant)| match state.jobs.get(*job) {
            Some(known) => known.started > grant.at.started,
            None => decode(grant).is_some_and(|it| has_ended(&it)),
        };
        let forget = |(job, grant): (u32, &Grant)| Entry::Forget { job, at: grant.at.clone() };
        read(cluster, |agreed| agreed.runs.all().filter(is_old).map(forget).collect())
    };
    old.into_iter().try_for_each(|entry| propose(cluster, entry).map(drop))
}
