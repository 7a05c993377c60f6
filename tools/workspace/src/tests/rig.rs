//! A client's directory and a server, connected by a socket pair.

use std::collections::BTreeMap;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use holon_filetree::names::as_path;
use tempfile::TempDir;

use crate::entry::Kind;
use crate::report::Reason;
use crate::{pull, push, scan, state, times, Link, Report, Workspace, Workspaces, PULL_VERSION};

pub(super) struct Rig {
    pub(super) top: TempDir,
    pub(super) local: PathBuf,
    pub(super) server: Workspaces,
}

impl Rig {
    /// Each of the client's `files` contains its own name.
    pub(super) fn new(files: &[&str]) -> Self {
        let top = tempfile::tempdir().expect("directory");
        let local = top.path().canonicalize().expect("path").join("project");
        fs::create_dir(&local).expect("mkdir");
        for name in files {
            write(&local, name, name);
        }
        Self { server: Workspaces::new(top.path().join("server")), top, local }
    }

    pub(super) fn push(&self) -> (Report, Workspace) {
        let (report, workspace) = connect(
            |link| push(&self.local, &self.state(), link),
            |link| self.server.receive(link),
        );
        let workspace = workspace.expect("receive");
        (report.expect("push"), workspace)
    }

    pub(super) fn pull(&self, workspace: Workspace) -> Report {
        self.pull_while(workspace, || true)
    }

    pub(super) fn pull_while(
        &self,
        workspace: Workspace,
        has_ended: impl FnOnce() -> bool + Send,
    ) -> Report {
        let (report, sent) = connect(
            |link| pull(&self.local, &self.state(), link),
            |link| workspace.send(link, PULL_VERSION, has_ended),
        );
        assert!(sent.is_ok(), "{sent:?}, {report:?}");
        report.expect("pull")
    }

    /// Runs `job` in the workspace as job 7, and returns the reports of the push and the pull.
    pub(super) fn run(&self, job: impl FnOnce(&Path)) -> (Report, Report) {
        let (pushed, workspace) = self.push();
        workspace.hold("7").expect("hold");
        job(&workspace.path());
        (pushed, self.pull(workspace))
    }

    /// Runs a shell script as a job, and returns the report of the pull.
    pub(super) fn sh(&self, script: &str) -> Report {
        self.run(|dir| drop(sh(dir, script))).1
    }

    pub(super) fn state(&self) -> PathBuf {
        self.local.with_file_name("state")
    }

    pub(super) fn held(&self) -> Option<Workspace> {
        self.server.find("7").expect("find")
    }

    /// The version of a file that a pull has replaced or removed.
    pub(super) fn kept(&self, report: &Report, name: &str) -> String {
        let into = tempfile::tempdir().expect("directory");
        let path = into.path().canonicalize().expect("path");
        let (store, id) = (state::kept_versions(&self.state()), report.kept.as_ref());
        let restored = store.expect("store").restore(id.expect("kept"), &path, &[], false);
        assert!(restored.expect("restore").is_complete());
        fs::read_to_string(path.join(name)).expect(name)
    }

    pub(super) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.local.join(name)).expect(name)
    }
}

pub(super) fn connect<C, S: Send>(
    client: impl FnOnce(Link<'_>) -> C,
    server: impl FnOnce(Link<'_>) -> S + Send,
) -> (C, S) {
    let (near, far) = UnixStream::pair().expect("sockets");
    std::thread::scope(|scope| {
        let server = scope.spawn(move || server(Link::new(&mut &far, &mut &far)));
        let result = client(Link::new(&mut &near, &mut &near));
        drop(near);
        (result, server.join().expect("server"))
    })
}

/// Runs a script, which must succeed, with the distribution's programs. Returns its output.
pub(super) fn sh(dir: &Path, script: &str) -> String {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-ec", script]).current_dir(dir).env_clear().env("PATH", "/usr/bin:/bin");
    for role in ["AUTHOR", "COMMITTER"] {
        shell.env(format!("GIT_{role}_NAME"), "test").env(format!("GIT_{role}_EMAIL"), "test@test");
    }
    let output = shell.output().expect("sh");
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into()
}

/// Waits until files get later times than all existing ones.
pub(super) fn tick() {
    std::thread::sleep(std::time::Duration::from_nanos(2 * times::TICK as u64));
}

pub(super) fn write(dir: &Path, name: &str, content: impl AsRef<[u8]>) {
    let path = dir.join(name);
    fs::create_dir_all(path.parent().expect("parent")).expect(name);
    fs::write(path, content).expect(name);
}

pub(super) fn chmod(dir: &Path, name: &str, mode: u32) {
    fs::set_permissions(dir.join(name), Permissions::from_mode(mode)).expect(name);
}

pub(super) fn mtime(dir: &Path, name: &str) -> i64 {
    times::modified(&fs::metadata(dir.join(name)).expect(name))
}

pub(super) fn set_mtime(dir: &Path, name: &str, time: i64) {
    File::open(dir.join(name)).expect(name).set_modified(times::to_system(time)).expect(name);
}

/// The type, mode and content of everything below `dir`.
pub(super) fn snapshot(dir: &Path) -> BTreeMap<PathBuf, (Kind, u32, Vec<u8>)> {
    let entries = scan::workspace(dir).expect("scan").into_iter().map(|entry| {
        let path = as_path(&entry.path).to_path_buf();
        let content = (entry.kind == Kind::File).then(|| fs::read(dir.join(&path)).expect("read"));
        (path, (entry.kind, entry.mode, content.unwrap_or_default()))
    });
    entries.collect()
}

pub(super) fn notes(report: &Report) -> Vec<(&str, Reason)> {
    let notes = report.notes.iter().map(|note| (note.path.to_str().expect("UTF-8"), note.reason));
    notes.collect::<BTreeMap<_, _>>().into_iter().collect()
}
