//! Takes the restore of a checkpoint through its phases. There is no peer to agree with, so each
//! phase follows the previous one at once.

use netproto::AttemptId;
use sched_migrate::Failure;

use super::{notify, target};
use crate::proc::{restore::incoming::Phase, runtime::Runtime, types::outcome::StepResult};

/// Handles the result of a step.
#[inline(never)]
pub(super) fn advance(
    proc: &'static Runtime,
    attempt: AttemptId,
    result: Result<StepResult, Failure>,
) {
    let Some(incoming) = target::incoming(proc, attempt) else { return };
    let Some(checkpoint) = &incoming.checkpoint else { return };
    let is_whole = || incoming.members.iter().all(|member| member.task().is_ok());
    match (incoming.phase(), result) {
        (Phase::Restore, Ok(StepResult::Frozen)) => notify::restore(&incoming),
        (Phase::Restore, Ok(StepResult::Restored)) => incoming.begin_apply(),
        // The failure of a helper that has exited may still be in the queue.
        (Phase::Apply, Ok(StepResult::Applied(_))) if is_whole() => {
            target::release(proc, attempt, incoming.source, incoming.epoch);
            checkpoint.finish(Ok(()));
        }
        (Phase::Restore | Phase::Apply, Err(failure)) => {
            incoming.discard();
            checkpoint.finish(Err(failure));
        }
        _ => {}
    }
}
