//! `key add`, `key list` and `key remove`.

use super::file::{self, Readers};
use super::public::PublicKey;
use super::settings::{refused, Settings};
use super::{entries, sshd};
use crate::args::key::{Grant, KeyArgs, KeyCommand};
use crate::args::Args;
use crate::output;
use crate::table::{left, render, right, size, Column};
use holon_api::rows::List;
use holon_api::{ApiError, Code};
use nix::unistd::{geteuid, getgrouplist, setgid, setgroups, setuid, Gid, Group, User};
use serde::Serialize;
use std::ffi::CString;
use std::path::{Path, PathBuf};

/// Below a home directory, the keys of an account that is not locked.
const KEYS: &str = ".ssh/authorized_keys";

#[derive(Serialize)]
struct KeyRow {
    name: String,
    roles: Vec<&'static str>,
    quota_bytes: Option<u64>,
    locked: bool,
}

impl KeyRow {
    fn new(grant: Grant, locked: bool) -> Self {
        let all = [
            ("borrow", grant.may_borrow()),
            ("lend", grant.may_lend()),
            ("store", grant.may_store()),
        ];
        let roles = all.into_iter().filter_map(|(role, has)| has.then_some(role)).collect();
        Self { name: grant.name.unwrap_or_default(), roles, quota_bytes: grant.store, locked }
    }
}

const COLUMNS: &[Column<KeyRow>] = &[
    left("NAME", |row| row.name.clone()),
    left("ROLES", |row| row.roles.join(",")),
    right("QUOTA", |row| row.quota_bytes.map_or("-".into(), size)),
    left("LOCKED", |row| String::from(if row.locked { "yes" } else { "no" })),
];

pub(crate) fn run(args: &Args, key_args: &KeyArgs) -> Result<(), ApiError> {
    let user = account(key_args.user.as_deref())?;
    let locked = sshd::is_locked(&user.name);
    let note = match &key_args.command {
        KeyCommand::List => {
            let grants = entries::list(&file::read(&enter(&user, locked)?)?);
            let rows = grants.into_iter().map(|it| KeyRow::new(it, locked)).collect();
            let list: List<KeyRow> = List::new("KeyList", rows);
            return output::list(args, &list, |rows, room| render(COLUMNS, rows, room));
        }
        KeyCommand::Add { file, grant, lock } => {
            let mut note = add(&user, file, grant, locked || *lock)?;
            if *lock {
                sshd::lock(&user.name)?;
                note += &format!("\nsshd now ignores ~{}/.ssh/authorized_keys", user.name);
            }
            note
        }
        KeyCommand::Remove { name } => {
            edit(&user, locked, |text| entries::remove(text, name))?;
            format!("removed {name}; its open connections, jobs and stored files remain")
        }
    };
    let value = serde_json::json!({ "done": true, "note": note });
    output::outcome(args, &value, |_| format!("{note}\n"))
}

fn account(name: Option<&str>) -> Result<User, ApiError> {
    let caller = geteuid();
    let error = |code, why: &str| {
        ApiError::new(
            code,
            format!("cannot manage the keys of {}", name.unwrap_or("this account")),
            why,
        )
    };
    match name.map_or_else(|| User::from_uid(caller), User::from_name) {
        Err(errno) => Err(error(Code::Failure, errno.desc())),
        Ok(None) => Err(error(Code::NotFound, "no such user")),
        Ok(Some(user)) if user.uid.is_root() => {
            Err(error(Code::Refused, "a key for root would control the whole cluster")
                .fix("name an ordinary account with --user"))
        }
        Ok(Some(user)) if user.uid == caller || caller.is_root() => Ok(user),
        Ok(Some(_)) => Err(error(Code::Permission, "only root and that user may")),
    }
}

