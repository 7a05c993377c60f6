//! Reads the file of `run -f`. Its values go through the same parsers as those of the flags.

use crate::args::values::{cpu_percent, failure_count, memory_bytes, service_time_ms, variable};
use crate::args::{RestartArg, RunArgs};
use holon_api::arg::Arg;
use holon_api::service::{check_scratch, Setting, Weight};
use holon_api::text::{decode, line_at};
use holon_api::{ApiError, Code};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use toml::de::{DeTable, DeValue};
use toml::Spanned;

const LEN_MAX: u64 = 64 << 10;
const KEYS: &str = "name, command, uid, cwd, env, restart, addr, volume, scratch, health, weight, \
                    memory, cpus, on, balance or stop_timeout";

/// The options that a file sets.
#[derive(Debug, Default)]
pub(super) struct ServiceFile {
    pub(super) run: RunArgs,
    /// The command of the health check.
    pub(super) check: Option<Vec<Arg>>,
    /// The line of each setting that the daemon may refuse.
    pub(super) lines: BTreeMap<Setting, usize>,
}

/// What is wrong, at which byte of the file.
struct Mistake(usize, String);

/// A value, with the name of its key.
#[derive(Clone, Copy)]
struct Item<'a> {
    key: &'a str,
    value: &'a Spanned<DeValue<'a>>,
}

/// The entries of a table, in the order of the file.
fn items<'a>(table: &'a DeTable<'a>) -> Vec<Item<'a>> {
    let mut all: Vec<_> =
        table.iter().map(|(key, value)| Item { key: key.get_ref(), value }).collect();
    all.sort_by_key(|it| it.value.span().start);
    all
}

impl Item<'_> {
    fn mistake(self, why: &str) -> Mistake {
        Mistake(self.value.span().start, format!("{}: {why}", self.key.escape_debug()))
    }

    fn unknown(self, keys: &str) -> Mistake {
        self.mistake(&format!("unknown key; expected {keys}"))
    }

    fn text(self) -> Result<String, Mistake> {
        match self.value.get_ref() {
            DeValue::String(it) if it.contains('\0') => Err(self.mistake("it has a NUL character")),
            DeValue::String(it) => Ok(it.to_string()),
            DeValue::Integer(it) => Ok(it.to_string()),
            DeValue::Float(it) => Ok(it.to_string()),
            _ => Err(self.mistake("expected a string or a number")),
        }
    }

    fn parse<T>(self, parser: impl FnOnce(&str) -> Result<T, String>) -> Result<T, Mistake> {
        parser(&self.text()?).map_err(|why| self.mistake(&why))
    }

    /// Parses an array, or a single value in its place.
    fn list<T>(self, mut parser: impl FnMut(&str) -> Result<T, String>) -> Result<Vec<T>, Mistake> {
        let values = match self.value.get_ref() {
            DeValue::Array(all) => &all[..],
            _ => std::slice::from_ref(self.value),
        };
        values.iter().map(|value| Self { value, ..self }.parse(&mut parser)).collect()
    }

    fn table(self) -> Result<Vec<Self>, Mistake> {
        let table = self.value.get_ref().as_table();
        table.map(items).ok_or_else(|| self.mistake("expected a table, as in { key = value }"))
    }

    /// An array has the arguments, and a string is for the shell.
    fn command(self) -> Result<Vec<Arg>, Mistake> {
        let words = self.list(|word| Ok(Arg::from(word)))?;
        if words.first().is_none_or(|it| it.as_bytes().trim_ascii().is_empty()) {
            return Err(self.mistake("it is empty"));
        }
        Ok(self.value.get_ref().as_str().map_or(words, super::shell))
    }
}

pub(super) fn read(path: &Path) -> Result<ServiceFile, ApiError> {
    let unreadable =
        |why| ApiError::new(Code::Usage, format!("cannot read {}", path.display()), why);
    let mut bytes = Vec::new();
    let len = File::open(path).and_then(|file| file.take(LEN_MAX + 1).read_to_end(&mut bytes));
    if len.map_err(|error| unreadable(error.to_string()))? as u64 > LEN_MAX {
        return Err(unreadable(format!("it is larger than {} KiB", LEN_MAX >> 10)));
    }
    let is_user = |name: &str| matches!(nix::unistd::User::from_name(name), Ok(Some(_)));
    parse(&bytes, is_user).map_err(|(line, why)| {
        ApiError::new(Code::Usage, format!("{}, line {line}", path.display()), why)
            .fix("correct the file; nothing was started or changed")
    })
}

