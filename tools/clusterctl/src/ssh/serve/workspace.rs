//! The server's copy of the client's directory, and the orders that concern it.

use super::spec;
use crate::commands::odd;
use crate::ssh::tunnel::protocol::{spec_of, Order, Origin};
use crate::{client, table};
use holon_api::frame::Connection;
use holon_api::request::{Reply, Request, REQUEST_LEN_MAX};
use holon_api::rows::JobRow;
use holon_api::{ApiError, Code};
use holon_workspace::{JobState, Link, Summary, Workspace, Workspaces};
use parking_lot::Mutex;
use std::cell::OnceCell;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::NamedTempFile;

/// How long the results wait for processes that outlive their command.
const LINGER_TIME: Duration = Duration::from_secs(3);
/// How long a job without processes may take to end.
const END_TIME: Duration = Duration::from_secs(60);
/// The status of a job that `checkpoint --stop` has ended.
const STOPPED: i32 = 137;

/// What one connection has in the account's state directory.
pub(crate) struct Area {
    /// The path of the daemon's socket.
    pub(crate) socket: PathBuf,
    state: PathBuf,
    selected: Mutex<Option<(Workspace, Origin)>>,
    /// Why the last transfer has failed.
    problem: Mutex<Option<ApiError>>,
}

fn failed(why: impl std::fmt::Display) -> ApiError {
    ApiError::new(Code::Failure, "cannot use the workspace in the cluster", why)
}

/// Workspaces with results do not expire to make room, so the user has to free them.
fn push_failed(error: holon_workspace::Error) -> ApiError {
    use holon_workspace::Error::{File, TooLarge};
    use std::io::ErrorKind::{QuotaExceeded, StorageFull};
    let is_full = match &error {
        File(_, _, cause) => matches!(cause.kind(), StorageFull | QuotaExceeded),
        other => matches!(other, TooLarge(_)),
    };
    let advice = "; `files list` shows your workspaces, and `files free` removes one";
    failed(format!("{error}{}", if is_full { advice } else { "" }))
}

fn is_active(row: &JobRow) -> bool {
    !["ended", "lost"].contains(&&*row.state)
}

fn state_of(row: Option<&JobRow>) -> JobState {
    match row {
        Some(row) if is_active(row) || has_copy(row) => JobState::Active,
        Some(row) if row.state == "lost" || row.portable && row.status == Some(STOPPED) => {
            JobState::Saved
        }
        _ => JobState::Ended,
    }
}

/// Whether the job's files are on another node, and have not been written back.
fn has_copy(row: &JobRow) -> bool {
    row.carried.iter().any(|it| it.copy_on.is_some())
}

fn reminder(workspace: &Summary) -> String {
    let (name, size) = (&workspace.name, table::size(workspace.bytes));
    let (directory, path) = (&workspace.directory, workspace.path.display());
    let free = format!("`files free workspace-{name} --only-copy`");
    match workspace.jobs.first() {
        Some(job) => format!(
            "the results of job {job} in {directory:?} ({size}) have not been fetched; get them \
             with `job fetch {job}`, or give them up with {free}"
        ),
        None => format!(
            "the unused workspace {path} ({size}) has ignored or protected results, and will be \
             removed in 14 days; keep it with a run in {directory:?}, or remove it with {free}"
        ),
    }
}

impl Area {
    pub(crate) fn new(socket: &Path) -> Result<Self, ApiError> {
        let state = holon_workspace::state_directory().map_err(failed)?;
        Ok(Self {
            socket: socket.into(),
            state,
            selected: Mutex::default(),
            problem: Mutex::default(),
        })
    }

    fn all(&self) -> Workspaces {
        Workspaces::new(self.state.join("workspaces"))
    }

