//! The requests between load balancers and those of `clusterctl`, and their handlers.

use super::{report, unit, wire, Balance, SAMPLE_GAP};
use crate::rpc::request;
use holon_api::rows::{BalanceRow, DecisionRow};
use holon_api::ProcessId;
use sched_migrate::policy::balancer;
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
