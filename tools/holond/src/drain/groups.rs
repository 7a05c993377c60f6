//! The part of a drain that moves the jobs which share a directory to one node together.

use super::observer::Observer;
use crate::cluster::Cluster;
use crate::home_move::requests::{Belongings, CheckTogether, LeaveHome, LeaveTogether};
use crate::job_files::blocked::{Blocked, Cause};
use crate::rpc::CallError;
use crate::transfer::turns::MOVE_TIME;
use holon_api::rows::JobMoved;
use holon_api::ApiError;
use std::collections::BTreeMap;
use std::time::Instant;

/// The plan for jobs that can leave together.
pub(super) struct Together {
    pub(super) jobs: Vec<u32>,
    /// The move to their target, and then those to try if it fails.
    pub(super) moves: Vec<LeaveHome>,
    pub(super) belongings: BTreeMap<u32, Belongings>,
}

pub(super) fn flatten<T>(reply: Result<Result<T, Blocked>, CallError>) -> Result<T, Blocked> {
    reply.unwrap_or_else(|error| Err(Blocked::new(Cause::Job, error)))
}

/// Drops `moves` until one passes the checks. The error says why none does.
pub(super) fn plan(
    cluster: &Cluster,
    jobs: Vec<u32>,
    mut moves: Vec<LeaveHome>,
) -> Result<Together, String> {
    let mut why = String::from("no other node is up, uncordoned and suitable for all of them");
    while let Some(how) = moves.first().cloned() {
        let request = CheckTogether(LeaveTogether { jobs: jobs.clone(), how });
        match flatten(cluster.call(cluster.node.own(), &request, MOVE_TIME)) {
            Ok(all) => {
                moves[0].is_checked = true;
                return Ok(Together { jobs, moves, belongings: all.into_iter().collect() });
            }
            Err(stays) if stays.cause == Cause::Target => why = stays.error.why,
            Err(stays) => return Err(stays.error.why),
        }
        moves.remove(0);
    }
    Err(why)
}

impl Together {
    /// Carries out the plan, or says why the jobs stay. No move is started after `end`.
    pub(super) fn leave(
        &self,
        cluster: &Cluster,
        end: Instant,
        observer: &dyn Observer,
    ) -> Result<Result<Vec<JobMoved>, String>, ApiError> {
        let named: Vec<String> = self.jobs.iter().map(u32::to_string).collect();
        let report = |text: String| observer.progress(format!("jobs {} {text}", named.join(", ")));
        let mut reason = String::from("the timeout expired before its turn");
        for how in self.moves.iter().take_while(|_| Instant::now() <= end) {
            let name = cluster.node.config.name(how.to);
            report(format!("-> {name}, together"))?;
            let request = LeaveTogether { jobs: self.jobs.clone(), how: how.clone() };
            match flatten(cluster.call(cluster.node.own(), &request, MOVE_TIME)) {
                Ok(all) => {
                    let ms = all.iter().map(|it| it.freeze_us / 1000).max().unwrap_or(0);
                    let mib = all.iter().map(|it| it.copied_bytes).sum::<u64>().div_ceil(1 << 20);
                    report(format!("moved to {name}: downtime {ms} ms, {mib} MiB of files"))?;
                    return Ok(Ok(all));
                }
                Err(Blocked { cause, error }) => {
                    report(format!("did not move: {}", error.why))?;
                    reason = error.why;
                    let is_held = |job: &u32| cluster.job(*job).is_some_and(|it| it.is_held());
                    if cause != Cause::Target || self.jobs.iter().any(is_held) {
                        break;
                    }
                }
            }
        }
        Ok(Err(reason))
    }
}
