//! `run` for a service: combines its file with the flags, and starts or updates it.

mod file;
#[cfg(test)]
mod tests;

use crate::args::{Args, RestartArg, RunArgs, ServiceArgs};
use crate::commands::odd;
use crate::{client, output};
use file::ServiceFile;
use holon_api::arg::Arg;
use holon_api::request::{Reply, Request, RunSpec};
use holon_api::service::{HealthCheck, Policy, ServiceSpec, Setting};
use holon_api::{ApiError, Code};
use std::collections::BTreeMap;

const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Whether the command line has any option of a service.
pub(crate) fn is_meant(run: &RunArgs) -> bool {
    matches!(run.restart, Some(RestartArg::Always | RestartArg::OnFailure))
        || run.service != ServiceArgs::default()
}

/// Starts or updates the service, and prints its job number.
pub(crate) fn run(args: &Args, flags: &RunArgs) -> Result<(), ApiError> {
    let file = flags.service.file.as_deref().map(file::read).transpose()?.unwrap_or_default();
    let lines = file.lines.clone();
    let request = Request::Run(Box::new(spec(flags.clone(), file)?));
    let connection = client::connect(args)?;
    client::send(&connection, &request, &[])?;
    match client::receive_after_progress(&connection).map_err(|it| locate(it, flags, &lines))? {
        Reply::Started { job, .. } => output::print(&format!("{job}\n"))?,
        other => return Err(odd(&other)),
    }
    if !flags.service.no_wait {
        match client::receive_after_progress(&connection)? {
            Reply::Done { note } => output::note(&note),
            other => return Err(odd(&other)),
        }
    }
    Ok(())
}

/// Adds the line of the file to a refusal by the daemon, unless a flag has replaced that key.
fn locate(error: ApiError, flags: &RunArgs, lines: &BTreeMap<Setting, usize>) -> ApiError {
    let is_from_file = |setting: &Setting| match setting {
        Setting::Name => flags.name.is_none(),
        Setting::On => flags.on.is_none(),
        Setting::Volume => flags.service.volumes.is_empty(),
        Setting::Uid => flags.uid.is_none(),
        Setting::Addr => flags.addresses.is_empty(),
        Setting::Scratch => flags.service.scratch.is_empty(),
        Setting::Cwd => flags.cwd.is_none(),
        Setting::Command => flags.command.is_empty(),
        Setting::HealthCommand => flags.service.health_cmd.is_none(),
        Setting::Unknown => false,
    };
    let line = error.setting.filter(is_from_file).and_then(|it| lines.get(&it));
    let Some((path, line)) = flags.service.file.as_ref().zip(line) else { return error };
    ApiError { what: format!("{}, line {line}: {}", path.display(), error.what), ..error }
}

fn usage(why: &str, fix: &str) -> ApiError {
    ApiError::new(Code::Usage, "cannot start the service", why).fix(fix)
}

fn shell(line: &str) -> Vec<Arg> {
    vec!["/bin/sh".into(), "-c".into(), line.into()]
}

fn or<T>(flag: Vec<T>, key: Vec<T>) -> Vec<T> {
    if flag.is_empty() {
        key
    } else {
        flag
    }
}

/// The request. It takes nothing from the caller's shell but the resource limits, so that the same
/// file means the same service whoever runs it.
fn spec(flags: RunArgs, file: ServiceFile) -> Result<RunSpec, ApiError> {
    let ServiceFile { run: keys, check, .. } = file;
    let policy = match flags.restart.or(keys.restart) {
        Some(RestartArg::Always) => Policy::Always,
        Some(RestartArg::OnFailure) => Policy::OnFailure,
        _ => {
            let fix = "use --restart always or --restart on-failure";
            return Err(usage("some of the options are only for services", fix));
        }
    };
    if flags.trace.is_some() {
        return Err(usage("--trace needs a job in the foreground", "use `clusterctl job trace`"));
    }
    let (flag, key) = (flags.service.clone(), keys.service);
    let mut env = BTreeMap::from([("PATH", PATH)]);
    env.extend(key.env.iter().chain(&flag.env).filter_map(|entry| entry.split_once('=')));
    let env = env.iter().map(|(name, value)| Arg::Text(format!("{name}={value}"))).collect();
    let service = ServiceSpec {
        policy,
        health: health(&flag, &key, check)?,
        weight: flag.weight.or(key.weight).unwrap_or_default(),
        volumes: or(flag.volumes, key.volumes),
        scratch: or(flag.scratch, key.scratch),
        stop_timeout_ms: flag.stop_timeout.or(key.stop_timeout).unwrap_or(30_000),
        ..ServiceSpec::default()
    };
    let run = RunArgs {
        name: flags.name.or(keys.name),
        restart: flags.restart.or(keys.restart),
        memory: flags.memory.or(keys.memory),
        cpus: flags.cpus.or(keys.cpus),
        addresses: or(flags.addresses, keys.addresses),
        on: flags.on.or(keys.on),
        no_balance: flags.no_balance || keys.no_balance && !flags.balance,
        balance: false,
        uid: flags.uid.or(keys.uid),
        cwd: flags.cwd.or(keys.cwd).or(Some("/".into())),
        command: or(flags.command, keys.command),
        detach: true,
        ..flags
    };
    Ok(RunSpec { env, umask: 0o022, service: Some(service), ..crate::run::spec(&run)? })
}

fn health(
    flag: &ServiceArgs,
    key: &ServiceArgs,
    check: Option<Vec<Arg>>,
) -> Result<Option<HealthCheck>, ApiError> {
    let Some(argv) = flag.health_cmd.as_deref().map(shell).or(check) else {
        let time = flag.health_every.or(flag.health_timeout).or(flag.health_grace);
        return match time.is_some() || flag.health_failures.is_some() {
            true => Err(usage("its health check has no command", "add --health-cmd")),
            false => Ok(None),
        };
    };
    Ok(Some(HealthCheck {
        argv,
        every_ms: flag.health_every.or(key.health_every).unwrap_or(10_000),
        timeout_ms: flag.health_timeout.or(key.health_timeout).unwrap_or(10_000),
        failures: flag.health_failures.or(key.health_failures).unwrap_or(3),
        grace_ms: flag.health_grace.or(key.health_grace).unwrap_or(60_000),
    }))
}
