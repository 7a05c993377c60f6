//! A job that is about to be moved or saved, and the files that its processes use.

use super::blocked::{Blocked, Cause};
use super::links::{self, Link, SharedNames};
use super::ordinary::environments::Environments;
use super::ordinary::plan::Plan;
use crate::cluster::record::JobRecord;
use crate::host::cgroup;
use crate::host::mounts::NfsMount;
use crate::init::portable::below;
use crate::init::software::Software;
use crate::job::init_handle::InitHandle;
use crate::kernel::{relocation, Device};
use holon_uapi::proc::CAUSE_IN_GROUP;
use std::collections::HashSet;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::{fs, io};

/// A job of this home that is allowed to move.
pub(crate) struct Candidate {
    pub(crate) record: JobRecord,
    pub(crate) init: Arc<InitHandle>,
    pub(crate) device: Arc<Device>,
    pub(crate) nfs: Vec<NfsMount>,
    /// What it sees read-only. [`super::software::needs`] adds what it takes along of that.
    pub(crate) software: Software,
    /// The further software of an ordinary job.
    pub(crate) environments: Environments,
    /// Whether it is being saved in a file, which has its places as carried directories.
    pub(crate) is_exported: bool,
    /// What it takes along, if it is an ordinary job that leaves with its files.
    pub(crate) plan: Option<Plan>,
    /// The result of [`Self::links`], once it is frozen for the last time.
    pub(crate) frozen_links: OnceLock<Vec<Link>>,
    /// The result of [`crate::transfer::ports::used_elsewhere`], if its home is to move.
    pub(crate) remote_sockets: HashSet<u64>,
    /// The result of [`super::ordinary::writers::written_elsewhere`], if it has a plan.
    pub(crate) written_elsewhere: Vec<PathBuf>,
    /// The result of [`super::ordinary::writers::written_by`], likewise.
    pub(crate) written: Vec<PathBuf>,
    /// The other members of its group, if it stands for the files of all. Their processes then
    /// count as its own.
    pub(crate) companions: Vec<Candidate>,
    /// Whether it moves with a group, so that another candidate stands for its files.
    pub(crate) is_member: bool,
}

impl Candidate {
    /// The job's root directory.
    pub(crate) fn root(&self) -> PathBuf {
        format!("/proc/{}/root", self.init.pid).into()
    }

    /// What the module is told about a move of its home.
    pub(crate) fn cause(&self) -> u32 {
        let cause = relocation::cause(self.record.copies_files(), self.record.reset_connections);
        cause | if self.is_member { CAUSE_IN_GROUP } else { 0 }
    }

    /// The links in `/proc` to the files and directories that the job's processes use.
    pub(crate) fn links(&self) -> Result<Vec<PathBuf>, Blocked> {
        self.links_to(|_| true)
    }

    /// Like [`Self::links`], but without those that are known to lead to no wanted path.
    pub(super) fn links_to(
        &self,
        is_wanted: impl Fn(&Path) -> bool,
    ) -> Result<Vec<PathBuf>, Blocked> {
        Ok(self.described_links_to(is_wanted)?.into_iter().map(|link| link.path).collect())
    }

    /// The same, with their targets if the job is frozen for the last time.
    pub(super) fn described_links_to(
        &self,
        is_wanted: impl Fn(&Path) -> bool,
    ) -> Result<Vec<Link>, Blocked> {
        let Some(links) = self.frozen_links.get() else {
            let all = links::of_processes(self.pids()?);
            return Ok(all.into_iter().map(|path| Link { path, target: None }).collect());
        };
        Ok(links.iter().filter(|it| it.target.as_deref().is_none_or(&is_wanted)).cloned().collect())
    }

