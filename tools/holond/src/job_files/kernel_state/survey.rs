//! Finds the kernel state of a job. The module expects a copy of each file that is found here; see
//! `copied::is_unnamed` there.

use super::format::{at_most, Identity, Origin, State, Unnamed, FILES_MAX};
use super::rebuild::Place;
use super::system_v;
use crate::host::ipc::{self, Anchor, Kind};
use crate::job_files::blocked::{Blocked, Cause};
use crate::job_files::candidate::{link_to, pin, Candidate};
use crate::job_files::copy::Attributes;
use crate::job_files::links::{is_deleted, is_replaced};
use crate::job_files::stubs;
use anyhow::{ensure, Context, Result};
use ckpt::object::fs::DELETED_SUFFIX;
use holon_api::arg::Arg;
use nix::fcntl::{fcntl, FcntlArg};
use nix::sys::memfd::{memfd_create, MFdFlags};
use nix::sys::statfs::{self, fstatfs, FsType};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{self, File, Metadata, OpenOptions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirEntryExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use xattr::FileExt;

/// The module refuses or recreates the deleted files of these file systems.
const NOT_COPIED: [FsType; 5] = [
    statfs::NFS_SUPER_MAGIC,
    statfs::PROC_SUPER_MAGIC,
    statfs::SYSFS_MAGIC,
    statfs::CGROUP2_SUPER_MAGIC,
    statfs::HUGETLBFS_MAGIC,
];

/// A job's state, and each of its files opened for reading.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) state: State,
    pub(super) files: Vec<File>,
}

/// A file that the job has open or mapped.
struct Used {
    /// Without the kernel's suffix.
    path: PathBuf,
    pinned: File,
    /// It has a mapping whose open file is writable.
    may_be_stored_to: bool,
}

/// Unless the job `is_frozen`, this finds only what is worth copying ahead.
pub(super) fn of(job: &Candidate, is_frozen: bool) -> Result<Survey, Blocked> {
    let (place, links) = (Place::new(job.init.pid, &job.record.account), job.links_to(is_unnamed)?);
    let mut survey = place.and_then(|place| take(&place, &links, is_frozen)).map_err(|error| {
        Blocked::new(Cause::Job, error).fix("try again when the job has released that")
    })?;
    if !survey.files.is_empty() {
        let aliases = job.device.aliases(job.record.job);
        let aliases = aliases.map_err(|error| Blocked::new(Cause::Job, error))?;
        for file in &mut survey.state.files {
            file.shown = stubs::shown(&aliases, file.shown);
        }
    }
    Ok(survey)
}

/// Whether a frozen job is sure to have no state. This costs much less than a survey.
pub(super) fn is_empty(job: &Candidate, tables: &ipc::Tables) -> bool {
    job.links_to(is_unnamed).is_ok_and(|links| links.is_empty()) && tables.are_empty()
}

fn is_unnamed(path: &Path) -> bool {
    is_deleted(path) && !path.starts_with("/proc")
}

fn take(place: &Place, links: &[PathBuf], is_frozen: bool) -> Result<Survey> {
    let memory = File::from(memfd_create(c"holond", MFdFlags::MFD_CLOEXEC)?).metadata()?.dev();
    let (mut survey, mut attached, mut seen) = (Survey::default(), HashMap::new(), HashSet::new());
    for ((device, number, born_ns), used) in used_files(links)? {
        let name = used.path.as_os_str().as_bytes();
        let mut add = || {
            let file = open(&link_to(&used.pinned))?;
            if device == memory && name.starts_with(b"/SYSV") {
                attached.insert(i32::try_from(number)?, file);
                return Ok(());
            }
            ensure!(seen.insert((number, born_ns)), "another file has its number and birth time");
            let origin = match name.strip_prefix(b"/memfd:") {
                Some(name) if device == memory => memfd(name, &file, &used)?,
                None if device == memory => Origin::Anonymous,
                _ => deleted(place, &used.path, &file)?,
            };
            survey.add(origin, file)
        };
        add().with_context(|| format!("cannot copy {}", used.path.display()))?;
    }
    ipc::within(place.pid, || {
        for id in Kind::Segment.ids()? {
            let added = survey.add_segment(id, attached.remove(&id), is_frozen);
            added.with_context(|| format!("cannot copy the System V segment {id}"))?;
        }
        if is_frozen {
            survey.state.semaphores = system_v::semaphores()?;
            survey.state.queues = system_v::queues()?;
        }
        Ok(())
    })?;
    survey.state.check_limits().map(|()| survey)
}

