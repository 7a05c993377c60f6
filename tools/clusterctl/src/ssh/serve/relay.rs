//! Passes one request to `holond`, and its replies back.

use super::workspace::Area;
use super::{export, policy};
use crate::args::key::Grant;
use crate::client;
use crate::ssh::tunnel::{files, mux};
use holon_api::frame::Connection;
use holon_api::request::{CheckpointRequest, Reply, Request, REQUEST_LEN_MAX};
use holon_api::{ApiError, Code};
use serde::Deserialize;
use serde_json::Value;
use std::io;
use std::os::fd::AsRawFd;

pub(super) fn serve(client: &Connection, grant: &Grant, area: &Area) -> Result<(), ApiError> {
    let failed = |error: io::Error| ApiError::new(Code::Failure, "the server has failed", error);
    let Some(frame) = client.receive_within(REQUEST_LEN_MAX).map_err(failed)? else {
        return Ok(());
    };
    let mut request = parse(&frame.value)?;
    policy::check_request(grant, &request)?;
    policy::identify(grant, &mut request);
    area.adapt(&mut request)?;
    let reminders = matches!(request, Request::Run(_)).then(|| area.reminders());
    for line in reminders.into_iter().flatten().chain(warning(&request)) {
        client.send(&Reply::Progress { line }).map_err(failed)?;
    }
    let file = match request {
        Request::Files(request) => return super::files::serve(client, area, request),
        Request::Checkpoint(CheckpointRequest::Export { job, stop, reset_connections }) => {
            return export::serve(client, area, job, stop, reset_connections)
        }
        Request::Checkpoint(CheckpointRequest::Import { .. }) => {
            let file = area.temporary_file("restore-")?.into_file();
            files::receive(&file, client, |_, _| {}).map_err(failed)?;
            Some(file)
        }
        _ => None,
    };
    let daemon = client::connect_to(&area.socket)?;
    client::send(&daemon, &request, file.as_ref().map(AsRawFd::as_raw_fd).as_slice())?;
    // The daemon takes one request from each connection, so the rest needs no check.
    mux::forward(client.socket(), daemon.socket()).map_err(failed)?;
    while let Ok(Some(frame)) = daemon.receive::<Reply>() {
        if let Reply::Started { job, .. } = frame.value {
            let held = match request {
                Request::Run(_) => area.hold(job),
                Request::Checkpoint(_) => area.hold_restored(job),
                _ => Ok(()),
            };
            held.map_err(|it| it.fix(format!("the job has started; see `job show {job}`")))?;
        }
        client.send_with(&frame.value, &frame.blob, &[]).map_err(failed)?;
    }
    Ok(())
}

/// How a job differs from one that is started on a node.
fn warning(request: &Request) -> Option<String> {
    const STAYS: &str =
        "without --portable, this job cannot be saved, or leave its node in a drain";
    match request {
        Request::Run(spec) if spec.workspace.is_some() => spec.detach.then(|| STAYS.into()),
        Request::Run(spec) if spec.service.is_none() => {
            Some(format!("this job sees your directory as {}", spec.cwd.to_lossy()))
        }
        _ => None,
    }
}

/// Refuses the options of a newer client, which would otherwise be ignored.
fn parse(sent: &Value) -> Result<Request, ApiError> {
    let refused = |why: String| {
        ApiError::new(Code::Refused, "the cluster does not understand the request", why)
            .fix("install the release of clusterctl that the cluster runs")
    };
    let request = Request::deserialize(sent).map_err(|it| refused(it.to_string()))?;
    let known = serde_json::to_value(&request).map_err(|it| refused(it.to_string()))?;
    match unknown_key(sent, &known) {
        Some(key) => Err(refused(format!("its release has no option \"{key}\""))),
        None => Ok(request),
    }
}

fn unknown_key<'a>(sent: &'a Value, known: &Value) -> Option<&'a str> {
    sent.as_object()?.iter().find_map(|(key, value)| match (known.get(key), value) {
        (Some(known), _) => unknown_key(value, known),
        (None, Value::Null | Value::Bool(false)) => None,
        (None, _) => Some(key.as_str()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_option_is_refused_if_it_is_set() {
        let request = Request::JobExec { job: 1, spec: Box::default() };
        let mut sent = serde_json::to_value(request).expect("JSON");
        sent["spec"]["later"] = false.into();
        assert!(parse(&sent).is_ok());
        sent["spec"]["later"] = true.into();
        assert!(parse(&sent).expect_err("refused").why.contains("later"));
    }

    #[test]
    fn job_wait_works_with_the_previous_release() {
        let old = serde_json::json!({"request": "job-wait", "job": 1});
        assert!(matches!(parse(&old), Ok(Request::JobWait { warn: false, .. })));
        for wanted in [false, true] {
            let sent = serde_json::to_value(Request::JobWait { job: 1, warn: wanted });
            let sent = sent.expect("JSON");
            assert_eq!(unknown_key(&sent, &old), None);
            assert!(matches!(parse(&sent), Ok(Request::JobWait { warn, .. }) if warn == wanted));
        }
    }
}
