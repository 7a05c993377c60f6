//! The requests between load balancers and those of `clusterctl`, and their handlers.

use super::{report, unit, wire, Balance, SAMPLE_GAP};
use crate::migrate::executor::{self, Attempt};
use crate::rpc::request;
use holon_api::rows::{BalanceRow, DecisionRow, Moved};
use holon_api::{ApiError, Code, ProcessId};
use sched_migrate::policy::balancer;
use sched_migrate::Failure;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Instant;

/// A message from one balancer to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AskBalancer(#[serde(with = "wire::RequestDef")] pub(crate) balancer::Request);
request!(AskBalancer => BalancerReply);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct BalancerReply(#[serde(with = "wire::ReplyDef")] pub(crate) balancer::Reply);

/// Tells a home that a tree is returning to it for a system call.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ForcedHome {
    pub(crate) process: ProcessId,
    /// It is pinned to the sender.
    pub(crate) is_pinned: bool,
}
request!(ForcedHome => ());

/// Asks the receiver to move one of its processes as if its balancer had chosen that.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ForceMove {
    pub(crate) process: ProcessId,
    pub(crate) to: u32,
}
request!(ForceMove => Moved);

/// Asks for the receiver's row of `clusterctl balance`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetBalance;
request!(GetBalance => BalanceRow);

/// Asks for the latest decision on a process that runs on the receiver.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GetDecision {
    pub(crate) process: ProcessId,
}
request!(GetDecision => Option<DecisionRow>);

/// Pauses or resumes the receiver's balancer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SetPaused {
    pub(crate) paused: bool,
}
request!(SetPaused => ());

/// Pins or unpins a process that runs on the receiver, or is about to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SetPinned {
    pub(crate) process: ProcessId,
    pub(crate) pinned: bool,
}
request!(SetPinned => ());

/// Registers the request handlers of this module.
pub(super) fn register(balance: &Arc<Balance>) {
    let handlers = &balance.cluster.handlers;
    handlers.add(balance, |balance, AskBalancer(request), envelope| {
        Ok(BalancerReply(balance.update(|state, now| {
            if state.balancer.needs_sample_for(now, &request) {
                balance.sample(state);
            }
            state.balancer.request(balance.now(), envelope.from, &request)
        })))
    });
    handlers.add(balance, |balance, ForcedHome { process, is_pinned }, envelope| {
        balance.update(|state, now| {
            state.balancer.forced_home(now, unit(process));
            if is_pinned {
                // The pin keeps the tree together until it goes back.
                state.holds.set_pinned(process, true);
                state.visits.begin(Instant::now(), process, envelope.from);
            }
        });
        Ok(())
    });
    handlers.add(balance, |balance, ForceMove { process, to }, _| force(balance, process, to));
    handlers.add(balance, |balance, GetBalance, _| {
        let (config, refusal) = (&balance.node.config, balance.cluster.state().refusal.clone());
        Ok(balance.refreshed(|state, _| report::node(config, &state.balancer, refusal)))
    });
    handlers.add(balance, |balance, GetDecision { process }, _| {
        Ok(balance.refreshed(|state, _| {
            let decision = state.balancer.decisions().get(&unit(process));
            decision.map(|it| report::decision(&balance.node.config, unit(process), it))
        }))
    });
    handlers.add(balance, |balance, SetPaused { paused }, _| {
        balance.update(|state, _| {
            state.holds.set_paused(paused);
            balance.sample(state);
        });
        Ok(())
    });
    handlers.add(balance, |balance, SetPinned { process, pinned }, _| {
        balance.update(|state, _| {
            state.holds.set_pinned(process, pinned);
            state.visits.cancel(process);
            // The balancer learns of pins from samples, and must not ignore this one. The lock
            // keeps it from deciding anything meanwhile.
            std::thread::sleep(SAMPLE_GAP);
            balance.sample(state);
        });
        Ok(())
    });
}

/// Leaves out only the rating of the move, and takes the place of the probe and the reservation.
fn force(balance: &Balance, process: ProcessId, to: u32) -> Result<Moved, ApiError> {
    let error = |code, why: &str| ApiError::new(code, format!("cannot move {process}"), why);
    let record = balance.cluster.job(process.job).filter(|record| record.balance);
    let record = record.ok_or_else(|| error(Code::Usage, "its job is not balanced"))?;
    let load = balance.node.device.as_ref().and_then(|device| device.load().ok());
    let (_, all) = load.ok_or_else(|| error(Code::NotReady, "cannot sample the load"))?;
    let running = |pid| {
        all.iter().find(|it| (it.job, it.pid, it.role) == (process.job, pid, 0) && it.pid > 1)
    };
    if to == balance.node.own() {
        return Err(error(Code::Refused, Failure::SameNode.name()));
    }
    // Only the home splits a job.
    let depth = if record.home == balance.node.own() { 1 } else { all.len() };
    let lineage = std::iter::successors(running(process.pid), |it| running(it.parent));
    let root = lineage.take(depth).last().ok_or_else(|| error(Code::NotFound, "it is not here"))?;
    let root = ProcessId { pid: root.pid, ..process };
    match executor::attempt(&balance.migrator, root, to, record.account.uid) {
        Attempt::Moved(moved) => Ok(moved),
        Attempt::Blocked(reasons) => {
            let names: Vec<_> = reasons.iter().map(|reason| reason.name()).collect();
            Err(error(Code::Refused, &names.join(",")))
        }
        Attempt::OtherCpu | Attempt::Failed => Err(error(Code::Failure, "the attempt has failed")),
    }
}
