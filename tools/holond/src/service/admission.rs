//! Checks the settings of a service, which any user can send.

use crate::cluster::agreement;
use crate::cluster::record::JobRecord;
use crate::cluster::service::check_order;
use crate::host::users::Account;
use crate::job::lifecycle::refusal::cant;
use crate::job::lifecycle::start::settle_options;
use crate::job::{address, Jobs};
use holon_api::request::RunSpec;
use holon_api::service::{check_scratch, ServiceSpec, Setting, FAILURES, TIME_MS};
use holon_api::ApiError;

/// The size limit for the settings as JSON, because the replicated log holds them.
const SPEC_LEN_MAX: usize = 16 << 10;
/// The most volumes, and the most scratch directories.
const MOUNTS_MAX: usize = 16;
/// The most names in each of `after`, `with` and `apart`.
const RELATIONS_MAX: usize = 16;

/// Like [`prepare`], on the service's home.
pub(crate) fn admit(jobs: &Jobs, spec: &mut RunSpec, account: &Account) -> Result<(), ApiError> {
    if spec.service.is_none() {
        return Ok(());
    }
    prepare(jobs, spec, account)?;
    address::check(jobs, spec, account.uid).map_err(|it| it.about(Setting::Addr))
}

/// Checks a request for a service, and sets the options that it implies.
pub(crate) fn prepare(jobs: &Jobs, spec: &mut RunSpec, account: &Account) -> Result<(), ApiError> {
    settle_options(spec)?;
    let Some(settings) = &spec.service else { return Ok(()) };
    if !serde_json::to_vec(&*spec).is_ok_and(|json| json.len() <= SPEC_LEN_MAX) {
        return Err(cant(format!("its settings exceed {} KiB", SPEC_LEN_MAX >> 10))
            .fix("put long scripts into files"));
    }
    check_settings(settings)?;
    agreement::require(&jobs.cluster)?;
    // This has `HOME` and `USER` set, which a service does not inherit.
    spec.uid = Some(account.uid.to_string());
    Ok(())
}

/// Checks that the name, the addresses and the volumes in a new record are free for it to use.
pub(crate) fn check_claims(jobs: &Jobs, new: &JobRecord) -> Result<(), ApiError> {
    let is_namesake = |it: &&JobRecord| {
        let is_live = !it.state().is_over() || it.live_service().is_some();
        is_live && it.job != new.job && (it.account.uid, &it.name) == (new.account.uid, &new.name)
    };
    let namesake = jobs.cluster.state().jobs.all().find(is_namesake).map(|it| it.job);
    if let Some((job, name)) = namesake.zip(new.name.as_ref()) {
        let error = cant(format!("job {job} is already named {name}"));
        return Err(error.fix("end that job, or choose another name").about(Setting::Name));
    }
    address::check_unused(jobs, new.job, &new.addresses).map_err(|it| it.about(Setting::Addr))?;
    crate::volume::admit(&jobs.cluster, new).map_err(|it| it.about(Setting::Volume))
}

/// Checks the names of other services in a new record.
pub(crate) fn check_relations(jobs: &Jobs, new: &JobRecord) -> Result<(), ApiError> {
    let Some(settings) = new.service.as_ref().map(|it| &it.settings) else { return Ok(()) };
    for (setting, names) in settings.relations() {
        if names.len() > RELATIONS_MAX {
            let why = format!("it names more than {RELATIONS_MAX} other services");
            return Err(cant(why).about(setting));
        }
        for name in names {
            holon_api::id::job_name(name).map_err(|why| cant(why).about(setting))?;
        }
    }
    if let Some(name) = settings.apart.iter().find(|it| settings.with.contains(it)) {
        let why = format!("it cannot be both with {name} and apart from it");
        return Err(cant(why).about(Setting::Apart));
    }
    crate::cluster::failover::siting::check_relations(&jobs.cluster, new)?;
    let checked = check_order(&jobs.cluster.state().jobs, new);
    checked.map_err(|why| cant(why).fix("see `clusterctl service list`").about(Setting::After))
}

fn check_settings(settings: &ServiceSpec) -> Result<(), ApiError> {
    let ServiceSpec { health, volumes, scratch, .. } = settings;
    let times = health.iter().flat_map(|it| [it.every_ms, it.timeout_ms, it.grace_ms]);
    if !times.chain([settings.stop_timeout_ms]).all(|ms| TIME_MS.contains(&ms))
        || health.iter().any(|it| !FAILURES.contains(&it.failures))
    {
        return Err(cant("one of its times or counts is out of range"));
    }
    for (count, setting) in [(volumes.len(), Setting::Volume), (scratch.len(), Setting::Scratch)] {
        if count > MOUNTS_MAX {
            let why = format!("it has more than {MOUNTS_MAX} volumes or scratch directories");
            return Err(cant(why).about(setting));
        }
    }
    for (index, name) in volumes.iter().enumerate() {
        if volumes[..index].contains(&holon_api::volume::name(name).map_err(cant)?) {
            return Err(cant(format!("the volume {name} is given twice")).about(Setting::Volume));
        }
    }
    let mut paths = scratch.iter().enumerate();
    paths.try_for_each(|(index, path)| check_scratch(path, &scratch[..index])).map_err(cant)
}
