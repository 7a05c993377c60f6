//! Lists the mounts of each kind of job on this node. `view/steps.txt` shows the results.
//!
//! The order matters: a mount covers earlier ones, and the inodes of a store must get the same
//! numbers on every home, whichever release it runs.

use super::carried::{self, CarriedMount};
use super::plan::Condition::{JobHasDirectory, JobHasEntry, NodeForbidsPrograms, NodeHasDirectory};
use super::plan::Step::{self, *};
use super::plan::{Plan, NONE};
use super::portable::{below, Store, CONFIGURATION, MOUNT_TABLE, PRIVATE, SCRATCH, SERVICES};
use super::portable::{STAGING, SYSTEM, WRITABLE_ROOT};
use super::proto::{Displaced, InitConfig, Portable, View};
use super::sandbox::{HIDDEN, SHOWN};
use super::scratch::{self, Scratch};
use super::software::{self, Source, DESCRIPTION};
use crate::host::mounts::NfsMount;
use crate::host::users::Account;
use crate::kernel::Device;
use anyhow::{ensure, Context, Result};
use ckpt::object::fs::COPIES_DIR;
use holon_api::service::overlap;
use holon_uapi::file::FS_TYPE;
use nix::mount::{mount, MsFlags};
use std::path::{Path, PathBuf};

/// Where the new root is mounted before it becomes the root; `holond` makes the directory.
pub(crate) const STAGE: &str = "/run/holon/view";

const SYSTEM_VIEW_TYPE: &str = "holonsys";
const STATELESS_DEVICES: [&str; 5] = ["null", "zero", "full", "random", "urandom"];
const DEVICE_LINKS: [(&str, &str); 5] = [
    ("/dev/ptmx", "pts/ptmx"),
    ("/dev/fd", "/proc/self/fd"),
    ("/dev/stdin", "/proc/self/fd/0"),
    ("/dev/stdout", "/proc/self/fd/1"),
    ("/dev/stderr", "/proc/self/fd/2"),
];

const UNPRIVILEGED: MsFlags = MsFlags::MS_NOSUID.union(MsFlags::MS_NODEV);
const INERT: MsFlags = UNPRIVILEGED.union(MsFlags::MS_NOEXEC);

/// Builds the view in the caller's own mount namespace.
pub(super) fn build(config: &InitConfig, device: Option<&Device>) -> Result<()> {
    // Later mounts of the host propagate into the job, but the job's mounts do not propagate out.
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)
        .context("cannot make the job's mounts slaves of the host's")?;
    let (view, job) = (&config.view, config.instance.job);
    if let (View::Own | View::Served, Some((it, account))) = (view, &config.workspace) {
        super::workspace::build(Path::new(STAGE), it, account)?;
    }
    plan(view, config.sandboxed.as_ref(), config.home, job)?.execute()?;
    match (view, device) {
        (View::Own | View::Displaced(_) | View::Tree, _) | (_, None) => Ok(()),
        (_, Some(it)) => it.tree_serve(job).context("cannot start the holonfs server for the job"),
    }
}

fn plan<'a>(view: &'a View, sandbox: Option<&'a Account>, home: u32, job: u32) -> Result<Plan<'a>> {
    let mut plan = Plan::new(Path::new(STAGE));
    match view {
        // The job sees the node's own root, with a `/proc` for its PID namespace.
        View::Own | View::Served | View::Returned(_) | View::CarriedBack(_) => {
            plan.root = Path::new("/");
            plan.at("/proc", [new("proc", INERT, "")]);
        }
        View::Tree => plan.remote(home, job),
        View::Portable(it) => plan.portable(it, sandbox)?,
        View::Displaced(it) => plan.displaced(it),
    }
    Ok(plan)
}

fn new<'a>(kind: &'static str, flags: MsFlags, options: &'static str) -> Step<'a> {
    Mount(kind.into(), kind, flags, options)
}

