//! Makes sshd take an account's keys from a file that only root can write.
//!
//! A job can write to `~/.ssh/authorized_keys`. A borrower could therefore lift the restrictions
//! of a key there, or add another one that outlasts its removal.

use super::file::{self, Readers};
use crate::args::key::key_name;
use holon_api::{ApiError, Code};
use holon_filetree::discard::remove_own;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(super) const PROGRAM: &str = "/usr/sbin/sshd";
/// Outside `/etc/holon`, which is deleted when the package `holond` is purged.
const KEYS_DIR: &str = "/etc/ssh/holon-keys";
const SETTINGS_DIR: &str = "/etc/ssh/sshd_config.d";

pub(super) fn keys_path(user: &str) -> PathBuf {
    Path::new(KEYS_DIR).join(user)
}

fn settings_path(user: &str) -> PathBuf {
    Path::new(SETTINGS_DIR).join(format!("holon-{user}.conf"))
}

pub(super) fn is_locked(user: &str) -> bool {
    // On some machines only root can read sshd's settings.
    settings_path(user).try_exists().unwrap_or_else(|_| keys_path(user).exists())
}

/// Leaves sshd's settings as they were if the new ones have no effect.
pub(super) fn lock(user: &str) -> Result<(), ApiError> {
    let failed = |why: String| ApiError::new(Code::Failure, format!("cannot lock {user}"), why);
    // sshd reads the name as a list of patterns.
    key_name(user).map_err(failed)?;
    let (path, was_locked) = (settings_path(user), is_locked(user));
    let setting = format!("AuthorizedKeysFile {}", keys_path(user).display());
    if !was_locked {
        file::edit(&path, Readers::All, |text| {
            let head = "# Written by `clusterctl key add --lock`.";
            *text = format!("{head}\nMatch User {user}\n    {setting}\n").into_bytes();
            Ok(())
        })?;
    }
    activate(user, &setting).map_err(|why| {
        if !was_locked {
            let _ = remove_own(&path);
            // Otherwise the next lock would authorize this key too.
            let _ = remove_own(keys_path(user));
        }
        failed(why).fix(format!(
            "check that sshd runs, that sshd_config includes {SETTINGS_DIR}/*.conf, and that no \
             earlier Match block sets AuthorizedKeysFile"
        ))
    })
}

fn activate(user: &str, setting: &str) -> Result<(), String> {
    let effective = output(PROGRAM, &["-T", "-C", &format!("user={user}")])?;
    if !effective.lines().any(|line| line.eq_ignore_ascii_case(setting)) {
        return Err(format!("sshd does not apply \"{setting}\""));
    }
    // Unlike a reload, this returns only when the setting applies. Open sessions continue.
    output("systemctl", &["try-restart", "ssh.service"]).map(drop)
}

pub(super) fn output(program: &str, args: &[&str]) -> Result<String, String> {
    match Command::new(program).args(args).output() {
        Ok(it) if it.status.success() => Ok(String::from_utf8_lossy(&it.stdout).into_owned()),
        Ok(it) => Err(format!("{program}: {}", String::from_utf8_lossy(&it.stderr).trim())),
        Err(error) => Err(format!("{program}: {error}")),
    }
}
