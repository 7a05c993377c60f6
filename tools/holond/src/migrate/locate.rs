//! Finds the node that runs a process.
//!
//! The node that allocated the PID normally has the process or its surrogate. A process that
//! migrated as a descendant leaves no surrogate, so all nodes are asked as a fallback.

use super::requests::Locate;
use crate::cluster::Cluster;
use crate::kernel::Device;
use crate::rpc::{CallError, QUERY_TIME};
use holon_api::{ApiError, Code, ProcessId};
use holon_uapi::proc::{ROLE_BODY, ROLE_RESTORING, ROLE_SURROGATE};
use nix::errno::Errno;
use std::sync::Arc;

/// How many moves of a process a request follows.
const FOLLOWS_MAX: usize = 3;

/// The slot of the node that runs a process.
pub(crate) fn find(cluster: &Arc<Cluster>, process: ProcessId) -> Result<u32, ApiError> {
    let origin = process.origin_slot();
    if cluster.node.config.node(origin).is_none() {
        return Err(nobody());
    }
    let is_here =
        |device: &Device| device.process(process).is_ok_and(|known| known.role == ROLE_BODY);
    if cluster.node.device.as_deref().is_some_and(is_here) {
        return Ok(cluster.node.own());
    }
    match cluster.call(origin, &Locate { process }, QUERY_TIME) {
        Ok(slot) => Ok(slot),
        Err(error) => {
            let error = unanswered(&cluster.node.config.name(origin), error);
            (error.code == Code::NotFound).then(|| search(cluster, process)).flatten().ok_or(error)
        }
    }
}

/// Runs `request` with the slot of the node that runs a process. `what` names it in errors.
///
/// A balanced process can leave between the lookup and the request, and the node that it has left
/// cannot tell that from an exit. The request is then repeated where the process has gone.
pub(crate) fn follow<T>(
    cluster: &Arc<Cluster>,
    process: ProcessId,
    what: &str,
    request: impl FnMut(u32) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    let find = || find(cluster, process).map_err(|error| ApiError { what: what.into(), ..error });
    follow_with(find, request)
}

fn follow_with<T>(
    mut find: impl FnMut() -> Result<u32, ApiError>,
    mut request: impl FnMut(u32) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    let mut slot = find()?;
    for _ in 0..FOLLOWS_MAX {
        match request(slot) {
            Err(error) if error.code == Code::NotFound => {
                slot = find().ok().filter(|now| *now != slot).ok_or(error)?;
            }
            result => return result,
        }
    }
    request(slot)
}

fn search(cluster: &Arc<Cluster>, process: ProcessId) -> Option<u32> {
    let replies = cluster.start_calls(&cluster.all_up(), &Locate { process }, QUERY_TIME);
    replies.into_iter().find_map(|(_, reply)| reply.ok())
}

fn nobody() -> ApiError {
    ApiError::new(Code::NotFound, "", "no such process").fix("see `clusterctl ps`")
}

fn unanswered(origin: &str, error: CallError) -> ApiError {
    match error {
        CallError::Down => {
            let why =
                format!("it was started on {origin}, which is down, and no other node has it");
            ApiError::new(Code::NotFound, "", why).fix("see `clusterctl node list`")
        }
        other => other.for_user("", &format!("{origin}, where it was started")),
    }
}

/// The slot of the node that runs a process, according to this node's module.
pub(crate) fn of_own(cluster: &Cluster, process: ProcessId) -> Result<u32, ApiError> {
    let Some(device) = &cluster.node.device else {
        let why = format!("{}: {}", cluster.node.name(), cluster.node.module_problem);
        return Err(ApiError::new(Code::NotReady, "", why));
    };
    match device.process(process) {
        Ok(known) if known.role == ROLE_SURROGATE => Ok(known.slot),
        Ok(known) if known.role == ROLE_RESTORING => Err(nobody()),
        Ok(_) => Ok(cluster.node.own()),
        Err(Errno::ESRCH | Errno::ENOENT | Errno::EINVAL) => Err(nobody()),
        Err(errno) => Err(ApiError::new(Code::Failure, "", errno.desc())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holon_api::id::PIDS_PER_SLOT;

    fn began_on(slot: u32) -> ProcessId {
        ProcessId { job: 3, pid: slot * PIDS_PER_SLOT + 17 }
    }

    #[test]
    fn only_its_origin_is_asked() {
        let cluster = crate::daemon::tests::daemon().cluster.clone();
        // The origin is this node, which has no module in the test.
        assert_eq!(find(&cluster, began_on(0)).expect_err("no module").code, Code::NotReady);
        let lost = find(&cluster, began_on(1)).expect_err("down");
        assert_eq!(lost.code, Code::NotFound);
        assert!(lost.why.contains("node2, which is down"), "{}", lost.why);
        let never = find(&cluster, began_on(7)).expect_err("no such node");
        assert_eq!((never.code, &*never.why), (Code::NotFound, "no such process"));
    }

    #[test]
    fn a_request_follows_a_process_that_has_just_moved() {
        let follow = |mut places: &[u32], error: ApiError| {
            let mut asked = Vec::new();
            let find = || {
                let (slot, later) = places.split_first().ok_or_else(nobody)?;
                places = later;
                Ok(*slot)
            };
            let result = follow_with(find, |slot| {
                asked.push(slot);
                (slot == 0).then_some(()).ok_or_else(|| error.clone())
            });
            (result.is_ok(), asked)
        };
        assert_eq!(follow(&[1, 2, 0], nobody()), (true, vec![1, 2, 0]));
        assert_eq!(follow(&[1], nobody()), (false, vec![1]), "it has exited");
        assert_eq!(follow(&[1, 1, 0], nobody()), (false, vec![1]), "it is exiting");
        let late = ApiError::new(Code::TimedOut, "", "");
        assert_eq!(follow(&[1, 0], late), (false, vec![1]), "the request may have moved it");
    }

    #[test]
    fn an_origin_that_hangs_is_named() {
        let late = unanswered("node2", CallError::TimedOut);
        assert_eq!(late.code, Code::TimedOut);
        assert!(late.why.starts_with("node2, where it was started: "), "{}", late.why);
        let refused = unanswered("node2", CallError::Refused(nobody()));
        assert_eq!(refused, nobody());
    }
}