impl Survey {
    fn add(&mut self, origin: Origin, file: File) -> Result<()> {
        let data = file.metadata()?;
        let has_own_attributes = matches!(origin, Origin::Deleted { .. } | Origin::Memfd { .. });
        let extended = if has_own_attributes { extended(&file)? } else { Vec::new() };
        self.state.files.push(Unnamed {
            identity: Identity { number: data.ino(), born_ns: born_ns(&data), origin },
            shown: [data.dev(), data.ino()],
            len: data.len(),
            mode: data.mode() & 0o7777,
            owner: (data.uid(), data.gid()),
            accessed: (data.atime(), data.atime_nsec()),
            modified: (data.mtime(), data.mtime_nsec()),
            extended,
        });
        self.files.push(file);
        Ok(())
    }

    fn add_segment(&mut self, id: i32, attached: Option<File>, is_frozen: bool) -> Result<()> {
        // A running job could count an attachment of the daemon.
        if attached.is_none() && !is_frozen {
            return Ok(());
        }
        let Some(origin) = system_v::segment(id)? else { return Ok(()) };
        self.add(origin, attached.map_or_else(|| open(&Anchor::segment(id, false)?.link()), Ok)?)
    }
}

/// By device, inode number and birth time.
fn used_files(links: &[PathBuf]) -> Result<BTreeMap<(u64, u64, u64), Used>> {
    let mut found = BTreeMap::new();
    for link in links {
        // While the job runs, the process or its file may be gone.
        let Some((path, pinned)) = pin(link, is_unnamed) else { continue };
        let Some(data) = pinned.metadata().ok().filter(Metadata::is_file) else { continue };
        // The mode of the link shows that of the open file.
        let is_written = !link.ends_with("exe")
            && fs::symlink_metadata(link).is_ok_and(|it| it.mode() & 0o200 != 0);
        if NOT_COPIED.contains(&fstatfs(&pinned)?.filesystem_type())
            || is_replaced(&path, &pinned) && !is_written
        {
            continue;
        }
        let name = path.as_os_str().as_bytes();
        let path = OsStr::from_bytes(name.strip_suffix(DELETED_SUFFIX).unwrap_or(name)).into();
        let used = Used { path, pinned, may_be_stored_to: false };
        let used = found.entry((data.dev(), data.ino(), born_ns(&data))).or_insert(used);
        used.may_be_stored_to |=
            is_written && link.parent().is_some_and(|it| it.ends_with("map_files"));
        at_most(found.len(), FILES_MAX, "deleted files and areas of shared memory")?;
    }
    Ok(found)
}

fn open(link: &Path) -> Result<File> {
    Ok(OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK | libc::O_NOATIME).open(link)?)
}

fn extended(file: &File) -> Result<Vec<(Arg, Vec<u8>)>> {
    // Not every file system supports them.
    let (names, mut all) = (file.list_xattr().into_iter().flatten(), Vec::new());
    for name in names.filter(|it| Attributes::is_users(it.as_bytes())) {
        all.extend(file.get_xattr(&name)?.map(|value| (name.as_os_str().into(), value)));
    }
    Ok(all)
}

fn born_ns(data: &Metadata) -> u64 {
    let age = data.created().ok().and_then(|it| it.duration_since(UNIX_EPOCH).ok());
    age.and_then(|it| it.as_nanos().try_into().ok()).unwrap_or(0)
}

fn memfd(name: &[u8], file: &File, used: &Used) -> Result<Origin> {
    let seals = fcntl(file, FcntlArg::F_GET_SEALS)?;
    let against_writes = seals & (libc::F_SEAL_FUTURE_WRITE | libc::F_SEAL_WRITE);
    ensure!(
        against_writes != libc::F_SEAL_FUTURE_WRITE || !used.may_be_stored_to,
        "F_SEAL_FUTURE_WRITE would keep the job from mapping it again"
    );
    Ok(Origin::Memfd { name: OsStr::from_bytes(name).into(), seals })
}

fn deleted(place: &Place, former: &Path, file: &File) -> Result<Origin> {
    let data = file.metadata()?;
    let inode = (data.dev(), data.ino());
    let search = |parent: &Path| {
        let mut entries = fs::read_dir(link_to(&place.open(parent).ok()?)).ok()?.flatten();
        let is_same = |data: Metadata| (data.dev(), data.ino()) == inode;
        let found = entries.find(|it| it.ino() == inode.1 && it.metadata().is_ok_and(is_same))?;
        Some(Origin::Linked { path: parent.join(found.file_name()).as_os_str().into() })
    };
    if let Some(linked) = former.parent().filter(|_| data.nlink() != 0).and_then(search) {
        return Ok(linked);
    }
    // The running job may have removed the other name during the search.
    ensure!(file.metadata()?.nlink() == 0, "it was deleted, but has a name in another directory");
    Ok(Origin::Deleted { path: former.as_os_str().into() })
}
