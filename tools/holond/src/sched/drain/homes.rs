//! The part of a drain that moves the homes of this node's jobs.

use super::observer::Observer;
use super::plan::{self, Candidate};
use crate::cluster::record::JobRecord;
use crate::cluster::{load, Cluster};
use crate::host::mounts;
use crate::job::Jobs;
use crate::relocate::requests::{
    Blocked, Cause, CheckHome, ConfirmHome, LeaveHome, MoveHome, MOVE_TIME,
};
use crate::relocate::CONCURRENT_MAX;
use crate::rpc::CallError;
use holon_api::rows::{JobFate, JobOutcome, ProcessRow};
use holon_api::ApiError;
use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// The most nodes that one job is offered to.
const TARGETS_MAX: usize = 4;
/// The interval for checking whether the drain has been cancelled.
pub(super) const LOOK_TIME: Duration = Duration::from_secs(1);
/// Only root can drain a node or shut it down.
const ROOT: u32 = 0;

/// A job whose home is this node, with the node that is to take it or the reason why none does.
pub(super) struct Home {
    pub(super) record: JobRecord,
    pub(super) target: Result<u32, String>,
    /// The nodes to try, in this order, if the target fails to take the job.
    others: Vec<u32>,
}

impl Home {
    /// What the plan expects to become of the job.
    pub(super) fn outcome(&self, cluster: &Cluster) -> JobOutcome {
        outcome(
            &self.record,
            match &self.target {
                Ok(slot) => self.moved(cluster, *slot, 0),
                Err(reason) => JobFate::Stays { reason: reason.clone() },
            },
        )
    }

    fn moved(&self, cluster: &Cluster, to: u32, freeze_us: u64) -> JobFate {
        let name = |slot| cluster.node.config.name(slot);
        let displaced_from = self.record.disk_node_at(to).map(name);
        JobFate::Moved { to: name(to), freeze_us, displaced_from }
    }

    /// Its line in the plan.
    pub(super) fn line(&self, cluster: &Cluster) -> String {
        let fate = match &self.target {
            Ok(slot) => format!("-> {}", cluster.node.config.name(*slot)),
            Err(reason) => format!("stays: {reason}"),
        };
        let JobRecord { job, account, command, .. } = &self.record;
        format!("     job {job} ({}) {}  {fate}", account.name, plan::short(command))
    }
}

pub(super) fn outcome(record: &JobRecord, fate: JobFate) -> JobOutcome {
    JobOutcome { job: record.job, user: record.account.name.clone(), fate }
}

/// Chooses a new home for each job. `rows` are this node's processes. A job that uses this node's
/// disk gets one only if it `may_wait` for that disk.
pub(super) fn plan(
    jobs: &Jobs,
    rows: &[ProcessRow],
    candidates: &[Candidate],
    may_wait: impl Fn(&JobRecord) -> bool,
) -> Vec<Home> {
    let mut room: Vec<_> = candidates.iter().map(|it| (it.slot, it.info.clone(), 0)).collect();
    let ours = jobs.cluster.state().jobs.alive_at(jobs.node.own());
    let choose = |record: JobRecord| {
        let own = rows.iter().filter(|row| row.job == record.job);
        let bytes = own.map(|row| row.local_bytes + row.remote_bytes).sum();
        let mut ranked = rank(room.clone(), bytes).into_iter();
        let target = match record.uses_home_disk() && !may_wait(&record) {
            true => {
                Err("it uses this node's disk; with --allow-wait it moves and waits for it".into())
            }
            false => choose(jobs, &record, &mut ranked, room.is_empty()),
        };
        if let Some((_, info, coming)) = room.iter_mut().find(|it| Ok(it.0) == target) {
            (info.mem_free, *coming) = (info.mem_free.saturating_sub(bytes), *coming + 1);
        }
        Home { record, target, others: ranked.collect() }
    };
    ours.into_iter().map(choose).collect()
}

/// The best nodes for a job of this size, in order.
fn rank(mut room: Vec<(u32, load::NodeInfo, u32)>, bytes: u64) -> Vec<u32> {
    let next = || {
        let best = load::best(&room, bytes)?;
        room.retain(|it| it.0 != best);
        Some(best)
    };
    std::iter::from_fn(next).take(TARGETS_MAX).collect()
}