    pub(super) fn temporary_file(&self, prefix: &str) -> Result<NamedTempFile, ApiError> {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&self.state);
        created.and_then(|()| NamedTempFile::with_prefix_in(prefix, &self.state)).map_err(failed)
    }

    /// Gives the command of a request its directory and its environment.
    pub(super) fn adapt(&self, request: &mut Request) -> Result<(), ApiError> {
        let of_job = match request {
            Request::JobExec { job, .. } => {
                self.all().path_of(&job.to_string()).and_then(|it| it.canonicalize().ok())
            }
            _ => None,
        };
        let Some(spec) = spec_of(request).filter(|it| it.service.is_none()) else { return Ok(()) };
        let selected = self.selected.lock();
        let Some((workspace, origin)) = &*selected else {
            spec::adapt(spec, &Origin::default(), of_job.as_deref().unwrap_or(Path::new("/")));
            return Ok(());
        };
        let top = fs::canonicalize(workspace.path()).map_err(failed)?;
        spec::adapt(spec, origin, &top);
        spec.workspace = spec::mount(spec, origin, &top).map(Box::new);
        Ok(())
    }

    /// The directory of the selected workspace.
    pub(super) fn selected_path(&self) -> Result<PathBuf, ApiError> {
        let path = self.selected.lock().as_ref().map(|(it, _)| it.path());
        fs::canonicalize(path.ok_or_else(|| failed("none is selected"))?).map_err(failed)
    }

    /// Reserves the selected workspace until the results of this job have been fetched.
    pub(super) fn hold(&self, job: u32) -> Result<(), ApiError> {
        let selected = self.selected.lock();
        selected.as_ref().map_or(Ok(()), |(it, _)| it.hold(&job.to_string()).map_err(failed))
    }

    /// A restored job may work in the workspace of the job that was saved.
    pub(super) fn hold_restored(&self, job: u32) -> Result<(), ApiError> {
        let job = job.to_string();
        let mut carried = self.row(&job)?.into_iter().flat_map(|row| row.carried);
        carried.try_for_each(|it| self.all().hold_at(Path::new(&it.path), &job)).map_err(failed)
    }

    /// What the user of a run has to be told about the account's other workspaces.
    pub(super) fn reminders(&self) -> Vec<String> {
        match self.selected.lock().is_some() {
            true => self.all().reminders().iter().map(reminder).collect(),
            false => Vec::new(),
        }
    }

    /// Describes the account's workspaces.
    pub(crate) fn list(&self) -> Vec<Summary> {
        self.all().release_unchanged(&self.states());
        self.all().list()
    }

    /// Removes a workspace. Without `only_copy`, it must have nothing that its client lacks.
    pub(crate) fn free(&self, name: &str, only_copy: bool) -> Result<(), ApiError> {
        use holon_workspace::Error::{Busy, InUse, NoWorkspace, OnlyCopy};
        self.all().release_unchanged(&self.states());
        self.all().free(name, only_copy, &self.states()).map_err(|error| {
            let (code, fix) = match error {
                NoWorkspace => (Code::NotFound, "see `clusterctl files list`"),
                InUse(_) => (Code::Refused, "wait for the job, or end it with `job kill`"),
                OnlyCopy => (Code::Refused, "get them with `job fetch`, or add --only-copy"),
                Busy => (Code::Refused, ""),
                _ => (Code::Failure, ""),
            };
            ApiError::new(code, format!("cannot free workspace-{name}"), error).fix(fix)
        })
    }

    /// Carries out one order.
    pub(super) fn serve(&self, client: &Connection) -> Result<(), ApiError> {
        let order = client.receive_within::<Order>(REQUEST_LEN_MAX).map_err(failed)?;
        let Some(order) = order.map(|frame| frame.value) else { return Ok(()) };
        let is_push = matches!(order, Order::Push(_));
        let is_transfer = is_push || matches!(order, Order::Pull { .. });
        match self.execute(order, client) {
            Ok(()) => client.send(&Reply::Done { note: String::new() }).map_err(failed)?,
            Err(error) if is_transfer => *self.problem.lock() = Some(error),
            Err(error) => return Err(error),
        }
        if is_push {
            // The client need not wait for this.
            let _ = client.socket().shutdown(std::net::Shutdown::Both);
            self.all().expire(&self.states());
        }
        Ok(())
    }

    fn execute(&self, order: Order, client: &Connection) -> Result<(), ApiError> {
        let (mut input, mut output) = (client.socket(), client.socket());
        let link = Link::new(&mut input, &mut output);
        let selected = match order {
            Order::Push(origin) => {
                self.all().release_unchanged(&self.states());
                (self.all().receive(link).map_err(push_failed)?, origin)
            }
            Order::Find { job } => (self.find(job)?, Origin::default()),
            Order::Collect { job } => (self.collect(job, client)?, Origin::default()),
            Order::Pull { version } => {
                let workspace = self.take()?;
                let job = workspace.job().and_then(|job| job.parse().ok());
                let has_ended = || job.is_none_or(|job| self.has_ended(job));
                return workspace.send(link, version, has_ended).map_err(failed);
            }
            Order::Discard => return self.take()?.release().map_err(failed),
            Order::Problem => return self.problem.lock().take().map_or(Ok(()), Err),
        };
        *self.selected.lock() = Some(selected);
        Ok(())
    }

    fn take(&self) -> Result<Workspace, ApiError> {
        self.selected.lock().take().map(|(it, _)| it).ok_or_else(|| failed("none is selected"))
    }

    fn rows(&self, brief: bool) -> Result<Vec<JobRow>, ApiError> {
        match client::ask_at(&self.socket, &Request::JobList { all: true, brief }, None)? {
            Reply::Jobs(list) => Ok(list.items),
            other => Err(odd(&other)),
        }
    }

    fn row(&self, job: &str) -> Result<Option<JobRow>, ApiError> {
        Ok(self.rows(true)?.into_iter().find(|it| job.parse() == Ok(it.job)))
    }

    /// Returns a function that looks up jobs. A job that the first list lacks may have started
    /// since, so that list is believed only about the active ones.
    fn states(&self) -> impl Fn(&str) -> JobState + '_ {
        let first = OnceCell::new();
        move |job: &str| {
            let rows: &Vec<JobRow> = first.get_or_init(|| self.rows(true).unwrap_or_default());
            match state_of(rows.iter().find(|it| job.parse() == Ok(it.job))) {
                JobState::Active => JobState::Active,
                _ => self.row(job).map_or(JobState::Active, |row| state_of(row.as_ref())),
            }
        }
    }

    /// Whether nothing can write to the workspace of a job whose command has exited. Even a job
    /// without further processes ends only a moment later.
    fn has_ended(&self, job: u32) -> bool {
        let row = |brief| Ok(self.rows(brief)?.into_iter().find(|it| it.job == job));
        let is_over = |row: &Result<Option<JobRow>, ApiError>| {
            row.as_ref().is_ok_and(|row| state_of(row.as_ref()) != JobState::Active)
        };
        let ends_within = |limit| {
            let request = Request::JobWait { job, warn: false };
            let _ = client::ask_at(&self.socket, &request, Some(limit));
            is_over(&row(true))
        };
        if ends_within(LINGER_TIME) {
            return true;
        }
        match row(false) {
            Ok(Some(row)) if is_active(&row) && row.processes == 0 => ends_within(END_TIME),
            row => is_over(&row),
        }
    }

    /// The workspace outlives the job's record.
    fn find(&self, job: u32) -> Result<Workspace, ApiError> {
        let (what, label) = (format!("cannot fetch the results of job {job}"), job.to_string());
        let missing = || ApiError::new(Code::NotFound, &what, "they are in no workspace");
        let workspace = self.all().find(&label).map_err(failed)?.ok_or_else(missing)?;
        match self.row(&label)? {
            Some(row) if is_active(&row) => {
                Err(ApiError::new(Code::Refused, &what, "it has not ended").fix(format!(
                    "wait for it with `job wait {job}`, or end it with `job kill {job}`"
                )))
            }
            Some(row) if has_copy(&row) => Err(missing()),
            _ => Ok(workspace),
        }
    }

    fn collect(&self, job: u32, client: &Connection) -> Result<Workspace, ApiError> {
        let (workspace, daemon) = (self.take()?, client::connect_to(&self.socket)?);
        let to = Some(fs::canonicalize(workspace.path()).map_err(failed)?.as_os_str().into());
        client::send(&daemon, &Request::JobFetch { job, to }, &[])?;
        while let (progress @ Reply::Progress { .. }, _) = client::receive(&daemon)? {
            let _ = client.send(&progress);
        }
        // The daemon has given up its copy, so nothing will be written back to the first workspace.
        if let Ok(Some(first)) = self.all().find(&job.to_string()) {
            let _ = first.release();
        }
        workspace.hold(&job.to_string()).map_err(failed)?;
        Ok(workspace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_push_to_a_full_disk_says_how_to_free_workspaces() {
        use holon_workspace::Error::{File, TooLarge, TooMany};
        let full = File("write", "a".into(), std::io::ErrorKind::StorageFull.into());
        let advises = |error| push_failed(error).why.contains("files free");
        assert_eq!([full, TooLarge(0), TooMany].map(advises), [true, true, false]);
    }
}
