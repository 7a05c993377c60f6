//! `clusterctl drain`, `cordon` and `uncordon`. A drain runs on the drained node; this only starts,
//! watches and cancels it.

use super::dispatch::{root_only, send};
use super::events::is_closed;
use super::Api;
use crate::drain::announce_cordon;
use crate::drain::operation::{CancelDrain, PredictDrain, StartDrain, WatchDrain};
use crate::host::caller::Caller;
use crate::rpc::{CallError, Request, ACTION_TIME, QUERY_TIME};
use crate::transfer::turns::MOVE_TIME;
use holon_api::frame::Connection;
use holon_api::request::{DrainSpec, Reply};
use holon_api::{ApiError, Code};
use std::time::{Duration, Instant};

/// How long a watcher waits for the drained node's daemon, which may be restarting.
const SILENCE_TIME: Duration = Duration::from_secs(60);
const RETRY_TIME: Duration = Duration::from_millis(500);

/// A node that root has named, and the operation for error messages.
struct Target<'a> {
    api: &'a Api,
    slot: u32,
    what: String,
}

impl<'a> Target<'a> {
    fn new(api: &'a Api, caller: Caller, verb: &str, name: &str) -> Result<Self, ApiError> {
        let what = format!("cannot {verb} {name}");
        root_only(caller, &what)?;
        Ok(Self { api, slot: api.node.config.slot_of(name, &what)?, what })
    }

    fn call<R: Request>(&self, request: &R, timeout: Duration) -> Result<R::Reply, ApiError> {
        self.api.cluster.call(self.slot, request, timeout).map_err(|error| self.failed(error))
    }

    fn failed(&self, error: CallError) -> ApiError {
        error.for_user(&self.what, &self.api.node.config.name(self.slot))
    }

    fn set_cordon(&self, reason: Option<String>) {
        let update = self.api.cluster.state().cordons.next(self.slot, reason);
        announce_cordon(&self.api.cluster, self.slot, &update);
    }

    /// Relays the progress of the drain, and returns its result.
    fn follow(&self, connection: &Connection) -> Result<Reply, ApiError> {
        let (mut next, mut heard) = (WatchDrain::default(), Instant::now());
        while !is_closed(connection) {
            let update = match self.api.cluster.call(self.slot, &next, QUERY_TIME) {
                Ok(update) => update,
                Err(CallError::TimedOut | CallError::Busy(_))
                    if heard.elapsed() < self.api.node.time(SILENCE_TIME) =>
                {
                    std::thread::sleep(RETRY_TIME);
                    continue;
                }
                Err(error) => return Err(self.failed(error)),
            };
            (next, heard) = (update.next, Instant::now());
            for reply in update.replies {
                match reply {
                    Reply::Drained(_) | Reply::Error(_) => return Ok(reply),
                    progress => send(connection, &progress)?,
                }
            }
        }
        Err(ApiError::new(Code::Cancelled, &self.what, "the client has disconnected"))
    }
}

pub(super) fn start(
    api: &Api,
    connection: &Connection,
    caller: Caller,
    name: &str,
    (spec, detach): (DrainSpec, bool),
) -> Result<Reply, ApiError> {
    let target = Target::new(api, caller, "drain", name)?;
    let is_new = target.call(&StartDrain(spec), ACTION_TIME)?;
    if detach {
        let note = format!("{name} is being drained; see `clusterctl drain {name} --watch`");
        return Ok(Reply::Done { note });
    }
    if !is_new {
        let line = format!("{name} is already being drained, with its own reason and time limit");
        send(connection, &Reply::Progress { line })?;
    }
    target.follow(connection)
}

pub(super) fn dry_run(
    api: &Api,
    connection: &Connection,
    caller: Caller,
    name: &str,
    spec: DrainSpec,
) -> Result<Reply, ApiError> {
    let target = Target::new(api, caller, "drain", name)?;
    let mut replies = target.call(&PredictDrain(spec), MOVE_TIME)?;
    let result = replies.pop().ok_or_else(|| target.failed(CallError::Malformed))?;
    replies.iter().try_for_each(|reply| send(connection, reply)).map(|()| result)
}

pub(super) fn watch(
    api: &Api,
    connection: &Connection,
    caller: Caller,
    name: &str,
) -> Result<Reply, ApiError> {
    Target::new(api, caller, "watch the drain of", name)?.follow(connection)
}

pub(super) fn cancel(api: &Api, caller: Caller, name: &str) -> Result<Reply, ApiError> {
    let note = match Target::new(api, caller, "cancel the drain of", name)?
        .call(&CancelDrain, ACTION_TIME)?
    {
        true => format!("the drain of {name} is cancelled; the node stays cordoned"),
        false => format!("{name} is not being drained"),
    };
    Ok(Reply::Done { note })
}

pub(super) fn cordon(
    api: &Api,
    caller: Caller,
    name: &str,
    reason: String,
) -> Result<Reply, ApiError> {
    Target::new(api, caller, "cordon", name)?.set_cordon(Some(reason));
    Ok(Reply::Done { note: format!("{name} accepts no new work") })
}

pub(super) fn uncordon(api: &Api, caller: Caller, name: &str) -> Result<Reply, ApiError> {
    let target = Target::new(api, caller, "uncordon", name)?;
    let was_cordoned = api.cluster.state().cordons.has(target.slot);
    // The node may be down. If it only misses this, its drain ends when it hears of the uncordon.
    let _ = target.call(&CancelDrain, QUERY_TIME);
    target.set_cordon(None);
    let note = match was_cordoned {
        true => format!("{name} accepts work again"),
        false => format!("{name} was not cordoned"),
    };
    Ok(Reply::Done { note })
}
