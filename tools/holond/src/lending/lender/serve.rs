//! Serves the connections of `clusterctl lend`.

use super::hosted::Hosted;
use super::tenant;
use crate::checkpoint::restore;
use crate::host::caller::{permission, Caller};
use crate::host::systemd;
use crate::job_files::packages;
use crate::lending::Lending;
use anyhow::{Context, Result};
use holon_api::frame::Connection;
use holon_api::request::Reply;
use holon_api::tenancy::{JobStep, TenancyReply, TenancyRequest, Tenant};
use holon_api::{ApiError, Code};
use std::fs::File;
use std::os::fd::OwnedFd;

const CANNOT_LEND: &str = "cannot lend this machine";

/// Returns when the client has closed the connection, and its tenant or job has been removed.
pub(crate) fn serve(
    it: &Lending,
    connection: &Connection,
    caller: Caller,
    request: TenancyRequest,
    fds: Vec<OwnedFd>,
) -> Result<(), ApiError> {
    // A tenant's resources do not count towards the limits of any other user.
    if !caller.is_root() {
        return Err(permission(CANNOT_LEND));
    }
    let served = dispatch(it, connection, request, fds);
    served.map_err(|error| ApiError::new(Code::Refused, CANNOT_LEND, format!("{error:#}")))
}

fn dispatch(
    it: &Lending,
    connection: &Connection,
    request: TenancyRequest,
    fds: Vec<OwnedFd>,
) -> Result<()> {
    restore::device(&it.checkpoints)?;
    match request {
        TenancyRequest::Open { resources, disk_bytes } => {
            serve_tenant(it, connection, &tenant::create(it, resources, disk_bytes)?.tenant)
        }
        TenancyRequest::Host { uid, sandbox, packages, resources } => {
            check_software(&packages)?;
            let fds = <[OwnedFd; 2]>::try_from(fds).ok().context("the request lacks its files")?;
            let (tenant, files) = (tenant::find(it, uid)?, fds.map(File::from));
            let hosted = Hosted::start(it, tenant, (sandbox, resources), files)?;
            serve_job(it, connection, hosted, &packages)
        }
    }
}

fn check_software(packages: &[String]) -> Result<()> {
    packages::has_versions(packages)
        .context("the lender lacks software, which only `lend --any-software` allows")
}

fn is_closed(it: &Lending) -> bool {
    it.cluster.state().cordons.has(it.node.own()) || systemd::shutdown_has_begun()
}

fn serve_tenant(it: &Lending, connection: &Connection, open: &Tenant) -> Result<()> {
    connection.send(&Reply::Tenancy(TenancyReply::Opened(open.clone())))?;
    while connection.receive::<()>()?.is_some() {
        connection.send(&Reply::Tenancy(match is_closed(it) {
            true => TenancyReply::Closed,
            false => TenancyReply::Room(tenant::room(open)?),
        }))?;
    }
    Ok(())
}

fn serve_job(
    it: &Lending,
    connection: &Connection,
    mut hosted: Hosted<'_>,
    packages: &[String],
) -> Result<()> {
    let running = TenancyReply::Running { job: hosted.job };
    connection.send(&Reply::Tenancy(running.clone()))?;
    while let Some(frame) = connection.receive::<JobStep>()? {
        let reply = match frame.value {
            JobStep::Wait => match hosted.wait()? {
                Some(status) => TenancyReply::Ended { status },
                None if is_closed(it) => TenancyReply::Closed,
                None => running.clone(),
            },
            JobStep::Save { stop } => hosted.save(stop)?,
            JobStep::SaveResults => hosted.save_results()?,
        };
        if matches!(reply, TenancyReply::Saved { .. }) {
            // This machine may have been upgraded under the job.
            check_software(packages)?;
        }
        connection.send(&Reply::Tenancy(reply))?;
    }
    Ok(())
}