/// The first of the `ranked` nodes that passes the checks.
fn choose(
    jobs: &Jobs,
    record: &JobRecord,
    ranked: &mut impl Iterator<Item = u32>,
    is_alone: bool,
) -> Result<u32, String> {
    let init = jobs.inits.get(record.job).filter(|_| !record.uses_home_disk());
    let nfs = init.and_then(|init| mounts::nfs_of(init.pid).ok());
    if let Some(mount) = nfs.iter().flatten().find(|mount| mount.is_served_here()) {
        return Err(format!("this node is the NFS server of its {}", mount.path().display()));
    }
    let mut why = String::from(match is_alone {
        true => "no other node is up and uncordoned",
        false => "no other node takes guests and has enough free memory",
    });
    for to in ranked {
        let request = CheckHome { job: record.job, to, requester: ROOT };
        match flatten(jobs.cluster.call(jobs.node.own(), &request, MOVE_TIME)) {
            Ok(()) => return Ok(to),
            Err(stays) if stays.cause == Cause::Target => why = stays.error.why,
            Err(stays) => return Err(stays.error.why),
        }
    }
    Err(why)
}

fn flatten<T>(reply: Result<Result<T, Blocked>, CallError>) -> Result<T, Blocked> {
    reply.unwrap_or_else(|error| Err(Blocked::new(Cause::Job, error)))
}

/// Carries out a plan, several jobs at a time. No move is started after `end`.
pub(super) fn move_all(
    cluster: &Cluster,
    homes: &[Home],
    end: Instant,
    observer: &dyn Observer,
) -> Result<Vec<JobOutcome>, ApiError> {
    let queue = Mutex::new(homes.iter().enumerate());
    let work = || {
        let mut outcomes = Vec::new();
        // A function call, so that the lock is not held during the move.
        let next = || queue.lock().next();
        while let Some((index, home)) = next() {
            let prefix = format!("[job {}/{}] job {}", index + 1, homes.len(), home.record.job);
            outcomes.push(move_one(cluster, home, end, &|text| {
                observer.progress(format!("{prefix} {text}"))
            })?);
        }
        Ok(outcomes)
    };
    std::thread::scope(|scope| {
        let spawn = |_| std::thread::Builder::new().spawn_scoped(scope, work).ok();
        let helpers: Vec<_> = (1..CONCURRENT_MAX.min(homes.len())).filter_map(spawn).collect();
        let mut outcomes: Vec<JobOutcome> = work()?;
        for helper in helpers {
            outcomes
                .extend(helper.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        }
        // This comes last, so that the temporary files of a user are not saved once for each job.
        for JobOutcome { job, fate, .. } in &mut outcomes {
            if !matches!(fate, JobFate::Moved { .. }) {
                continue;
            }
            let request = ConfirmHome { job: *job };
            if let Err(stays) = flatten(cluster.call(cluster.node.own(), &request, MOVE_TIME)) {
                observer.progress(format!("job {job}: {}", stays.error.why))?;
                *fate = JobFate::Stays { reason: stays.error.why };
            }
        }
        Ok(outcomes)
    })
}

fn move_one(
    cluster: &Cluster,
    home: &Home,
    end: Instant,
    report: &dyn Fn(String) -> Result<(), ApiError>,
) -> Result<JobOutcome, ApiError> {
    let Ok(first) = home.target else { return Ok(home.outcome(cluster)) };
    let mut reason = String::from("the timeout expired before its turn");
    let targets = std::iter::once(first).chain(home.others.iter().copied());
    for to in targets.take_while(|_| Instant::now() <= end) {
        report(format!("-> {}", cluster.node.config.name(to)))?;
        let request = LeaveHome(MoveHome { job: home.record.job, to, requester: ROOT });
        match flatten(cluster.call(cluster.node.own(), &request, MOVE_TIME)) {
            Ok(moved) => {
                let (ms, mib) = (moved.freeze_us / 1000, moved.copied_bytes.div_ceil(1 << 20));
                report(format!("moved to {}: downtime {ms} ms, {mib} MiB of files", moved.to))?;
                let fate = home.moved(cluster, to, moved.freeze_us);
                return Ok(outcome(&home.record, fate));
            }
            Err(Blocked { cause, error }) => {
                report(format!("did not move: {}", error.why))?;
                reason = error.why;
                if cause != Cause::Target {
                    break;
                }
            }
        }
    }
    Ok(outcome(&home.record, JobFate::Stays { reason }))
}

/// Waits, at most until `end`, for the moves of homes that this drain has not started. They are
/// those of users, and those that a restart of the daemon has interrupted.
pub(super) fn wait_for_others(
    cluster: &Cluster,
    end: Instant,
    observer: &dyn Observer,
) -> Result<(), ApiError> {
    let news = cluster.state().jobs.watch();
    let mut reported = None;
    while Instant::now() < end {
        let ours = cluster.state().jobs.alive_at(cluster.node.own());
        let Some(job) = ours.iter().find(|it| it.moving_to.is_some()).map(|it| it.job) else {
            break;
        };
        if reported.replace(job) != Some(job) {
            observer.progress(format!("waiting for job {job}, whose home is already moving"))?;
        }
        let _ = news.recv_timeout(LOOK_TIME);
        observer.pause(Duration::ZERO)?;
    }
    Ok(())
}