fn bind<'a>(source: impl Into<PathBuf>) -> Step<'a> {
    Attach(source.into(), MsFlags::MS_BIND)
}

fn bind_all<'a>(source: impl Into<PathBuf>) -> Step<'a> {
    Attach(source.into(), MsFlags::MS_BIND | MsFlags::MS_REC)
}

/// This clears the other flags of a bind mount, such as a `noexec` of its source.
fn only<'a>(flags: MsFlags) -> Step<'a> {
    Change(MsFlags::MS_REMOUNT | MsFlags::MS_BIND | flags, "")
}

impl<'a> Plan<'a> {
    /// Away from its home, a job's root is a holonfs mount of the home's.
    fn remote(&mut self, home: u32, job: u32) {
        // Set-ID programs gain their privileges only at home.
        self.at("/", [Mount(format!("{home}:{job}").into(), FS_TYPE, MsFlags::MS_NOSUID, "")]);
        // The system view goes between the home's directory and this node's mount, and uses both.
        for path in ["/proc", "/sys"] {
            self.at(path, [Mount(below(self.root, path), SYSTEM_VIEW_TYPE, INERT, "")]);
        }
        self.at("/proc", [new("proc", INERT, "")]);
        self.at("/sys", [bind_all("/sys")]);
        // holonfs would open the same drivers, but only after asking the home.
        for path in STATELESS_DEVICES.map(|name| Path::new("/dev").join(name)) {
            self.at(&path, [bind(&path)]);
        }
        self.at("/", [Enter]);
    }

    /// The daemon fills this root with placeholders. The module holds back every path lookup of the
    /// job, so only the restore helpers see that everything else is missing. It recognizes a
    /// placeholder by its mount, so the files that the job may go on using have their own mounts.
    fn displaced(&mut self, job: &'a Displaced) {
        // The job maps the copies of its programs.
        self.at("/", [Umask(0o022), bind_all(&job.placeholders), only(UNPRIVILEGED)]);
        ["/proc", "/dev"].into_iter().for_each(|path| self.at(path, [Directory]));
        self.at("/proc", [new("proc", INERT, "")]);
        self.standard_devices();
        job.nfs.iter().for_each(|nfs| self.nfs(nfs, true));
        self.enter_with_log(&job.log);
    }

    /// This root has only what another home can provide too. It is a read-only tmpfs, so a job that
    /// tries to store data on its home's disk gets an error instead of losing that data later.
    fn portable(&mut self, job: &'a Portable, sandbox: Option<&'a Account>) -> Result<()> {
        self.at("/", [Umask(0o022), new("tmpfs", UNPRIVILEGED, "mode=755,size=16m")]);
        for path in ["/proc", "/sys", "/dev", "/run", "/var"] {
            self.at(path, [Directory]);
        }
        self.at(PRIVATE, [Directory, Mode(0o700)]);
        self.at(WRITABLE_ROOT, [Directory, bind_all(self.root)]);
        self.at(DESCRIPTION, [Describe(&job.software)]);
        self.system(job, sandbox.is_some());
        self.at("/var/run", [Link("/run")]);
        self.at("/dev/log", [Link("/run/systemd/journal/dev-log")]);
        self.temporary(job, sandbox.is_some_and(|it| it.is_tenant))?;
        self.etc(job, sandbox);
        if let Some(copies) = &job.copies {
            // The job maps these files.
            let flags = UNPRIVILEGED | MsFlags::MS_RDONLY;
            self.at(COPIES_DIR, [Directory, bind_all(copies), only(flags)]);
        }
        let is_on_nfs =
            |it: &&CarriedMount| job.nfs.iter().any(|nfs| it.path().starts_with(nfs.path()));
        let (inner, outer): (Vec<_>, Vec<_>) = job.carried.iter().partition(is_on_nfs);
        outer.iter().for_each(|it| self.at(it.path(), [Carried(it)]));
        // A copy is still empty, and has no mount points.
        let is_shown = |nfs: &&NfsMount| !outer.iter().any(|it| nfs.path().starts_with(it.path()));
        job.nfs.iter().filter(is_shown).for_each(|nfs| self.nfs(nfs, job.arrival.is_some()));
        inner.iter().for_each(|it| self.at(it.path(), [Carried(it)]));
        self.places(job);
        self.enter_with_log(&job.log);
        // After a move, `sudo` and `su` would trust a copy of `/etc` that may be out of date. The
        // flag of a process could not be cleared if the job returns.
        let no_set_id = if job.will_return { NoSuidRecursive } else { NoNewPrivileges };
        self.at("/", [Change(MsFlags::MS_REC | MsFlags::MS_PRIVATE, ""), no_set_id, ReadOnly]);
        self.at(MOUNT_TABLE, [SaveMountTable]);
        Ok(())
    }