/// The error has the line of the first mistake.
pub(super) fn parse(
    bytes: &[u8],
    is_user: fn(&str) -> bool,
) -> Result<ServiceFile, (usize, String)> {
    let text = decode(bytes).map_err(|(line, why)| (line, why.to_owned()))?;
    let located = |Mistake(offset, why)| (line_at(text.as_bytes(), offset), why);
    let table = DeTable::parse(&text).map_err(|error| {
        located(Mistake(error.span().map_or(0, |it| it.start), error.message().into()))
    })?;
    let mut file = ServiceFile::default();
    items(table.get_ref()).into_iter().try_for_each(|it| file.set(it, is_user)).map_err(located)?;
    let offsets = items(table.get_ref()).into_iter().filter_map(setting_at);
    file.lines = offsets.map(|(setting, at)| (setting, line_at(text.as_bytes(), at))).collect();
    file.run.restart.get_or_insert(RestartArg::Always);
    match (&file.run.name, file.run.command.is_empty()) {
        (None, _) => Err((1, "the key name is missing".into())),
        (_, true) => Err((1, "the key command is missing".into())),
        _ => Ok(file),
    }
}

/// The daemon's name for an entry of the file, and its offset.
fn setting_at(item: Item<'_>) -> Option<(Setting, usize)> {
    let setting = match item.key {
        "name" => Setting::Name,
        "on" => Setting::On,
        "volume" => Setting::Volume,
        "uid" => Setting::Uid,
        "addr" => Setting::Addr,
        "scratch" => Setting::Scratch,
        "cwd" => Setting::Cwd,
        "command" => Setting::Command,
        "health" => {
            let command = item.table().ok()?.into_iter().find(|it| it.key == "command")?;
            return Some((Setting::HealthCommand, command.value.span().start));
        }
        _ => return None,
    };
    Some((setting, item.value.span().start))
}

impl ServiceFile {
    fn set(&mut self, item: Item<'_>, is_user: fn(&str) -> bool) -> Result<(), Mistake> {
        let run = &mut self.run;
        match item.key {
            "name" => run.name = Some(item.parse(holon_api::id::job_name)?),
            "command" => run.command = item.command()?.into_iter().map(Into::into).collect(),
            "uid" => {
                let user = run.uid.insert(item.text()?);
                if user.parse::<u32>().is_err() && !is_user(user) {
                    return Err(item.mistake(&format!("this node has no user {user:?}")));
                }
            }
            "cwd" => run.cwd = Some(item.parse(absolute)?),
            "env" => {
                for it in item.table()? {
                    run.service.env.push(it.parse(|text| variable(&format!("{}={text}", it.key)))?);
                }
            }
            "restart" => run.restart = Some(item.parse(policy)?),
            "addr" => {
                let expected = "expected an address and its prefix length, as in 192.0.2.7/24";
                run.addresses = item.list(|text| text.parse().map_err(|_| expected.to_owned()))?;
            }
            "volume" => run.service.volumes = item.list(holon_api::volume::name)?,
            "scratch" => {
                let all = &mut run.service.scratch;
                item.list(|it| check_scratch(Path::new(it), all).map(|()| all.push(it.into())))?;
            }
            "health" => self.set_health(item)?,
            "weight" => run.service.weight = Some(weight(item)?),
            "memory" => run.memory = Some(item.parse(memory_bytes)?),
            "cpus" => run.cpus = Some(item.parse(cpu_percent)?),
            "on" => run.on = Some(item.text()?),
            "balance" => {
                let value = item.value.get_ref().as_bool();
                run.no_balance = !value.ok_or_else(|| item.mistake("expected true or false"))?;
            }
            "stop_timeout" => run.service.stop_timeout = Some(item.parse(service_time_ms)?),
            _ => return Err(item.unknown(KEYS)),
        }
        Ok(())
    }

    fn set_health(&mut self, table: Item<'_>) -> Result<(), Mistake> {
        let options = &mut self.run.service;
        for item in table.table()? {
            match item.key {
                "command" => self.check = Some(item.command()?),
                "every" => options.health_every = Some(item.parse(service_time_ms)?),
                "timeout" => options.health_timeout = Some(item.parse(service_time_ms)?),
                "failures" => options.health_failures = Some(item.parse(failure_count)?),
                "grace" => options.health_grace = Some(item.parse(service_time_ms)?),
                _ => {
                    return Err(item.unknown("command, every, timeout, failures or grace in health"))
                }
            }
        }
        self.check.is_some().then_some(()).ok_or_else(|| table.mistake("it has no command"))
    }
}

fn weight(table: Item<'_>) -> Result<Weight, Mistake> {
    let mut weight = Weight::default();
    for item in table.table()? {
        match item.key {
            "cpu" => weight.cpu_percent = item.parse(cpu_percent)?,
            "memory" => weight.memory_bytes = item.parse(memory_bytes)?,
            _ => return Err(item.unknown("cpu or memory in weight")),
        }
    }
    Ok(weight)
}

fn policy(text: &str) -> Result<RestartArg, String> {
    match text {
        "always" => Ok(RestartArg::Always),
        "on-failure" => Ok(RestartArg::OnFailure),
        _ => Err("expected \"always\" or \"on-failure\"".into()),
    }
}

fn absolute(text: &str) -> Result<PathBuf, String> {
    text.starts_with('/').then(|| text.into()).ok_or_else(|| "expected an absolute path".into())
}
