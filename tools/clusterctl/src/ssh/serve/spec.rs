//! Translates the paths and the environment of a client's command to this machine.

use crate::ssh::tunnel::protocol::Origin;
use holon_api::arg::Arg;
use holon_api::cpu_count::Environment;
use holon_api::request::{Restart, RunSpec};
use holon_api::workspace::WorkspaceMount;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

fn path(arg: &Arg) -> &Path {
    Path::new(OsStr::from_bytes(arg.as_bytes()))
}

/// Makes a command that was typed in `origin` run in `top`, with the environment of this login.
pub(super) fn adapt(spec: &mut RunSpec, origin: &Origin, top: &Path) {
    for it in spec.carry.iter_mut().chain([&mut spec.cwd]) {
        *it = translate(path(it), origin, top).as_os_str().into();
    }
    let sent = std::mem::replace(&mut spec.env, crate::run::environment());
    spec.env.retain(|entry| !entry.as_bytes().starts_with(b"SSH_"));
    let mut env = Environment(&mut spec.env);
    env.leave_job();
    env.set("PWD", path(&spec.cwd));
    for entry in sent.iter().map(Arg::as_bytes).chain(origin.env.iter().map(String::as_bytes)) {
        let mut parts = entry.splitn(2, |byte| *byte == b'=');
        if let (Some(name), Some(value)) = (parts.next(), parts.next()) {
            env.set(&String::from_utf8_lossy(name), OsStr::from_bytes(value));
        }
    }
}

/// Asks for `top` to be mounted at the client's path, if that is possible for this job.
pub(super) fn mount(spec: &RunSpec, origin: &Origin, top: &Path) -> Option<WorkspaceMount> {
    let names = [path(&origin.directory), path(&origin.logical)];
    let is_system = names.iter().any(|it| it.starts_with("/usr") || it.starts_with("/opt"));
    if spec.portable || spec.may_leave || spec.restart != Restart::Never || is_system {
        return None;
    }
    let [target, alias] = names.map(mount_point);
    let is_separate = !alias.starts_with(&target) && !target.starts_with(&alias);
    Some(WorkspaceMount {
        source: top.as_os_str().into(),
        target: target.as_os_str().into(),
        alias: is_separate.then(|| alias.as_os_str().into()),
        pwd: origin.logical.clone(),
    })
}

/// Resolves this machine's links in a path, and creates it if the account may. It is never removed,
/// because that would detach the mounts of other jobs.
fn mount_point(theirs: &Path) -> PathBuf {
    let _ = std::fs::create_dir_all(theirs);
    let resolve = |top: &Path| Some(top.canonicalize().ok()?.join(theirs.strip_prefix(top).ok()?));
    theirs.ancestors().find_map(resolve).unwrap_or_default().components().collect()
}

/// An absolute path outside the client's directory is one of this machine.
fn translate(theirs: &Path, origin: &Origin, top: &Path) -> PathBuf {
    let names = [&origin.directory, &origin.logical];
    let inside = names.into_iter().find_map(|it| theirs.strip_prefix(path(it)).ok());
    top.join(inside.unwrap_or(theirs)).components().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_in_the_clients_directory_lead_to_the_workspace() {
        let origin = Origin { directory: "/data/p".into(), logical: "/home/p".into(), env: vec![] };
        let cases =
            [("/data/p", "/w"), ("/home/p/a", "/w/a"), ("./a", "/w/a"), ("/data/pp", "/data/pp")];
        for (theirs, ours) in cases {
            assert_eq!(translate(Path::new(theirs), &origin, Path::new("/w")).to_str(), Some(ours));
        }
    }
}