    /// An environment in the original of a carried directory is there already, and stays writable.
    fn places(&mut self, job: &'a Portable) {
        let is_original = |it: &&CarriedMount| matches!(it.source, carried::Source::Original(_));
        let is_there = |place: &software::Place| {
            let mut originals = job.carried.iter().filter(is_original);
            place.source == Source::Own && originals.any(|it| place.path().starts_with(it.path()))
        };
        for place in job.software.present().filter(|it| !is_there(it)) {
            self.at(place.path(), Vec::from_iter(job.user.iter().map(|user| Place(place, user))));
        }
    }

    fn system(&mut self, job: &'a Portable, is_sandboxed: bool) {
        self.at("/proc", [new("proc", INERT, "")]);
        if !is_sandboxed {
            self.at("/sys", [bind_all("/sys")]);
        }
        self.devices();
        let tree = match job.software.installation.as_ref().map(|it| &it.source) {
            Some(Source::Stored(tree)) => Some(tree),
            _ => None,
        };
        let unsandboxed = [&SYSTEM[..], &SERVICES].concat();
        for path in if is_sandboxed { &SHOWN[..] } else { &unsandboxed } {
            match tree.filter(|_| SYSTEM.contains(path)) {
                Some(tree) => self.at(path, [Installed(tree)]),
                None if is_sandboxed => {
                    let steps = vec![Directories, bind(path), ReadOnly, NoSuidRecursive];
                    self.at(path, [NodeLink, If(NodeHasDirectory, steps)]);
                }
                None => self.share(path),
            }
        }
        if !is_sandboxed {
            return;
        }
        for path in HIDDEN {
            let empty = new("tmpfs", MsFlags::MS_RDONLY | MsFlags::MS_NODEV, "mode=755");
            self.at(path, [If(JobHasDirectory, vec![empty])]);
        }
        // This lists the names of the account's keys.
        self.at("/proc/keys", [If(JobHasEntry, vec![bind("/dev/null")])]);
    }

    /// Gives the job a directory or a symbolic link of this node, if it exists.
    fn share(&mut self, path: &str) {
        let steps = vec![Directories, bind_all(path), ReadOnlyRecursive];
        self.at(path, [NodeLink, If(NodeHasDirectory, steps)]);
    }

    fn devices(&mut self) {
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
        self.at("/dev", [new("tmpfs", flags, "mode=755,size=64k")]);
        self.standard_devices();
        DEVICE_LINKS.into_iter().for_each(|(path, target)| self.at(path, [Link(target)]));
        self.at("/dev/shm", [Directory]);
        let options = "newinstance,ptmxmode=0666,mode=620,gid=5";
        self.at("/dev/pts", [Directory, new("devpts", flags, options)]);
        self.at("/dev/mqueue", [Directory, new("mqueue", flags, "")]);
    }

    fn standard_devices(&mut self) {
        for name in STATELESS_DEVICES.into_iter().chain(["tty"]) {
            let path = Path::new("/dev").join(name);
            self.at(&path, [File, bind(&path)]);
        }
    }

