//! Checks the settings of a service, which any user can send.

use crate::cluster::agreement;
use crate::cluster::record::JobRecord;
use crate::cluster::service::check_program;
use crate::host::rights;
use crate::host::users::Account;
use crate::init::scratch::Scratch;
use crate::job::start::cant;
use crate::job::Jobs;
use holon_api::request::{Restart, RunSpec};
use holon_api::service::{check_scratch, ServiceSpec, FAILURES, TIME_MS};
use holon_api::ApiError;

/// The size limit for the settings as JSON, because the replicated log holds them.
const SPEC_LEN_MAX: usize = 16 << 10;
/// The most volumes, and the most scratch directories.
const MOUNTS_MAX: usize = 16;

/// Checks a request for a service, and sets the options that it implies.
pub(crate) fn admit(jobs: &Jobs, spec: &mut RunSpec, account: &Account) -> Result<(), ApiError> {
    let Some(settings) = &spec.service else { return Ok(()) };
    if !spec.carry.is_empty() || spec.checkpoint_every_ms.is_some() {
        return Err(cant("a service cannot carry directories or have checkpoints")
            .fix("keep its data on a volume"));
    }
    if spec.terminal.is_some() || spec.login {
        return Err(cant("a service cannot have a terminal").fix("leave out --tty"));
    }
    if !serde_json::to_vec(&*spec).is_ok_and(|json| json.len() <= SPEC_LEN_MAX) {
        return Err(cant(format!("its settings exceed {} KiB", SPEC_LEN_MAX >> 10))
            .fix("put long scripts into files"));
    }
    check_settings(settings).map_err(cant)?;
    agreement::require(&jobs.cluster)?;
    rights::as_user(account, || check_program(spec).map_err(anyhow::Error::msg))
        .map_err(|error| cant(format!("{}: {error:#}", jobs.node.name())))?;
    (spec.portable, spec.detach, spec.restart) = (true, true, Restart::Exec);
    // This has `HOME` and `USER` set, which a service does not inherit.
    spec.uid = Some(account.uid.to_string());
    Ok(())
}

fn check_settings(settings: &ServiceSpec) -> Result<(), String> {
    let ServiceSpec { health, volumes, scratch, .. } = settings;
    let times = health.iter().flat_map(|it| [it.every_ms, it.timeout_ms, it.grace_ms]);
    if !times.chain([settings.stop_timeout_ms]).all(|ms| TIME_MS.contains(&ms))
        || health.iter().any(|it| !FAILURES.contains(&it.failures))
    {
        return Err("one of its times or counts is out of range".into());
    }
    if volumes.len().max(scratch.len()) > MOUNTS_MAX {
        return Err(format!("it has more than {MOUNTS_MAX} volumes or scratch directories"));
    }
    for (index, name) in volumes.iter().enumerate() {
        if volumes[..index].contains(&holon_api::volume::name(name)?) {
            return Err(format!("the volume {name} is given twice"));
        }
    }
    scratch.iter().enumerate().try_for_each(|(index, path)| check_scratch(path, &scratch[..index]))
}

/// The directories that a job's init creates if it is a service.
pub(crate) fn scratch(record: &JobRecord) -> Scratch {
    Scratch {
        paths: record.service.iter().flat_map(|it| it.settings.scratch.clone()).collect(),
        uid: record.account.uid,
        gid: record.account.gid,
        mount_points: record.volumes().iter().map(|it| crate::volume::mount_point(it)).collect(),
    }
}
