//! The output that a job with `--hold-output` or `--tandem` has produced since its last checkpoint.
//! See `docs/internals/checkpoints.md`.

use super::{final_log, held_log};
use crate::cluster::failover::takeover;
use crate::cluster::record::checkpoints::CommittedExit;
use crate::cluster::record::{log_path, JobRecord, JobState};
use crate::host::time::{age, now_rfc3339};
use crate::job::Jobs;
use crate::kernel::save::PacketMark;
use crate::node::Node;
use std::time::{Duration, Instant};

/// How long a job keeps its address after its exit, while its last packets are unacknowledged.
const LINGER_TIME: Duration = Duration::from_secs(10);

fn has_packets(node: &Node, job: &JobRecord) -> bool {
    has_packets_within(node, job, Duration::ZERO)
}

fn has_packets_within(node: &Node, job: &JobRecord, time: Duration) -> bool {
    let device = node.device.as_ref().filter(|_| job.checkpoints.tandem);
    device.is_some_and(|it| it.has_held_packets(job.job, time))
}

/// Sleeps for `time`, or until a packet of a job of this home waits for a checkpoint.
pub(crate) fn wait_for_packet(node: &Node, job: &JobRecord, time: Duration) {
    let began = Instant::now();
    if !has_packets_within(node, job, time) {
        // The module waits only for a job whose address is here.
        std::thread::sleep(time.saturating_sub(began.elapsed()));
    }
}

/// Whether a job of this home has output that waits for a checkpoint.
pub(crate) fn is_waiting(node: &Node, job: &JobRecord) -> bool {
    has_packets(node, job)
        || log_path(job.job).metadata().is_ok_and(|it| it.len() != job.checkpoints.released.len)
}

/// Whether a job of this home holds so much output that its next checkpoint should not wait.
pub(crate) fn is_backlogged(job: &JobRecord) -> bool {
    job.holds_output() && held_log::held_len(job) > held_log::LOG_LEN_MAX
}

/// Sends packets whose cause no takeover can undo any more.
pub(crate) fn release_packets(node: &Node, job: &JobRecord, upto: PacketMark) {
    let device = node.device.as_ref().filter(|_| job.checkpoints.tandem);
    if let Some(Err(errno)) = device.map(|it| it.release_packets(job.job, upto)) {
        log::warn!("cannot release the packets of job {}: {}", job.job, errno.desc());
    }
}

/// Releases the remaining output of a job that has no processes and whose files are synced, and
/// returns whether the job may end.
///
/// Until a majority knows of the exit, another node could restore the job and produce other output.
pub(crate) fn release_rest(jobs: &Jobs, job: u32) -> bool {
    let Some(record) = jobs.cluster.job(job).filter(|it| it.checkpoints.hold_output) else {
        return true;
    };
    let Some(exit) = record.committed_exit().cloned().or_else(|| commit_exit(jobs, &record)) else {
        return false;
    };
    release_packets(&jobs.node, &record, PacketMark::END);
    !has_packets(&jobs.node, &record) || age(&exit.time) > jobs.node.time(LINGER_TIME)
}

/// Lets the clients of a tandem job see their connections end, if it was stopped without an exit.
pub(crate) fn release_stopped(jobs: &Jobs, record: &JobRecord) {
    let is_stopped = record.state() == JobState::Ended && record.committed_exit().is_none();
    if record.checkpoints.tandem
        && is_stopped
        && jobs.cluster.has_quorum()
        && takeover::is_accepted(&jobs.cluster, record)
    {
        release_packets(&jobs.node, record, PacketMark::END);
    }
}

fn commit_exit(jobs: &Jobs, record: &JobRecord) -> Option<CommittedExit> {
    let is_final = record.home == jobs.node.own() && record.state() == JobState::Finishing;
    if !is_final || !jobs.cluster.has_quorum() {
        return None;
    }
    let copy = record.checkpoints.final_log;
    let copy = copy.unwrap_or_else(|| final_log::replicate(&jobs.cluster, record));
    // It may have been fenced during the copy.
    let is_same =
        |it: &JobRecord| (it.restarts(), it.state()) == (record.restarts(), record.state());
    let changed = jobs.cluster.change_job(record.job, |it| {
        if is_same(it) {
            it.checkpoints.final_log = Some(copy);
        }
    });
    takeover::is_accepted(&jobs.cluster, &changed.filter(is_same)?).then_some(())?;
    let exit = CommittedExit { run: record.restarts(), time: now_rfc3339() };
    jobs.cluster.change_job(record.job, |it| it.checkpoints.exit = Some(exit.clone()))?;
    Some(exit)
}
