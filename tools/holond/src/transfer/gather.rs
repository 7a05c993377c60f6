//! Brings all processes of a job home, and removes its namespaces on the other nodes. Those mount
//! the files of the old home, and so cannot be used after the move.

use super::check::PAUSE;
use super::Transfers;
use crate::cluster::record::JobRecord;
use crate::cluster::table::merge;
use crate::job::lifecycle::run;
use crate::job::lifecycle::{end, loss};
use crate::job::list;
use crate::job_files::blocked::{Blocked, Cause};
use crate::job_files::candidate::Candidate;
use crate::migrate::executor::{self, Move, Outcome};
use crate::migrate::requests::Migrate;
use crate::rpc::request;
use crate::rpc::{CallError, ACTION_TIME};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long processes that cannot return are given to exit, and how long the fetching of memory may
/// stall.
const GATHER_TIME: Duration = Duration::from_secs(30);

/// The module must already keep the job's processes from leaving this node.
pub(crate) fn run(
    it: &Transfers,
    job: &Candidate,
    record: &JobRecord,
    requester: u32,
) -> Result<(), Blocked> {
    until_vacant(it, job, requester, || occupied(it, record))
}

/// Like [`run`], for a job whose home stays, so that the other nodes can keep its namespaces.
pub(crate) fn processes(it: &Transfers, job: &Candidate, requester: u32) -> Result<(), Blocked> {
    until_vacant(it, job, requester, || {
        // The module keeps a tandem job at home, so a slow peer need not delay its replies.
        let is_scattered =
            !job.record.checkpoints.tandem && run::may_run_elsewhere(&it.jobs, job.record.job);
        Ok(is_scattered.then(|| "another node, or that node's holond does not reply".into()))
    })
}

/// `occupied` names a node that still has processes of the job.
fn until_vacant(
    it: &Transfers,
    job: &Candidate,
    requester: u32,
    occupied: impl Fn() -> Result<Option<String>, Blocked>,
) -> Result<(), Blocked> {
    let (mut end, mut unfetched) = (Instant::now() + it.node.time(GATHER_TIME), 0);
    loop {
        let obstacle = match is_fetching(job) {
            true => "its processes are still fetching their memory from other nodes".into(),
            false => match occupied()? {
                // A process may just have returned by itself. A checkpoint would lack its pages.
                None if is_fetching(job) => continue,
                None => return Ok(()),
                Some(node) => format!("it still has processes on {node}"),
            },
        };
        let obstacle = bring_home(it, job.record.job, requester).unwrap_or(obstacle);
        // The time for a return and for the fetch grows with the memory. No process can leave now,
        // so this number stops changing at some point.
        let before = std::mem::replace(&mut unfetched, unfetched_pages(job));
        if unfetched != before {
            end = Instant::now() + it.node.time(GATHER_TIME);
        }
        if Instant::now() > end {
            return Err(Blocked::new(Cause::Job, obstacle));
        }
        std::thread::sleep(it.node.time(PAUSE));
    }
}

fn is_fetching(job: &Candidate) -> bool {
    unfetched_pages(job) != 0
}

fn unfetched_pages(job: &Candidate) -> u64 {
    let known = job.device.processes().unwrap_or_default();
    known.iter().filter(|it| it.job == job.record.job).map(|it| it.remote_pages).sum()
}

/// Has all peers vacate, and returns the name of one that cannot yet. Every peer must hear of the
/// move, or it could later create namespaces with the old home's files.
fn occupied(it: &Transfers, record: &JobRecord) -> Result<Option<String>, Blocked> {
    let peers: Vec<u32> = it.cluster.state().up.iter().copied().collect();
    let mut occupied = None;
    for (slot, reply) in it.cluster.call_each(&peers, &Vacate(record.clone()), ACTION_TIME) {
        let name = it.node.config.name(slot);
        let is_free = match reply {
            // A peer that has failed since it was listed is like one that had failed before.
            Err(CallError::Down) => true,
            reply => reply.map_err(|error| Blocked::new(Cause::Job, format!("{name}: {error}")))?,
        };
        occupied = occupied.or((!is_free).then_some(name));
    }
    Ok(occupied)
}

/// Moves the trees on other nodes here, and returns why one of them has stayed.
fn bring_home(it: &Transfers, job: u32, requester: u32) -> Option<String> {
    let mut obstacle = None;
    for row in
        list::processes(&it.jobs).items.iter().filter(|row| row.job == job && row.parent == 0)
    {
        let from = it.node.config.by_name(&row.node).map(|node| node.slot);
        let Some(from) = from.filter(|from| *from != it.node.own()) else { continue };
        let request = Migrate { process: row.id, to: it.node.own(), requester };
        let outcome = executor::execute(&it.cluster, &Move { from, request }, executor::TOTAL_TIME);
        if let Outcome::Failed(failed) = outcome {
            obstacle =
                Some(format!("{} cannot return from {}: {}", row.id, row.node, failed.error.why));
        }
    }
    obstacle
}

/// Handles [`Vacate`].
pub(super) fn vacate(it: &Transfers, record: JobRecord) -> bool {
    let (job, restarts) = (record.job, record.restarts());
    merge::take(&it.cluster, vec![record]);
    // This waits for an init that is being created. No later one is, now that the record is known.
    let is_in_use = it.jobs.inits.with(job, |slot| slot.get().is_some_and(|init| !init.is_empty()));
    !is_in_use && loss::report(&it.jobs, job) && end::forget(&it.jobs, job, restarts).is_ok()
}

/// Announces the move of a job's home, and removes the job's namespaces on the receiver. The reply
/// is false if they are still in use.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Vacate(pub(super) JobRecord);
request!(Vacate => bool, urgent);

/// Registers the request handler of this module.
pub(crate) fn register(handle: &Arc<Transfers>) {
    handle.cluster.handlers.add(handle, |it, Vacate(record), _| Ok(vacate(it, record)));
}
