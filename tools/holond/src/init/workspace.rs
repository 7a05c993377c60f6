//! Mounts the workspace of a `--via` job at the client's path, so that results contain the same
//! paths as local ones. holonfs shows the mount to the other nodes.
//!
//! The user chooses that path. The job therefore cannot gain privileges from set-ID programs, and
//! the directories that Holon's own helpers use are refused. Nothing is written to the node's disk.

use super::carried::is_reserved;
use super::plan::{self, NONE};
use crate::host::rights;
use crate::host::users::Account;
use anyhow::{ensure, Context, Result};
use holon_api::arg::Arg;
use holon_api::cpu_count::Environment;
use holon_api::request::{Restart, RunSpec};
use holon_api::workspace::WorkspaceMount;
use nix::fcntl::{openat, AtFlags, OFlag};
use nix::mount::{mount, MsFlags};
use nix::sys::stat::Mode;
use nix::unistd::{faccessat, AccessFlags};
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{symlink, MetadataExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

/// The mount of a new job. One that can get another home has none.
pub(crate) fn of(spec: &RunSpec) -> Option<Box<WorkspaceMount>> {
    spec.workspace.clone().filter(|_| !spec.portable && spec.restart == Restart::Never)
}

/// Makes a command that is to start in the workspace use the client's path.
pub(crate) fn enter(workspace: &WorkspaceMount, spec: &mut RunSpec) {
    let Ok(inside) = path(&spec.cwd).strip_prefix(path(&workspace.source)) else { return };
    let [cwd, pwd] = [&workspace.target, &workspace.pwd]
        .map(|top| path(top).components().chain(inside.components()).collect::<PathBuf>());
    Environment(&mut spec.env).set("PWD", pwd);
    spec.cwd = cwd.as_os_str().into();
}

/// Makes the mounts in the caller's own namespace. `stage` is an empty directory.
pub(super) fn build(stage: &Path, workspace: &WorkspaceMount, account: &Account) -> Result<()> {
    nix::sys::prctl::set_no_new_privs()?;
    let mut source = path(&workspace.source);
    for target in std::iter::once(&workspace.target).chain(&workspace.alias).map(path) {
        show(stage, source, target, account)
            .with_context(|| format!("cannot give it your directory at {}", target.display()))?;
        // The mount may have hidden the source.
        source = target;
    }
    Ok(())
}

fn show(stage: &Path, source: &Path, target: &Path, account: &Account) -> Result<()> {
    let is_plain = target.components().skip(1).all(|it| matches!(it, Component::Normal(_)));
    ensure!(target.is_absolute() && is_plain, "the path is not canonical");
    ensure!(!is_reserved(target), "that is a system directory; move the project elsewhere");
    let source = rights::open_directory(account, source)?;
    let names: Vec<&OsStr> = target.iter().skip(1).collect();
    let (parent, depth) = rights::as_user(account, || descend(&names, account.uid))?;
    let Some(replaced) = names.get(depth) else { return bind(&source, &link(&parent)) };

    // The mount point is missing, so a tmpfs with the other entries takes its ancestor's place.
    // Files that the job created there would be lost.
    let allows = |access| rights::as_user(account, || Ok(may(&parent, access)));
    let is_writable = allows(AccessFlags::W_OK)?;
    let (data, name) = (parent.metadata()?, replaced.to_string_lossy());
    ensure!(data.uid() == 0 && !is_writable, "on this node, {name} is not a directory of yours");
    // The job's mount table would show the names of all entries.
    ensure!(
        allows(AccessFlags::R_OK)?,
        "on this node, you can neither use {name} nor list its parent; move the project to a path \
         that the account can create, such as one in /var/tmp"
    );
    let options = format!("mode={:o},gid={},size=1m", data.mode() & 0o755, data.gid());
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV;
    mount(Some("tmpfs"), stage, Some("tmpfs"), flags, Some(options.as_str()))?;
    // One of the entries may contain the stage.
    mount(NONE, stage, NONE, MsFlags::MS_UNBINDABLE, NONE)?;
    copy_entries(&parent, stage, replaced)?;
    let mut point = stage.to_owned();
    for name in &names[depth..] {
        point.push(name);
        fs::create_dir(&point)?;
        fs::set_permissions(&point, Permissions::from_mode(0o755))?;
    }
    bind(&source, &point)?;
    mount(NONE, stage, NONE, MsFlags::MS_PRIVATE, NONE)?;
    match depth {
        0 => plan::enter(stage),
        _ => Ok(mount(Some(stage), &link(&parent), NONE, MsFlags::MS_MOVE, NONE)?),
    }
}

/// Follows `names` from the root through directories that the user can enter, and that no other
/// user owns. Returns the last of them and its depth.
fn descend(names: &[&OsStr], uid: u32) -> Result<(File, usize)> {
    let is_usable = |it: &File| {
        it.metadata().is_ok_and(|it| it.is_dir() && [0, uid].contains(&it.uid()))
            && may(it, AccessFlags::X_OK)
    };
    let mut directory = File::open("/")?;
    for (depth, name) in names.iter().enumerate() {
        match pin(&directory, name).ok().filter(is_usable) {
            Some(next) => directory = next,
            None => return Ok((directory, depth)),
        }
    }
    Ok((directory, names.len()))
}

fn copy_entries(from: &File, to: &Path, except: &OsStr) -> Result<()> {
    for entry in fs::read_dir(link(from))? {
        let entry = entry?;
        let (name, kind) = (entry.file_name(), entry.file_type()?);
        let point = to.join(&name);
        if name == except {
            continue;
        }
        if kind.is_symlink() {
            symlink(fs::read_link(entry.path())?, &point)?;
            continue;
        }
        // An entry may have been removed, or be a broken mount.
        let Ok(source) = pin(from, &name) else { continue };
        match kind.is_dir() {
            true => fs::create_dir(&point)?,
            false => fs::write(&point, "")?,
        }
        bind(&source, &point)?;
    }
    Ok(())
}

fn pin(directory: &File, name: &OsStr) -> nix::Result<File> {
    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    openat(directory, name, flags, Mode::empty()).map(File::from)
}

fn may(directory: &File, access: AccessFlags) -> bool {
    faccessat(directory, ".", access, AtFlags::AT_EACCESS).is_ok()
}

/// It is recursive, so that it does not reveal what other mounts hide.
fn bind(source: &File, point: &Path) -> Result<()> {
    Ok(mount(Some(&link(source)), point, NONE, MsFlags::MS_BIND | MsFlags::MS_REC, NONE)?)
}

fn link(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

fn path(arg: &Arg) -> &Path {
    Path::new(OsStr::from_bytes(arg.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sched::{unshare, CloneFlags};

    fn in_own_namespace(top: &Path) -> Result<()> {
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NONE)?;
        let nobody = crate::host::users::account("nobody")?;
        let arg = |name: &str| Arg::from(top.join(name).as_os_str());
        let attempt = |source: &str, target: &str| {
            let (source, target) = (arg(source), arg(target));
            let it = WorkspaceMount { source, target, alias: None, pwd: Arg::default() };
            build(&top.join("stage"), &it, &nobody)
        };
        for target in ["/etc/x", "home/../home", "shared/x", "unlisted/x"] {
            assert!(attempt("work", target).is_err(), "{target}");
        }
        assert!(attempt("home/closed", "home/x").is_err());
        for target in ["home/open", "home/new/project", "home/closed/project"] {
            attempt("work", target)?;
            rights::as_user(&nobody, || Ok(fs::metadata(top.join(target).join("file"))?))?;
        }
        assert!(top.join("home/open/file").exists(), "the other entries stay");
        assert!(nix::sys::prctl::get_no_new_privs()?);
        Ok(())
    }

    #[test]
    fn the_workspace_appears_at_any_harmless_path() -> Result<()> {
        holon_simkit::needs_root!(Ok(()));
        let top = tempfile::tempdir()?;
        let open = ["", "stage", "work", "home", "home/open"].map(|name| (name, 0o755));
        let others = [("home/closed", 0o700), ("shared", 0o777), ("unlisted", 0o711)];
        for (name, mode) in open.into_iter().chain(others) {
            fs::create_dir_all(top.path().join(name))?;
            fs::set_permissions(top.path().join(name), Permissions::from_mode(mode))?;
        }
        fs::write(top.path().join("work/file"), "")?;
        let path = top.path().to_owned();
        std::thread::spawn(move || in_own_namespace(&path)).join().expect("no panic")?;
        assert!(!top.path().join("home/new").exists());
        Ok(())
    }
}
