//! The server's copy of the client's directory, and the orders that concern it.

use super::spec;
use crate::client;
use crate::commands::odd;
use crate::tunnel::protocol::{spec_of, Order, Origin};
use holon_api::frame::Connection;
use holon_api::request::{Reply, Request, REQUEST_LEN_MAX};
use holon_api::rows::JobRow;
use holon_api::{ApiError, Code};
use holon_sync::{Link, Workspace, Workspaces};
use parking_lot::Mutex;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use tempfile::NamedTempFile;

/// What one connection has in the account's state directory.
pub(super) struct Area {
    /// The path of the daemon's socket.
    pub(super) socket: PathBuf,
    state: PathBuf,
    selected: Mutex<Option<(Workspace, Origin)>>,
    /// Why the last transfer has failed.
    problem: Mutex<Option<ApiError>>,
}

fn failed(why: impl std::fmt::Display) -> ApiError {
    ApiError::new(Code::Failure, "cannot use the workspace in the cluster", why)
}

fn is_active(row: &JobRow) -> bool {
    !["ended", "lost"].contains(&&*row.state)
}

impl Area {
    pub(super) fn new(socket: &Path) -> Result<Self, ApiError> {
        let variable =
            |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
        let state =
            variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
        let state = state.ok_or_else(|| failed("HOME is not set"))?.join("holon");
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

    /// Carries out one order.
    pub(super) fn serve(&self, client: &Connection) -> Result<(), ApiError> {
        let order = client.receive_within::<Order>(REQUEST_LEN_MAX).map_err(failed)?;
        let Some(order) = order.map(|frame| frame.value) else { return Ok(()) };
        let is_push = matches!(order, Order::Push(_));
        let is_transfer = is_push || matches!(order, Order::Pull);
        match self.execute(order, client) {
            Ok(()) => client.send(&Reply::Done { note: String::new() }).map_err(failed)?,
            Err(error) if is_transfer => *self.problem.lock() = Some(error),
            Err(error) => return Err(error),
        }
        if is_push {
            // The client need not wait for this.
            let _ = client.socket().shutdown(std::net::Shutdown::Both);
            self.all()
                .expire(&|job| self.row(job).map_or(true, |it| it.as_ref().is_some_and(is_active)));
        }
        Ok(())
    }

    fn execute(&self, order: Order, client: &Connection) -> Result<(), ApiError> {
        let (mut input, mut output) = (client.socket(), client.socket());
        let link = Link::new(&mut input, &mut output);
        let selected = match order {
            Order::Push(origin) => (self.all().receive(link).map_err(failed)?, origin),
            Order::Find { job } => (self.find(job)?, Origin::default()),
            Order::Collect { job } => (self.collect(job, client)?, Origin::default()),
            Order::Pull => return self.take()?.send(link).map_err(failed),
            Order::Discard => return self.take()?.release().map_err(failed),
            Order::Problem => return self.problem.lock().take().map_or(Ok(()), Err),
        };
        *self.selected.lock() = Some(selected);
        Ok(())
    }

    fn take(&self) -> Result<Workspace, ApiError> {
        self.selected.lock().take().map(|(it, _)| it).ok_or_else(|| failed("none is selected"))
    }

    fn row(&self, job: &str) -> Result<Option<JobRow>, ApiError> {
        match client::ask_at(&self.socket, &Request::JobList { all: true, brief: true }, None)? {
            Reply::Jobs(list) => Ok(list.items.into_iter().find(|it| job.parse() == Ok(it.job))),
            other => Err(odd(&other)),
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
            // The job has ended on another node, and its files have not been written back.
            Some(row) if row.carried.iter().any(|it| it.copy_on.is_some()) => Err(missing()),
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
