//! Finds mistakes in the paths of a service before it is started, or stopped for an update.

use super::Problem;
use crate::host::mounts::{self, NfsMount};
use crate::host::rights;
use crate::host::users::Account;
use crate::init::portable::SYSTEM;
use holon_api::arg::Arg;
use holon_api::cpu_count::{is_program, Environment};
use holon_api::request::RunSpec;
use holon_api::service::{overlap, Setting};
use std::ffi::OsString;
use std::path::{Component, Path, PathBuf};

const VOLUMES: &str = "/vol";
/// The directories that each run gets anew.
const FRESH: [&str; 5] = ["/tmp", "/var/tmp", "/dev", "/proc", "/sys"];
const HIDDEN: &str = "is outside the service's volumes, the NFS mounts, /usr, /opt and /etc";
/// The programs, without their version numbers, whose first operand is a script.
const INTERPRETERS: [&str; 9] =
    ["sh", "bash", "dash", "perl", "python", "ruby", "node", "php", "java"];
/// The options after which that still holds for all of them.
const PLAIN_OPTIONS: [&str; 2] = ["-u", "-w"];

/// Checks that a service would find its directory and its programs on this node.
pub(crate) fn check_paths(spec: &RunSpec, account: &Account) -> Result<(), Problem> {
    let checked = mounts::nfs_of("self").and_then(|nfs| {
        rights::as_user(account, || Ok(check(spec, nfs.iter().map(NfsMount::path).collect())))
    });
    checked.map_err(|error| Problem::new(None, error))?
}

fn path_of(arg: &Arg) -> PathBuf {
    OsString::from(arg.clone()).into()
}

fn is_of_node(path: &Path) -> bool {
    SYSTEM.iter().chain(&["/etc"]).any(|top| path.starts_with(top))
}

/// Only the node's own directories are examined. Anything in `mounts`, or behind a `..`, is assumed
/// to exist, because a user's file system could keep the node from answering for other services.
fn may_exist(path: &Path, mounts: &[PathBuf], exists: fn(&Path) -> bool) -> bool {
    let leads_to_volume = |it: &Path| it.read_link().is_ok_and(|to| to.starts_with(VOLUMES));
    path.components().any(|it| it == Component::ParentDir)
        || mounts.iter().any(|it| overlap(path, it))
        || is_of_node(path) && (exists(path) || path.ancestors().any(leads_to_volume))
}

/// The script in a command that runs an interpreter. Other arguments need not be paths.
fn script(argv: &[Arg]) -> Option<PathBuf> {
    let program = path_of(argv.first()?);
    let name = program.file_name()?.to_str()?;
    let name = name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
    let mut words = argv.iter().skip(1).filter(|it| !PLAIN_OPTIONS.contains(&&*it.to_lossy()));
    if !INTERPRETERS.contains(&name) || name == "java" && words.next()?.as_bytes() != b"-jar" {
        return None;
    }
    words.next().filter(|it| !matches!(it.as_bytes().first(), Some(b'-' | b'+'))).map(path_of)
}

fn check(spec: &RunSpec, nfs: Vec<PathBuf>) -> Result<(), Problem> {
    let Some(settings) = &spec.service else { return Ok(()) };
    if let Some(path) = settings.scratch.iter().find(|it| nfs.iter().any(|nfs| overlap(it, nfs))) {
        let why = format!("{} overlaps an NFS mount", path.display());
        return Err(Problem::new(Setting::Scratch, why));
    }
    let mut lasting = nfs;
    lasting.extend(settings.volumes.iter().map(|name| Path::new(VOLUMES).join(name)));
    let all = [&lasting[..], &settings.scratch[..], &FRESH.map(PathBuf::from)[..]].concat();
    let cwd = Path::new("/").join(path_of(&spec.cwd));
    if !may_exist(&cwd, &all, Path::is_dir) {
        let why = if is_of_node(&cwd) { "is not a directory" } else { HIDDEN };
        return Err(Problem::new(Setting::Cwd, format!("{} {why}", cwd.display())));
    }
    let search = Environment(&mut spec.env.clone()).path();
    let find = |argv: &[Arg], mounts: &[PathBuf], setting: Setting| {
        let Some(program) = argv.first() else { return Ok(()) };
        let (name, is_path) = (path_of(program), program.as_bytes().contains(&b'/'));
        let directories = if is_path { std::slice::from_ref(&cwd) } else { &search[..] };
        if directories.iter().any(|it| may_exist(&cwd.join(it).join(&name), mounts, is_program)) {
            return Ok(());
        }
        let why =
            if is_path && !is_of_node(&cwd.join(&name)) { HIDDEN } else { "is not installed" };
        Err(Problem::new(setting, format!("{} {why}", name.display())))
    };
    find(&spec.argv, &lasting, Setting::Command)?;
    // Some interpreters add a suffix to the name or search `PATH`, so only the place is examined.
    let is_hidden = |it: &PathBuf| {
        let path = cwd.join(it);
        !is_of_node(&path)
            && !may_exist(&path, &lasting, Path::exists)
            && !search.iter().any(|dir| is_of_node(&dir.join(it)) && dir.join(it).exists())
    };
    if let Some(script) = script(&spec.argv).filter(is_hidden) {
        let (path, cwd) = (cwd.join(&script), cwd.display());
        let start = script.is_relative().then(|| format!("the service starts in {cwd}, and "));
        let (start, path) = (start.unwrap_or_default(), path.display());
        let why = format!("{start}{path} {HIDDEN}; a service does not see the node's own /home");
        return Err(Problem::new(Setting::Command, why));
    }
    // The command may create the program of the check.
    settings.health.iter().try_for_each(|it| find(&it.argv, &all, Setting::HealthCommand))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holon_api::service::ServiceSpec;

    #[test]
    fn a_path_that_cannot_exist_is_blamed_on_its_setting() {
        for (cwd, program, wanted) in [
            ("/", "sh", None),
            ("/vol/db", "./server", None),
            ("/tmp", "/nfs/server", None),
            ("/usr", "no-such-server", Some(Setting::Command)),
            ("/", "/usr/bin/no-such-server", Some(Setting::Command)),
            ("/", "/vol/other/server", Some(Setting::Command)),
            ("/", "/tmp/server", Some(Setting::Command)),
            ("/", "./server", Some(Setting::Command)),
            ("/", "perl app.pl", Some(Setting::Command)),
            ("/", "sh -u /home/ann/app.sh", Some(Setting::Command)),
            ("/vol/db", "sh app.sh", None),
            ("/", "sh /nfs/app.sh", None),
            ("/", "sh /opt/app.sh", None),
            ("/", "sh -c /home/ann/app.sh", None),
            ("/", "sh env", None),
            ("/", "env /home/ann", None),
            ("/home", "sh", Some(Setting::Cwd)),
            ("/opt/no-such-directory", "sh", Some(Setting::Cwd)),
        ] {
            let spec = RunSpec {
                argv: program.split(' ').map(Arg::from).collect(),
                cwd: cwd.into(),
                env: vec!["PATH=/usr/bin:/bin".into()],
                service: Some(ServiceSpec { volumes: vec!["db".into()], ..ServiceSpec::default() }),
                ..RunSpec::default()
            };
            let found = check(&spec, vec!["/nfs".into()]).err().and_then(|it| it.setting);
            assert_eq!(found, wanted, "{program} in {cwd}");
        }
    }
}