    /// The host PIDs of its processes on this node, without the init.
    pub(crate) fn pids(&self) -> Result<impl Iterator<Item = i32> + '_, Blocked> {
        let mut all = Vec::new();
        for Self { init, .. } in self.with_companions() {
            let own =
                cgroup::processes(init.instance).map_err(|it| Blocked::new(Cause::Job, it))?;
            all.extend(own.into_iter().filter(|pid| *pid != init.pid));
        }
        Ok(all.into_iter())
    }

    pub(super) fn with_companions(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.companions)
    }

    /// The directories that it carries, or is about to.
    pub(super) fn carried_paths(&self) -> Vec<PathBuf> {
        match &self.plan {
            Some(plan) => plan.directories.clone(),
            None => self.record.carried.iter().map(|it| it.path().into()).collect(),
        }
    }

    pub(crate) fn shared_names(&self) -> Result<SharedNames, Blocked> {
        let originals = self.record.carried.iter().filter(|it| it.copy_on.is_none());
        let planned = self.plan.iter().flat_map(|it| &it.directories).map(PathBuf::as_path);
        let tops: Vec<&Path> = originals.map(|it| it.path()).chain(planned).collect();
        Ok(SharedNames::below(&tops, if tops.is_empty() { Vec::new() } else { self.links()? }))
    }

    /// Lists the links for the last time. The job stays frozen for as long as they are used.
    pub(crate) fn freeze_links(&self) -> Result<(), Blocked> {
        self.freeze_links_with(links::of_mappings)
    }

    /// The same, with a function that has the result of [`links::of_mappings`].
    pub(crate) fn freeze_links_with(
        &self,
        of_mappings: impl FnOnce(&[i32]) -> io::Result<Vec<Link>>,
    ) -> Result<(), Blocked> {
        let pids = Vec::from_iter(self.pids()?);
        let failed = |error: io::Error| {
            Blocked::new(Cause::Job, format!("cannot list the files that it uses: {error}"))
        };
        let (mapped, others) = (of_mappings(&pids), links::of_others(&pids));
        let links = mapped.map_err(failed)?.into_iter().chain(others.map_err(failed)?);
        self.frozen_links.get_or_init(|| links.map(Link::resolved).collect());
        Ok(())
    }

    /// Forgets the NFS mounts in which it has no file open, and returns whether there were any.
    pub(crate) fn drop_unused_nfs(&mut self) -> Result<bool, Blocked> {
        let used: Vec<_> = self.links()?.iter().flat_map(fs::read_link).collect();
        let count = self.nfs.len();
        self.nfs.retain(|it| used.iter().any(|path| path.starts_with(it.path())));
        Ok(self.nfs.len() != count)
    }

    /// Sends this node's modified pages of the job's NFS mounts to their servers. A store through a
    /// mapping leaves such pages behind without an open file. The module reports the errors of the
    /// files that are open; those of other files would not reach the job at home either.
    pub(crate) fn write_back(&self) {
        for mount in self.nfs.iter().filter(|it| !it.is_read_only()) {
            match fs::File::open(below(&self.root(), mount.path())) {
                Ok(top) => drop(nix::unistd::syncfs(top)),
                // The server may deny root access to the directory.
                Err(_) => return nix::unistd::sync(),
            }
        }
    }
}

/// Opens the file behind a link in `/proc` with `O_PATH`, if it has a wanted path. The link is
/// resolved only once, because its process could make it refer to a FIFO between two steps.
pub(super) fn pin(link: &Path, is_wanted: impl Fn(&Path) -> bool) -> Option<(PathBuf, fs::File)> {
    fs::read_link(link).ok().filter(|path| is_wanted(path))?;
    let file = fs::OpenOptions::new().read(true).custom_flags(libc::O_PATH).open(link).ok()?;
    let path = fs::read_link(link_to(&file)).ok().filter(|path| is_wanted(path))?;
    Some((path, file))
}

/// A path that leads to an open file.
pub(super) fn link_to(file: &fs::File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Opens a pinned file for reading, if it is a regular one.
pub(crate) fn open_regular(pinned: &fs::File) -> io::Result<fs::File> {
    if !pinned.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    fs::OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(link_to(pinned))
}
