//! `clusterctl files`: the previous versions and the undelivered results that the nodes keep for
//! the caller.

use super::{fetch, jobs, Api};
use crate::attach::run;
use crate::cluster::record::JobRecord;
use crate::cluster::Cluster;
use crate::host::caller::Caller;
use crate::host::rights;
use crate::host::users::Account;
use crate::job::carried::canonical;
use crate::job_files::carry::fetch::{MeasureResults, RetryWriteBack};
use crate::job_files::carry::{kept_lock, kept_store};
use crate::node::Node;
use crate::rpc::{request, CallError, Request, ACTION_TIME};
use anyhow::{Context, Result};
use holon_api::files::versions::Versions;
use holon_api::files::{FilesReply, FilesRequest, Item, KeptRow};
use holon_api::frame::Connection;
use holon_api::request::{Reply, RunSpec};
use holon_api::rows::List;
use holon_api::{ApiError, Code};
use holon_filetree::names::as_path;
use nix::errno::Errno;
use nix::sys::stat::{mkdirat, Mode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::mpsc::RecvTimeoutError;
use std::sync::Arc;
use std::time::Duration;

const PROGRESS_TIME: Duration = Duration::from_secs(10);
const COPY_TIME: Duration = Duration::from_secs(3600);
/// Precedes the name of the node in an ID that would otherwise be ambiguous.
const NODE_MARK: char = '@';

/// Has the receiver answer a request from its own store of a user's previous versions.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct UseKeptVersions {
    user: Account,
    request: FilesRequest,
}
request!(UseKeptVersions => FilesReply);

pub(super) fn register(api: &Arc<Api>) {
    api.cluster.handlers.add(&api.node, |node, UseKeptVersions { user, request }, _| {
        let answer = answer(node, &user, request.clone());
        answer.map_err(|error| request.error(Code::Failure, format!("{error:#}")))?
    });
}

fn answer(
    node: &Node,
    user: &Account,
    mut request: FilesRequest,
) -> Result<Result<FilesReply, ApiError>> {
    anyhow::ensure!(user.is_of(user.uid), "{} has another UID on {}", user.name, node.name());
    if let FilesRequest::Show { id }
    | FilesRequest::Recover { id, .. }
    | FilesRequest::Free { id, .. } = &mut request
    {
        id.truncate(id.find(NODE_MARK).unwrap_or(id.len()));
    }
    if let FilesRequest::Recover { to: Some(to), .. } = &mut request {
        let path = as_path(to.as_bytes());
        let what = || format!("cannot create {} on {}", path.display(), node.name());
        *to = create_directory(user, path).with_context(what)?.as_os_str().into();
    }
    let (store, lock) = (kept_store(node, user)?, kept_lock(user));
    let (versions, turn) = (Versions { store: &store, node: node.name() }, lock.lock());
    rights::as_user(user, || Ok(versions.answer(&request, turn)))
}

/// Creates a directory if it is missing, and returns its path without symbolic links.
fn create_directory(user: &Account, path: &Path) -> Result<PathBuf> {
    anyhow::ensure!(path.is_absolute(), "it is not an absolute path");
    if let Some((parent, name)) = path.parent().zip(path.file_name()) {
        let parent = rights::open_directory(user, &canonical(user, parent)?)?;
        // The directories above the original may have kept other users out.
        rights::as_user(user, || match mkdirat(&parent, name, Mode::S_IRWXU) {
            Err(Errno::EEXIST) => Ok(()),
            created => Ok(created.map_err(std::io::Error::from)?),
        })?;
    }
    canonical(user, path)
}

pub(super) fn serve(
    api: &Api,
    connection: &Connection,
    caller: Caller,
    request: FilesRequest,
) -> Result<FilesReply, ApiError> {
    let what = request.error(Code::Failure, "").what;
    // The daemon reads and writes for the caller, so the same confinements count as for a new job.
    let user = run::account_of(&api.jobs, connection, caller, &mut RunSpec::default())
        .map_err(|error| ApiError { what: what.clone(), ..error.with_code(Code::Permission) })?;
    let client = Client { api, connection, caller, user, request: &request };
    let reply = match request.id().map(Item::of) {
        None => Ok(FilesReply::Kept(client.list())),
        Some(Item::Results(job)) => client.use_results(job).map(|note| FilesReply::Done { note }),
        Some(Item::Versions(id)) => client.use_versions(id),
        Some(Item::Workspace(_)) => Err(request.not_found()),
    };
    reply.map_err(|error| ApiError { what, ..error })
}

