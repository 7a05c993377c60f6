//! The directories that a lender must not reach through a job, because they hold the account's
//! keys, or files that its shell and its tools run outside the job's sandbox.

use crate::host::rights;
use crate::host::users::Account;
use crate::job::carried::canonical;
use anyhow::{bail, Result};
use holon_filetree::names::{as_bytes, protected_prefix};
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

/// Below a home directory, the copies that `--via` has made of its clients' directories.
const WORKSPACES: &str = ".local/state/holon/workspaces";
/// The directories of a home whose entries are often links into a repository of settings.
const SETTINGS: [&str; 4] = [".config", ".config/holon", ".local", ".ssh"];
/// Bounds the time for a directory that its user has filled.
const ENTRIES_MAX: usize = 10_000;

/// Fails if a job that may leave must not carry this directory, whose path has no symbolic links.
pub(crate) fn check(account: &Account, top: &Path) -> Result<()> {
    let shown = top.display();
    let home = Path::new(&account.home);
    let home = canonical(account, home).unwrap_or_else(|_| home.into());
    if home.starts_with(top) {
        bail!("{shown} has the home directory of {}", account.name);
    }
    let workspaces = home.join(WORKSPACES);
    let workspaces = canonical(account, &workspaces).unwrap_or(workspaces);
    let is_workspace = top.parent().is_some_and(|it| it.starts_with(&workspaces));
    let first = top.strip_prefix(&home).ok().and_then(|it| it.iter().next());
    if first.is_some_and(is_setting) && !is_workspace || protected_prefix(as_bytes(top)).is_some() {
        bail!("{shown} has settings, keys or programs of {}", account.name);
    }
    for link in links(account, &home)? {
        let Ok(target) = canonical(account, &link) else { continue };
        // A link to the home itself, or above it, does not make all other directories settings.
        let is_inside = top.starts_with(&target) && !home.starts_with(&target) && !is_workspace;
        if is_inside || target.starts_with(top) {
            bail!("{shown} has settings, keys or programs, to which {} leads", link.display());
        }
    }
    Ok(())
}

/// Whether programs look at this entry of a home directory without being asked to.
fn is_setting(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(b".") || name == "bin"
}

/// The symbolic links among a home's settings.
fn links(account: &Account, home: &Path) -> Result<Vec<PathBuf>> {
    let inside = |directory: &Path| {
        let entries = fs::read_dir(directory).into_iter().flatten().flatten().take(ENTRIES_MAX);
        entries.filter(|it| it.file_type().is_ok_and(|it| it.is_symlink())).map(|it| it.path())
    };
    let settings: Vec<_> =
        SETTINGS.iter().filter_map(|name| canonical(account, &home.join(name)).ok()).collect();
    rights::as_user(account, || {
        let own = inside(home).filter(|it| it.file_name().is_some_and(is_setting));
        Ok(own.chain(settings.iter().flat_map(|it| inside(it))).collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::users::account;
    use std::os::unix::fs::{symlink, PermissionsExt};

    #[test]
    fn a_lender_gets_no_home_and_none_of_its_settings() -> Result<()> {
        holon_simkit::needs_root!(Ok(()));
        let directory = tempfile::tempdir()?;
        let top = directory.path().canonicalize()?;
        fs::set_permissions(&top, fs::Permissions::from_mode(0o755))?;
        for path in ["home/anna/.config", "home/anna/dotfiles", "data/keys/old", "data/tool"] {
            fs::create_dir_all(top.join(path))?;
        }
        fs::write(top.join("home/anna/dotfiles/rc"), "")?;
        symlink("dotfiles/rc", top.join("home/anna/.bashrc"))?;
        symlink(top.join("data/keys"), top.join("home/anna/.ssh"))?;
        symlink(top.join("data/tool"), top.join("home/anna/.config/tool"))?;
        symlink("home", top.join("users"))?;
        let home = top.join("users/anna").display().to_string();
        let anna = Account { home, ..account("nobody").expect("everywhere") };
        let is_allowed = |path: &str| check(&anna, &top.join(path)).is_ok();
        for path in ["home", "home/anna", "data", "data/keys/old", "data/tool", "work/.git/hooks"] {
            assert!(!is_allowed(path), "{path}");
        }
        for name in
            [".ssh", ".config", ".config/holon", ".local/bin", "bin", "dotfiles", WORKSPACES]
        {
            assert!(!is_allowed(&format!("home/anna/{name}")), "{name}");
        }
        for name in ["scene", "scene/bin", "scene/.venv", &format!("{WORKSPACES}/1/files")] {
            assert!(is_allowed(&format!("home/anna/{name}")), "{name}");
        }
        assert!(is_allowed("data/scene"));
        Ok(())
    }
}
