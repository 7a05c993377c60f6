//! Serves `clusterctl checkpoint` and `clusterctl restore`. The client opens the file, so the
//! daemon resolves no path on its behalf.

use super::jobs::{own_job, owned};
use super::progress::{self, PROGRESS_TIME};
use super::Api;
use crate::attach::run;
use crate::checkpoint::export::{Destination, ExportJob, GetExportProgress};
use crate::checkpoint::replicas::requests::{RollBack, StoreCheckpoint};
use crate::checkpoint::{restore, sections};
use crate::cluster::record::carried::Carried;
use crate::cluster::record::JobRecord;
use crate::home_move::requests::GetHomeProgress;
use crate::host::caller::Caller;
use crate::host::users::account;
use holon_api::frame::Connection;
use holon_api::request::{CheckpointRequest, Reply, RunSpec};
use holon_api::{ApiError, Code};
use holon_checkpoint_file::Reader;
use parking_lot::Mutex;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::time::Instant;

const CANNOT_RESTORE: &str = "cannot restore the checkpoint";

pub(super) fn serve(
    api: &Api,
    connection: &Connection,
    caller: Caller,
    request: CheckpointRequest,
    fds: Vec<OwnedFd>,
) -> Result<Reply, ApiError> {
    let file = fds.into_iter().next().map(File::from);
    let file = file.ok_or_else(|| ApiError::new(Code::Usage, "request refused", "it has no file"));
    match request {
        CheckpointRequest::Store { job, reset_connections } => {
            let what = format!("cannot save job {job}");
            let home = savable(api, caller, job, &what)?.home;
            let request = StoreCheckpoint { job, requester: caller.uid, reset_connections };
            let calls = (&request, &GetHomeProgress { job });
            progress::call(api, connection, home, calls, &what).map(Reply::Checkpoint)
        }
        CheckpointRequest::RollBack { job, previous } => {
            let what = format!("cannot restore job {job}");
            run::credentials_of(&api.jobs, connection, caller, &what)?;
            let record = owned(api, caller, job, &what)?;
            let is_homeless = record.state().is_over() && !api.cluster.is_up(record.home);
            let slot = if is_homeless { api.node.own() } else { record.home };
            let calls = (&RollBack { job, previous }, &GetHomeProgress { job });
            let restored = progress::call(api, connection, slot, calls, &what)?;
            let carried = api.cluster.job(job).into_iter().flat_map(|it| it.carried);
            let is_new = |it: &Carried| record.carried.iter().all(|old| old.changes != it.changes);
            for line in carried.filter(is_new).filter_map(|it| it.changes_note()) {
                let _ = connection.send(&Reply::Progress { line });
            }
            Ok(Reply::Checkpoint(restored))
        }
        CheckpointRequest::Export { job, stop, reset_connections } => {
            export(api, connection, caller, (job, stop, reset_connections), file?)
        }
        CheckpointRequest::Import { spec, only_check } => {
            import(api, connection, caller, (RunSpec { service: None, ..*spec }, only_check), file?)
        }
    }
}

fn savable(api: &Api, caller: Caller, job: u32, what: &str) -> Result<JobRecord, ApiError> {
    Some(own_job(api, caller, job, what)?).filter(|it| !it.is_service()).ok_or_else(|| {
        ApiError::new(Code::Refused, what, "it is a service, which restarts from its own files")
            .fix("back up its data with the program's tools")
    })
}

fn export(
    api: &Api,
    connection: &Connection,
    caller: Caller,
    (job, stop, reset_connections): (u32, bool, bool),
    file: File,
) -> Result<Reply, ApiError> {
    let what = format!("cannot save job {job}");
    let record = savable(api, caller, job, &what)?;
    // The file reveals as much as `job exec` would, so a confined caller does not get it.
    let credentials = run::credentials_of(&api.jobs, connection, caller, &what)?;
    let client = account(&caller.uid.to_string())?.in_groups(credentials.gid, credentials.groups);
    let destination = Destination::new(&api.checkpoints, file, client)
        .map_err(|error| ApiError::new(Code::Failure, &what, format!("{error:#}")))?;
    let request = ExportJob {
        job,
        destination: destination.id,
        requester: caller.uid,
        stop,
        reset_connections,
    };
    let calls = (&request, &GetExportProgress(destination.id));
    std::thread::scope(|scope| {
        // A client that is interrupted stops sending, and then waits for the outcome.
        let cancel = move || drop((connection.receive_within::<()>(0), destination));
        std::thread::Builder::new()
            .spawn_scoped(scope, cancel)
            .map_err(|error| ApiError::new(Code::Failure, &what, error))?;
        let saved = progress::call(api, connection, record.home, calls, &what);
        let _ = connection.socket().shutdown(std::net::Shutdown::Read);
        saved.map(Reply::JobSaved)
    })
}