struct Client<'a> {
    api: &'a Api,
    connection: &'a Connection,
    caller: Caller,
    user: Account,
    request: &'a FilesRequest,
}

/// The nodes that have copies of a job's directories.
fn holders(record: &JobRecord) -> Vec<u32> {
    Vec::from_iter(BTreeSet::from_iter(record.carried.iter().filter_map(|it| it.copy_on)))
}

/// The jobs of a user whose results are only in copies.
fn undelivered(cluster: &Cluster, uid: u32) -> Vec<JobRecord> {
    let is_kept =
        |it: &&JobRecord| it.account.uid == uid && fetch::has_ended(it) && it.has_copies();
    let mut all: Vec<_> = cluster.state().jobs.all().filter(is_kept).cloned().collect();
    all.retain(|it| it.account.is_of(uid));
    all
}

impl Client<'_> {
    fn name(&self, slot: u32) -> String {
        self.api.node.config.name(slot)
    }

    fn list(&self) -> List<KeptRow> {
        let (versions, missing) = self.versions();
        let results = undelivered(&self.api.cluster, self.user.uid);
        let results = results.iter().map(|record| self.results_row(record));
        let rows = results.chain(versions.into_iter().map(|(_, row)| row)).collect();
        List { missing, ..List::new("KeptList", rows) }
    }

    /// The previous versions with the slots of their nodes, and the nodes that have not answered.
    fn versions(&self) -> (Vec<(u32, KeptRow)>, Vec<String>) {
        let request = UseKeptVersions { user: self.user.clone(), request: FilesRequest::List };
        let slots: Vec<u32> = self.api.node.config.nodes.iter().map(|it| it.slot).collect();
        let (mut rows, mut missing) = (Vec::new(), Vec::new());
        for (slot, reply) in self.api.cluster.call_each(&slots, &request, ACTION_TIME) {
            match reply {
                Ok(FilesReply::Kept(list)) => {
                    rows.extend(list.items.into_iter().map(|row| (slot, row)));
                }
                Ok(_) | Err(_) => missing.push(self.name(slot)),
            }
        }
        // An ID is a time, which two nodes may have in common.
        let mut seen = BTreeSet::new();
        let ids = rows.iter().map(|(_, row)| row.id.clone());
        let shared: BTreeSet<_> = ids.filter(|id| !seen.insert(id.clone())).collect();
        for (_, row) in rows.iter_mut().filter(|(_, row)| shared.contains(&row.id)) {
            row.id = format!("{}{NODE_MARK}{}", row.id, row.node);
        }
        (rows, missing)
    }

    fn results_row(&self, record: &JobRecord) -> KeptRow {
        let (job, holders) = (record.job, holders(record));
        let sizes = self.api.cluster.call_each(&holders, &MeasureResults { job }, ACTION_TIME);
        let copied = || record.carried.iter().filter(|it| it.copy_on.is_some());
        let problem = copied().find_map(|it| it.problem.clone());
        let note = problem.unwrap_or_else(|| "not written back".into());
        let others = fetch::others_in_copy(self.api, record).map(|it| format!("; {it}"));
        KeptRow {
            node: Vec::from_iter(holders.iter().map(|slot| self.name(*slot))).join(","),
            job: Some(job),
            directories: copied().map(|it| it.path.to_lossy()).collect(),
            bytes: sizes.into_iter().map(|(_, size)| size.ok()).sum(),
            time: record.ended().map(String::from),
            only_copy: true,
            note: note + &others.unwrap_or_default(),
            ..Item::Results(job).row()
        }
    }

    fn use_versions(&self, id: &str) -> Result<FilesReply, ApiError> {
        let (rows, missing) = self.versions();
        let is_named = |(_, row): &&(u32, KeptRow)| {
            row.id == id || id.split_once(NODE_MARK) == Some((&row.id, &row.node))
        };
        let Some(&(slot, _)) = rows.iter().find(is_named) else {
            let error = self.request.not_found();
            return Err(match missing.is_empty() {
                true => error,
                false => error.fix(format!("{} did not respond", missing.join(", "))),
            });
        };
        let is_local = matches!(self.request, FilesRequest::Recover { is_local: true, .. });
        if is_local && slot != self.api.node.own() {
            let error = self.request.error(Code::Refused, format!("it is on {}", self.name(slot)));
            return Err(error.fix("name that node in --via, or leave out --to"));
        }
        self.call(slot, &UseKeptVersions { user: self.user.clone(), request: self.request.clone() })
    }

    fn use_results(&self, job: u32) -> Result<String, ApiError> {
        let (api, request) = (self.api, self.request);
        let record = jobs::owned(api, self.caller, job, "")?;
        if !fetch::has_ended(&record) || !record.has_copies() {
            return Err(request.not_found());
        }
        let elsewhere = format!("`clusterctl files recover job-{job} --to DIR` gets a copy");
        match request {
            FilesRequest::Free { only_copy: true, .. } => fetch::discard(api, &record),
            FilesRequest::Free { .. } => {
                let mut error = request.only_copy();
                error.why.extend(fetch::others_in_copy(api, &record).map(|it| format!(", {it}")));
                Err(error)
            }
            FilesRequest::Recover { paths, to: None, .. } if paths.is_empty() => {
                let mut lines = vec![format!("wrote the results of job {job} back")];
                for slot in holders(&record) {
                    let changes = self.call(slot, &RetryWriteBack { job });
                    lines.extend(changes.map_err(|it| it.fix(&elsewhere))?);
                }
                Ok(lines.join("\n"))
            }
            _ => Err(request
                .error(Code::Usage, "results are handled only as a whole")
                .fix(elsewhere)),
        }
    }

    /// Sends a request that may copy much data. It continues if the client disconnects.
    fn call<R: Request>(&self, slot: u32, request: &R) -> Result<R::Reply, ApiError> {
        let (replies, name) =
            (self.api.cluster.start_calls(&[slot], request, COPY_TIME), self.name(slot));
        let reply = loop {
            match replies.recv_timeout(PROGRESS_TIME) {
                Ok((_, reply)) => break reply,
                Err(RecvTimeoutError::Disconnected) => {
                    break Err(CallError::Busy("cannot create a thread".into()))
                }
                Err(RecvTimeoutError::Timeout) => {
                    let line = format!("waiting for {name} to finish");
                    super::dispatch::send(self.connection, &Reply::Progress { line })?;
                }
            }
        };
        reply.map_err(|error| error.for_user("", &name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::carried::Carried;
    use crate::cluster::record::tests::record;
    use crate::cluster::record::JobState;
    use crate::host::users::account;

    #[test]
    fn only_the_callers_own_ended_jobs_have_undelivered_results() {
        let daemon = crate::daemon::tests::daemon();
        for (job, user, state, copy_on) in [
            (3, "nobody", JobState::Ended, Some(1)),
            (4, "nobody", JobState::Lost, Some(1)),
            (5, "nobody", JobState::Running, Some(1)),
            (6, "nobody", JobState::Ended, None),
            (7, "root", JobState::Ended, Some(1)),
        ] {
            let carried = vec![Carried { copy_on, ..Carried::new(Path::new("/work"), 0, false) }];
            let account = account(user).expect("everywhere");
            let record = JobRecord { account, carried, ..record(job, 0) }.in_state(state);
            daemon.jobs.cluster.state().jobs.merge(record);
        }
        let uid = account("nobody").expect("everywhere").uid;
        let found = undelivered(&daemon.jobs.cluster, uid);
        assert_eq!(Vec::from_iter(found.iter().map(|it| it.job)), [3, 4]);
    }

    #[test]
    fn a_directory_is_created_with_the_rights_of_the_user() -> Result<()> {
        holon_simkit::needs_root!(Ok(()));
        use std::os::unix::fs::{MetadataExt, PermissionsExt};
        let (top, nobody) = (tempfile::tempdir()?, account("nobody").expect("everywhere"));
        let path = top.path().join("old");
        std::fs::set_permissions(top.path(), PermissionsExt::from_mode(0o755))?;
        assert!(create_directory(&nobody, &path).is_err());
        std::fs::set_permissions(top.path(), PermissionsExt::from_mode(0o777))?;
        assert_eq!(create_directory(&nobody, &path)?.metadata()?.uid(), nobody.uid);
        Ok(())
    }
}