fn add(user: &User, path: &Path, asked: &Grant, locked: bool) -> Result<String, ApiError> {
    let account = &user.name;
    if user.shell.ends_with("nologin") || user.shell.ends_with("false") {
        let why = format!("sshd cannot start a command with the shell {}", user.shell.display());
        let fix = format!("as root, run `usermod --shell /bin/sh {account}`");
        return Err(ApiError::new(Code::Refused, "cannot add the key", why).fix(fix));
    }
    let key = PublicKey::read(path)?;
    let (fingerprint, program) = (key.fingerprint()?, program()?);
    let settings = settings(user, asked)?;
    settings.check_command(account)?;
    let grant = edit(user, locked, |text| {
        // For a locked account, sshd reads only one file.
        if !locked {
            if let Some(warning) = settings.check_files(user, &user.dir.join(KEYS), &key)? {
                output::note(&format!("clusterctl: {warning}"));
            }
        }
        let is_used = |name: &str| crate::ssh::store::is_name_used(&user.dir, name);
        entries::add(text, &program, &key, asked, is_used)
    })?;
    if (grant.borrow || grant.lend) && !may_run_jobs(user) {
        output::note(&format!(
            "clusterctl: {account} may not run jobs yet; run `adduser {account} holon` on each node"
        ));
    }
    let KeyRow { name, roles, .. } = KeyRow::new(grant, locked);
    Ok(format!("{name} ({fingerprint}) may {} as {account}", roles.join(" and ")))
}

/// A key that may borrow can run any command anyway, so only the others have to be refused if
/// sshd's settings are unknown.
fn settings(user: &User, asked: &Grant) -> Result<Settings, ApiError> {
    Settings::of(&user.name).or_else(|why| {
        let why = format!("sshd's settings, which can override the key's, cannot be read: {why}");
        if !asked.may_borrow() {
            return Err(refused(why).fix(format!("run it as root, with --user {}", user.name)));
        }
        output::note(&format!("clusterctl: {why}"));
        Ok(Settings::default())
    })
}

/// The path of this program, which sshd passes to the account's shell.
fn program() -> Result<String, ApiError> {
    let path = std::env::current_exe().unwrap_or_default().to_string_lossy().into_owned();
    let is_plain = path.chars().all(|c| c.is_alphanumeric() || "/.-_@+".contains(c));
    if is_plain && path.ends_with("/clusterctl") {
        return Ok(path);
    }
    let why = format!("{path:?} cannot be used as a forced command");
    Err(ApiError::new(Code::Failure, "cannot add the key", why)
        .fix("install this program as /usr/local/bin/clusterctl"))
}

fn groups(user: &User) -> Vec<Gid> {
    let name = CString::new(user.name.as_str()).unwrap_or_default();
    getgrouplist(&name, user.gid).unwrap_or_default()
}

fn may_run_jobs(user: &User) -> bool {
    matches!(Group::from_name("holon"), Ok(Some(group)) if groups(user).contains(&group.gid))
}

fn edit<T>(
    user: &User,
    locked: bool,
    change: impl FnOnce(&mut Vec<u8>) -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    if locked && !geteuid().is_root() {
        let why = "only root may lock an account, or change the keys of a locked one";
        let fix = format!("run the command as root, with --user {}", user.name);
        return Err(ApiError::new(Code::Permission, "cannot change the keys", why).fix(fix));
    }
    // sshd opens the file with the user's rights.
    let readers = if locked { Readers::All } else { Readers::Owner };
    file::edit(&enter(user, locked)?, readers, change)
}

/// Returns the path of the account's keys. If that is in its home directory, where any name can be
/// a link, root first becomes the user for good. No program may be started after that, because the
/// user could trace it and reach root's terminal.
fn enter(user: &User, locked: bool) -> Result<PathBuf, ApiError> {
    if locked {
        return Ok(sshd::keys_path(&user.name));
    }
    if geteuid().is_root() {
        let switched = setgroups(&groups(user)).and_then(|()| setgid(user.gid));
        switched.and_then(|()| setuid(user.uid)).map_err(|errno| {
            ApiError::new(Code::Failure, format!("cannot act as {}", user.name), errno.desc())
        })?;
    }
    Ok(user.dir.join(KEYS))
}
