//! Takes the addresses of a job back to its home after its command was lost with another node.
//!
//! A restarted command needs them there. Otherwise the home keeps them for a while, so that the
//! clients' next packets are answered with a reset.

use crate::cluster::failover::lease::FENCE_TIME;
use crate::cluster::record::JobRecord;
use crate::cluster::requests::ForgetJob;
use crate::job::lifecycle::run;
use crate::job::Jobs;
use crate::rpc::{CallError, ACTION_TIME};
use anyhow::{bail, ensure, Context, Result};
use std::time::{Duration, Instant};

/// The addresses are silent for up to twice the fence time, because the failure has to be detected
/// first. TCP's backoff can delay the next retransmission by as long again.
const HOLD_TIME: Duration = FENCE_TIME.saturating_mul(3);
const POLL_TIME: Duration = Duration::from_millis(200);

/// Takes the addresses of a job that is not restarted, unless it has processes on other nodes.
/// `noticed` is when the home learned of the command's end.
pub(crate) fn reset_clients(jobs: &Jobs, job: u32, noticed: Instant) {
    let applies = |it: &JobRecord| !it.addresses.is_empty() && !it.state().is_over();
    let Some(record) = jobs.cluster.job(job).filter(applies) else { return };
    if !has_ended_elsewhere(jobs, job) {
        return;
    }
    // Waiting for other nodes has prolonged the silence, and with it the clients' backoff.
    let hold = jobs.node.time(HOLD_TIME) + noticed.elapsed();
    match claim(jobs, &record) {
        Ok(()) => {
            jobs.address_holds.current().insert(job, Instant::now() + hold);
        }
        Err(error) => log::warn!("cannot reset the clients of job {job}: {error:#}"),
    }
}

/// Waits briefly for the job's processes on other nodes to end. The target of an interrupted move
/// still has some until it notices the failure too, which can be later than this node.
fn has_ended_elsewhere(jobs: &Jobs, job: u32) -> bool {
    if !run::may_run_elsewhere(jobs, job) {
        return true;
    }
    log::info!("job {job} has lost its command; waiting for its processes on other nodes");
    let limit = Instant::now() + jobs.node.time(FENCE_TIME);
    while Instant::now() < limit {
        std::thread::sleep(jobs.node.time(POLL_TIME));
        if !run::may_run_elsewhere(jobs, job) {
            return true;
        }
    }
    false
}

/// Takes the addresses for a restart, which takes at least the fence time. Without them the command
/// would run unreachable, so this tries until it succeeds, or returns `false` if the job has ended.
pub(crate) fn claim_for_restart(jobs: &Jobs, record: &JobRecord) -> bool {
    while run::is_pending(jobs, record) {
        let Err(error) = claim(jobs, record) else { return true };
        log::warn!("the restart of job {} waits for its addresses: {error:#}", record.job);
        std::thread::sleep(jobs.node.time(FENCE_TIME));
    }
    false
}

fn claim(jobs: &Jobs, record: &JobRecord) -> Result<()> {
    let (job, name) = (record.job, |slot| jobs.node.config.name(slot));
    let peers: Vec<u32> = jobs.cluster.state().up.iter().copied().collect();
    // A surviving node has the addresses if the command ran there and lost its memory.
    let forget = ForgetJob { job, restarts: record.restarts() };
    for (slot, reply) in jobs.cluster.call_each(&peers, &forget, ACTION_TIME) {
        match reply {
            Ok(()) | Err(CallError::Down) => {}
            Err(error) => bail!("{}: {error}", name(slot)),
        }
    }
    // A node that is only cut off gives the addresses up within this time.
    std::thread::sleep(jobs.node.time(FENCE_TIME));
    ensure!(!jobs.cluster.others_may_decide(None), "this node has no quorum");
    let device = jobs.node.device.as_ref().context("the module is not loaded")?;
    device.address_claim(job).context("the module has refused")
}
