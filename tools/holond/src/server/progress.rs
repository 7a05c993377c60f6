//! Shows a client the progress of a long request to another daemon.

use super::Api;
use crate::cluster::nodes::load::time_for_memory;
use crate::rpc::{CallError, Request, QUERY_TIME};
use crate::transfer::turns::MOVE_TIME;
use holon_api::frame::Connection;
use holon_api::request::Reply;
use holon_api::{ApiError, Code};
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

/// The interval of the progress lines.
pub(super) const PROGRESS_TIME: Duration = Duration::from_secs(2);

/// Sends `request`, and repeats `query` until the reply arrives. The request continues if the
/// client disconnects.
pub(super) fn call<R: Request>(
    api: &Api,
    connection: &Connection,
    slot: u32,
    (request, query): (&R, &impl Request<Reply = Option<String>>),
    what: &str,
) -> Result<R::Reply, ApiError> {
    let name = api.node.config.name(slot);
    let failed = |error: CallError| error.for_user(what, &name);
    let replies =
        api.cluster.start_calls(&[slot], request, MOVE_TIME + time_for_memory(&api.cluster));
    let mut shown = None;
    loop {
        match replies.recv_timeout(PROGRESS_TIME) {
            Ok((_, reply)) => return reply.map_err(failed),
            Err(RecvTimeoutError::Disconnected) => {
                return Err(failed(CallError::Busy("cannot create a thread".into())));
            }
            Err(RecvTimeoutError::Timeout) => {}
        }
        match api.cluster.call(slot, query, QUERY_TIME) {
            Ok(Some(line)) if shown.as_ref() != Some(&line) => {
                let _ = connection.send(&Reply::Progress { line: line.clone() });
                shown = Some(line);
            }
            Ok(Some(_)) | Err(_) => {}
            // The reply is on its way, unless that daemon has restarted and lost the request.
            Ok(None) => {
                let (_, reply) = replies.recv_timeout(api.node.time(QUERY_TIME)).map_err(|_| {
                    ApiError::new(Code::Failure, what, format!("holond on {name} was restarted"))
                        .fix("`clusterctl job list` shows whether and where the job runs")
                })?;
                return reply.map_err(failed);
            }
        }
    }
}