fn import(
    api: &Api,
    connection: &Connection,
    caller: Caller,
    (mut spec, only_check): (RunSpec, bool),
    file: File,
) -> Result<Reply, ApiError> {
    let refused = |why: anyhow::Error| {
        ApiError::new(Code::Refused, CANNOT_RESTORE, format!("{why:#}"))
            .fix("nothing was changed; use an intact file that `clusterctl checkpoint` has written")
    };
    // The file is a program that its owner controls, so it must not run as root unasked.
    let metadata = file.metadata().map_err(|it| refused(it.into()))?;
    let is_for_owner = caller.is_root() && spec.uid.is_none();
    if is_for_owner {
        spec.uid = Some(metadata.uid().to_string());
    }
    let account = run::account_of(&api.jobs, connection, caller, &mut spec)?;
    // Each restore may take much of the daemon's memory.
    let turn = api.restore_turns.of(caller.uid);
    let _turn = turn.lock();
    let shown = Mutex::new(Instant::now());
    let progress = |line| {
        if shown.lock().elapsed() >= PROGRESS_TIME {
            let _ = connection.send(&Reply::Progress { line });
            *shown.lock() = Instant::now();
        }
    };
    let verified =
        |done, len| progress(format!("verifying the file: {} of {} MiB", done >> 20, len >> 20));
    let reader = Reader::open(file, None, &verified).map_err(refused)?;
    if is_for_owner {
        let saved: sections::Job = reader.section(sections::JOB).map_err(refused)?;
        check_owner(metadata.uid(), metadata.mode(), saved.uid)?;
    }
    Ok(
        match restore::as_new_job(&api.checkpoints, &reader, account, spec, only_check, &progress)?
        {
            Some(process) => {
                let carried = api.cluster.job(process.job).map(|it| it.carried).unwrap_or_default();
                for line in copy_notices(process.job, &carried) {
                    let _ = connection.send(&Reply::Progress { line });
                }
                Reply::Started { job: process.job, process, streamed: false }
            }
            None => Reply::Done { note: format!("it can be restored on {}", api.node.name()) },
        },
    )
}

/// Tells the user where a restored job works in a copy, and how the results come back.
fn copy_notices(job: u32, carried: &[Carried]) -> Vec<String> {
    let fetch = format!("no node has the original, so use `clusterctl job fetch {job} DIR`");
    let write_back = "its changes are written back when it ends, unless they conflict";
    let fates = [(true, write_back), (false, fetch.as_str())];
    let notice = |(has_original, fate): (bool, &str)| {
        let all = carried.iter().filter(|it| it.copy_on.is_some());
        let all = all.filter(|it| it.node.is_some() == has_original);
        let paths: Vec<_> = all.map(|it| it.path.to_lossy()).collect();
        (!paths.is_empty()).then(|| {
            format!("job {job} works in a copy of its files in {}; {fate}", paths.join(", "))
        })
    };
    fates.into_iter().filter_map(notice).collect()
}

/// Root becomes the owner of a user's file merely by copying it to another node.
fn check_owner(owner: u32, mode: u32, saved_uid: u32) -> Result<(), ApiError> {
    let why = if owner != saved_uid {
        format!("it belongs to UID {owner}, but holds a job of UID {saved_uid}")
    } else if mode & 0o022 != 0 {
        "other users than its owner can change it".into()
    } else {
        return Ok(());
    };
    Err(ApiError::new(Code::Refused, CANNOT_RESTORE, why).fix("name its user with --uid USER"))
}

#[cfg(test)]
mod tests {
    use super::{check_owner, copy_notices, Carried};

    #[test]
    fn a_notice_says_what_becomes_of_the_copies() {
        let original = |path: &str| Carried::new(path.as_ref(), 0, false);
        assert!(copy_notices(7, &[original("/work")]).is_empty());
        let copy = |path, node| Carried { copy_on: Some(0), node, ..original(path) };
        let all = copy_notices(7, &[copy("/a", Some(1)), copy("/b", None), copy("/c", Some(0))]);
        assert!(all[0].contains("/a, /c; its changes are written back"), "{all:?}");
        assert!(
            all.len() == 2 && all[1].contains("/b;") && all[1].contains("job fetch 7"),
            "{all:?}"
        );
    }

    #[test]
    fn a_users_job_does_not_come_back_as_root_unasked() {
        assert!(check_owner(1000, 0o644, 1000).is_ok());
        assert!(check_owner(0, 0o600, 1000).is_err());
        assert!(check_owner(0, 0o660, 0).is_err());
    }
}
