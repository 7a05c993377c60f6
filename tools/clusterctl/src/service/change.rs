//! What a command line and its files say about a service.

use super::file::{Lines, ServiceFile};
use super::settings::Settings;
use super::{usage, CANNOT_APPLY};
use crate::args::{ApplyArgs, RunArgs};
use crate::env::{self, Variable};
use holon_api::request::RunSpec;
use holon_api::service::Setting;
use holon_api::{ApiError, Code};

pub(super) struct Change {
    pub(super) flags: RunArgs,
    pub(super) file: Option<ServiceFile>,
    /// The variables of the flags.
    pub(super) variables: Vec<Variable>,
}

impl Change {
    /// With `is_remote`, it is for another cluster.
    pub(super) fn read(flags: RunArgs, is_remote: bool) -> Result<Self, ApiError> {
        let file = flags.service.file.as_deref().map(|it| ServiceFile::read(it, is_remote));
        Ok(Self { file: file.transpose()?, variables: env::of_flags(&flags.env)?, flags })
    }

    pub(super) fn name(&self) -> Result<String, ApiError> {
        match (&self.flags.name, &self.file) {
            (Some(name), _) => Ok(name.clone()),
            (None, Some(file)) => file.name(),
            (None, None) => Err(usage("it has no name", "give its name or its file")),
        }
    }

    /// The request of `run`, which keeps nothing of earlier settings.
    pub(super) fn for_run(&self) -> Result<(RunSpec, Lines), ApiError> {
        let mut settings = Settings::new(&self.flags)?;
        let lines = self.set_keys(&mut settings)?;
        settings.set_variables(self.variables.clone());
        settings.set_flags(&self.flags)?;
        Ok((settings.into_spec()?, lines))
    }

    /// The request of `service apply`, given the `old` settings if the service exists.
    pub(super) fn for_apply(
        &self,
        old: Option<RunSpec>,
        options: &ApplyArgs,
    ) -> Result<(RunSpec, Lines), ApiError> {
        let old_name = old.as_ref().map(|it| it.name.clone());
        let mut settings = match old.filter(|_| !options.replace) {
            Some(old) => Settings::of(old),
            None => Settings::new(&self.flags)?,
        };
        settings.run.name = settings.run.name.or(old_name.clone().flatten());
        let lines = self.set_keys(&mut settings)?;
        options.unset.iter().try_for_each(|key| settings.unset(key))?;
        let weight = settings.service.weight;
        settings.set_variables(self.variables.clone());
        settings.set_flags(&self.flags)?;
        settings.complete_weight(weight);
        match old_name {
            _ if !settings.run.argv.is_empty() => {}
            Some(_) => return Err(usage("--replace needs a command", "add -f FILE or -- CMD")),
            None => {
                let why = format!("you have no service named {}", self.name()?);
                return Err(ApiError::new(Code::NotFound, CANNOT_APPLY, why).fix(
                    "to create it, add -f FILE or -- CMD; to change another user's, give its job \
                     number",
                ));
            }
        }
        // A file does not rename the service that a job number has selected.
        settings.run.name = old_name.unwrap_or(settings.run.name);
        Ok((settings.into_spec()?, lines))
    }

    fn set_keys(&self, settings: &mut Settings) -> Result<Lines, ApiError> {
        self.file.as_ref().map_or(Ok(Lines::new()), |file| file.apply(settings))
    }

    /// Adds the line of the file to a refusal by the daemon, unless a flag has replaced that key.
    pub(super) fn locate(&self, error: ApiError, lines: &Lines) -> ApiError {
        let flags = &self.flags;
        let is_from_file = |setting: &Setting| match setting {
            Setting::Name => flags.name.is_none(),
            Setting::On => flags.on.is_none(),
            Setting::After => flags.service.after.is_empty(),
            Setting::With => flags.service.with.is_empty(),
            Setting::Apart => flags.service.apart.is_empty(),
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
        let Some((file, line)) = self.file.as_ref().zip(line) else { return error };
        ApiError { what: format!("{}, line {line}: {}", file.path.display(), error.what), ..error }
    }
}
