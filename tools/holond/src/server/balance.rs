//! Serves `clusterctl balance`, `pin` and `unpin`.

use super::dispatch::root_only;
use crate::balance::requests::{ForceMove, GetBalance, SetPaused, SetPinned};
use crate::cluster::Cluster;
use crate::host::caller::Caller;
use crate::migrate::{executor, locate};
use crate::rpc::QUERY_TIME;
use holon_api::request::Reply;
use holon_api::rows::List;
use holon_api::{ApiError, Code, ProcessId};
use std::sync::Arc;

pub(super) const CANNOT_PAUSE: &str = "cannot pause or resume load balancing";

pub(super) fn list(cluster: &Arc<Cluster>) -> Reply {
    let mut list = List::new("BalanceList", Vec::new());
    let mut up = cluster.all_up();
    up.sort_unstable();
    for (slot, reply) in cluster.call_each(&up, &GetBalance, QUERY_TIME) {
        match reply {
            Ok(row) => list.items.push(row),
            Err(_) => list.missing.push(cluster.node.config.name(slot)),
        }
    }
    Reply::Balance(list)
}

pub(super) fn pause(cluster: &Arc<Cluster>, paused: bool) -> Result<Reply, ApiError> {
    for (slot, reply) in cluster.call_each(&cluster.all_up(), &SetPaused { paused }, QUERY_TIME) {
        let name = cluster.node.config.name(slot);
        reply.map_err(|error| error.for_user(CANNOT_PAUSE, &name).with_code(Code::Partial))?;
    }
    let state = if paused { "paused" } else { "resumed" };
    Ok(Reply::Done { note: format!("load balancing is {state} on all nodes that are up") })
}

/// Has the balancer of the process's node attempt a move that it has not chosen.
pub(super) fn force(
    cluster: &Arc<Cluster>,
    caller: Caller,
    process: ProcessId,
    to: &str,
) -> Result<Reply, ApiError> {
    let what = format!("cannot move {process}");
    root_only(caller, &what)?;
    let request = ForceMove { process, to: cluster.node.config.slot_of(to, &what)? };
    locate::follow(cluster, process, &what, |slot| {
        let moved = cluster.call(slot, &request, executor::TOTAL_TIME);
        moved
            .map(Reply::Moved)
            .map_err(|error| error.for_user(&what, &cluster.node.config.name(slot)))
    })
}

pub(super) fn pin(
    cluster: &Arc<Cluster>,
    process: ProcessId,
    pinned: bool,
    what: &str,
) -> Result<Reply, ApiError> {
    locate::follow(cluster, process, what, |slot| pin_on(cluster, slot, process, pinned, what))
}

fn pin_on(
    cluster: &Arc<Cluster>,
    slot: u32,
    process: ProcessId,
    pinned: bool,
    what: &str,
) -> Result<Reply, ApiError> {
    if !is_balanced(cluster, process) {
        let note =
            format!("job {} is not balanced, so {process} moves only on request", process.job);
        return Ok(Reply::Done { note });
    }
    let name = cluster.node.config.name(slot);
    cluster
        .call(slot, &SetPinned { process, pinned }, QUERY_TIME)
        .map_err(|error| error.for_user(what, &name))?;
    // A node accepts a pin for a process that it does not run, as the target of a move must.
    if locate::find(cluster, process).is_ok_and(|now| now != slot) {
        return Err(ApiError::new(Code::NotFound, what, format!("it no longer runs on {name}"))
            .fix("see `clusterctl ps`"));
    }
    let state = if pinned { "pinned" } else { "no longer pinned" };
    Ok(Reply::Done { note: format!("{process} is {state} to {name}") })
}

/// Pins a process on the target of a requested move, or takes that back. The pin must be there
/// before the process, or the target's balancer could send it straight back.
pub(super) fn pin_on_target(cluster: &Cluster, process: ProcessId, target: u32, pinned: bool) {
    if is_balanced(cluster, process) {
        // The move itself reports a target that cannot be reached.
        let _ = cluster.call(target, &SetPinned { process, pinned }, QUERY_TIME);
    }
}

pub(super) fn is_balanced(cluster: &Cluster, process: ProcessId) -> bool {
    cluster.job(process.job).is_some_and(|record| record.balance)
}
