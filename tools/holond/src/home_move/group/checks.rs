//! Decides whether jobs can move together, without disturbing them.

use super::here;
use crate::cluster::record::group::Group;
use crate::cluster::record::JobRecord;
use crate::home_move::check::{self, has_companions, Part};
use crate::home_move::requests::{LeaveHome, OfferGroup};
use crate::home_move::HomeMoves;
use crate::host::time::now_rfc3339;
use crate::job_files::blocked::{Blocked, Cause};
use crate::job_files::candidate::Candidate;
use crate::job_files::ordinary::rivals::locked_by_outsider;
use crate::rpc::{CallError, ACTION_TIME};
use crate::transfer::check::{add_plan, of_job, PATIENCE, PAUSE};
use holon_api::request::Restart;
use std::time::Instant;

/// Jobs that have passed the checks.
pub(super) struct Checked {
    pub(super) group: Group,
    pub(super) members: Vec<Candidate>,
    /// The oldest member with all others as its companions, which stands for their files.
    pub(super) joint: Candidate,
}

/// Says which member an error is about.
pub(super) fn of_member(job: u32, mut stays: Blocked) -> Blocked {
    stays.error.why = format!("job {job}: {}", stays.error.why);
    stays
}

/// Why a job cannot leave its disk node in one group with `first`.
fn misfit(job: &JobRecord, first: &JobRecord) -> Option<String> {
    let rights = |it: &JobRecord| (it.account.uid, it.account.gid, it.account.groups.clone());
    Some(match () {
        () if job.group.is_some() => "it is waiting for other jobs that share its files".into(),
        () if !job.uses_home_disk() => "it is portable".into(),
        // The copy is made, and written back, with the rights of one account.
        () if rights(job) != rights(first) => {
            format!("it has another user or other groups than job {}", first.job)
        }
        // Either would run in other files than the rest after a failure.
        () if !job.checkpoints.is_unused() => "it has checkpoints".into(),
        () if job.restart == Restart::Exec => "it is restartable".into(),
        () => return None,
    })
}

/// Checks jobs that use this node's disk, and are in no group yet.
pub(super) fn form(it: &HomeMoves, all: &[JobRecord], how: &LeaveHome) -> Result<Checked, Blocked> {
    let first = all.first().ok_or_else(|| Blocked::new(Cause::Job, "they have ended"))?;
    if let Some((job, why)) = all.iter().find_map(|it| Some((it.job, misfit(it, first)?))) {
        return Err(of_member(job, Blocked::new(Cause::Job, why)));
    }
    if let Err(error) = it.cluster.call(how.to, &OfferGroup, ACTION_TIME) {
        let name = it.node.config.name(how.to);
        let why = match error {
            CallError::Refused(_) => {
                format!("{name} runs an older release, which gives each job its own copy")
            }
            other => format!("{name}: {other}"),
        };
        return Err(Blocked::new(Cause::Target, why));
    }
    let group = Group::new(first.job, &now_rfc3339(), it.node.own(), how.to);
    let checked = members(it, all, &group, how)?;
    // A running job may have released a lock since it was listed.
    let began = Instant::now();
    while let Err(stays) = has_no_rival(&checked.joint) {
        if began.elapsed() >= it.node.time(PATIENCE) {
            return Err(stays);
        }
        std::thread::sleep(it.node.time(PAUSE));
    }
    Ok(checked)
}

pub(super) fn has_no_rival(joint: &Candidate) -> Result<(), Blocked> {
    let Some(path) = locked_by_outsider(joint)? else { return Ok(()) };
    let why = format!("they use {}, which another process has locked", path.display());
    Err(Blocked::new(Cause::Job, why))
}

/// Checks the members of a group that are on this node.
pub(super) fn members(
    it: &HomeMoves,
    all: &[JobRecord],
    group: &Group,
    how: &LeaveHome,
) -> Result<Checked, Blocked> {
    if group.opposite(it.node.own()) != Some(how.to) {
        return Err(check::inseparable(it, group));
    }
    let joint = joint(it, all, group, how)?;
    let member = |record: &JobRecord| {
        let group = record.group.as_ref().unwrap_or(group);
        let how = LeaveHome { job: record.job, takes_files: true, stays_away: false, ..*how };
        let part = Part { group, joint: &joint };
        check::of_part(it, &how, Some(part)).map_err(|stays| of_member(record.job, stays))
    };
    let members = all.iter().map(member).collect::<Result<_, _>>()?;
    Ok(Checked { group: group.clone(), members, joint })
}

fn joint(
    it: &HomeMoves,
    all: &[JobRecord],
    group: &Group,
    how: &LeaveHome,
) -> Result<Candidate, Blocked> {
    let open = |one: &JobRecord| {
        of_job(&it.transfers, one.job, true).map_err(|stays| of_member(one.job, stays))
    };
    let mut companions = all.iter().map(open).collect::<Result<Vec<_>, _>>()?;
    // The plan takes what has been used since this one started.
    companions.sort_by(|one, other| other.record.started.cmp(&one.record.started));
    let mut joint = companions.pop().ok_or_else(|| Blocked::new(Cause::Job, "they have ended"))?;
    (joint.companions, joint.record.group) = (companions, Some(group.clone()));
    add_plan(&it.transfers, &mut joint, check::budget(how))?;
    // Those that follow the others get the copy that exists.
    let ahead = it.cluster.state().jobs.members(&group.id).into_iter().find(JobRecord::has_copies);
    if let Some((plan, ahead)) = joint.plan.as_mut().zip(ahead) {
        plan.directories = ahead.carried.iter().map(|it| it.path().into()).collect();
    }
    Ok(joint)
}

/// The records of those of these jobs that run on this node.
pub(super) fn running(it: &HomeMoves, jobs: &[u32]) -> Vec<JobRecord> {
    let mut all = it.cluster.state().jobs.alive_at(it.node.own());
    all.retain(|record| jobs.contains(&record.job));
    all
}

/// Makes the checks of [`super::leave_together`].
pub(crate) fn check_together(
    it: &HomeMoves,
    jobs: &[u32],
    how: &LeaveHome,
) -> Result<Vec<Candidate>, Blocked> {
    Ok(form(it, &running(it, jobs), how)?.members)
}

/// Makes the checks of [`super::leave_with_companions`].
pub(crate) fn check_with_companions(it: &HomeMoves, how: &LeaveHome) -> Result<Candidate, Blocked> {
    let Some(group) = returning_group(it, how) else { return check::all(it, how) };
    let all = members(it, &here(it, &group.id), &group, how)?.members;
    let own = all.into_iter().find(|member| member.record.job == how.job);
    own.ok_or_else(|| Blocked::new(Cause::Job, "it has ended"))
}

/// The group that has to come along if this move is a return.
pub(super) fn returning_group(it: &HomeMoves, how: &LeaveHome) -> Option<Group> {
    let record = it.cluster.job(how.job).filter(|record| has_companions(it, record))?;
    record.group.filter(|group| group.disk == how.to && record.home == it.node.own())
}