    /// No NFS or carried directory may be mounted yet, because users control their content.
    fn temporary(&mut self, job: &'a Portable, is_tenant: bool) -> Result<()> {
        for path in &job.scratch.paths {
            let is_free = !job.nfs.iter().any(|nfs| overlap(path, &nfs.path()));
            ensure!(is_free, "the scratch directory {} overlaps an NFS mount", path.display());
        }
        let places = Vec::from_iter(job.software.places.iter().map(|it| it.path()));
        self.store(&SCRATCH, 0o1777, (&job.carried, &places), &job.scratch);
        if is_tenant {
            // Its memory limit bounds the tmpfs. A full one would shorten a write or fail a page
            // fault without a trace.
            self.at(SCRATCH.path, [Change(MsFlags::MS_REMOUNT | UNPRIVILEGED, "size=100%")]);
        } else {
            for (_, place) in SCRATCH.directories {
                self.at(place, [If(NodeForbidsPrograms, vec![only(INERT)])]);
            }
        }
        Ok(())
    }

    fn etc(&mut self, job: &Portable, sandbox: Option<&'a Account>) {
        if job.arrival.is_some() && !job.has_node_etc {
            match &job.shared_etc {
                Some(detached) => {
                    let top = CONFIGURATION.path;
                    self.at(top, [Directory, Attach(detached.into(), MsFlags::MS_MOVE)]);
                    for (name, place) in CONFIGURATION.directories {
                        self.at(place, [Directories, bind_all(below(self.root, top).join(name))]);
                    }
                }
                None => self.store(&CONFIGURATION, 0o755, (&[], &[]), &Scratch::default()),
            }
            self.at("/etc", [ReadOnly]);
        } else if let Some(account) = sandbox {
            // It has no mounts below it, so a checkpoint or a move can copy it.
            let empty = new("tmpfs", UNPRIVILEGED, "mode=755");
            self.at("/etc", [Directory, empty, SandboxEtc(account), ReadOnly]);
        } else {
            self.share("/etc");
        }
    }

    fn store(
        &mut self,
        store: &Store,
        mode: u32,
        (carried, places): (&'a [CarriedMount], &[&Path]),
        scratch: &Scratch,
    ) {
        let top = Path::new(store.path);
        self.at(top, [Directory, new("tmpfs", UNPRIVILEGED, "mode=700")]);
        for (name, place) in store.directories {
            self.at(top.join(name), [Directory, Mode(mode)]);
            self.at(place, [Directories, bind_all(below(self.root, top.join(name)))]);
            for inside in carried.iter().filter(|it| it.path().starts_with(place)) {
                self.at(inside.path(), [CarriedPoint(inside)]);
            }
            let is_carried = |path: &Path| carried.iter().any(|it| path.starts_with(it.path()));
            for inside in places.iter().filter(|it| it.starts_with(place) && !is_carried(it)) {
                self.at(inside, [PlacePoint]);
            }
        }
        scratch.paths.iter().chain(&scratch.mount_points).for_each(|it| self.at(it, [Directories]));
        for (index, path) in scratch.paths.iter().enumerate() {
            let directory = Path::new(scratch::PARENT).join(index.to_string());
            self.at(&directory, [Directories, Owner(scratch.uid, scratch.gid)]);
            self.at(path, [bind_all(below(self.root, directory))]);
        }
        if store.path == SCRATCH.path {
            self.at(MOUNT_TABLE, [File]);
        }
        self.at(top.join(STAGING), [Directory]);
    }

    fn nfs(&mut self, nfs: &'a NfsMount, is_arrival: bool) {
        self.at(nfs.path(), [if is_arrival { FreshNfs(nfs) } else { Nfs(nfs) }]);
        if nfs.is_read_only() {
            self.at(nfs.path(), [ReadOnly]);
        }
    }

    /// After a move, the job's processes reopen their log by its path.
    fn enter_with_log(&mut self, log: &Path) {
        self.at(log, [LogFile, bind_all(log)]);
        self.at("/", [Enter]);
    }
}

#[cfg(test)]
pub(crate) mod tests;
