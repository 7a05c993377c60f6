//! The descriptors that each job holds, and the mounts that they belong to.

use crate::cluster::record::JobRecord;
use crate::host::{mounts, rights};
use crate::init::carried::{CarriedMount, Source};
use crate::job::stdio::fd_store;
use anyhow::{bail, Result};
use holon_filetree::discard::{Receipt, Witness};
use parking_lot::Mutex;
use rustix::fs::{statx, AtFlags, StatxFlags};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The rest of systemd's store is left to terminals.
const STORED_MAX: usize = 1024;

/// The number of a superblock. That from `stat` differs between the subvolumes of Btrfs.
pub(super) type Device = u64;

pub(super) struct Mount {
    id: u64,
    pub(super) point: PathBuf,
    pub(super) device: Device,
    /// `sync` would report no errors, and a file server may never reply.
    pub(super) is_disk: bool,
}

pub(super) fn mounts() -> Vec<Mount> {
    let mount = |it: procfs::process::MountInfo| {
        let (major, minor) = it.majmin.split_once(':')?;
        let is_block = it.mount_source.as_ref().is_some_and(|it| it.starts_with("/dev/"));
        Some(Mount {
            id: it.mnt_id.try_into().ok()?,
            point: mounts::unescape(&it.mount_point.to_string_lossy()).into(),
            device: libc::makedev(major.parse().ok()?, minor.parse().ok()?),
            is_disk: is_block && !it.fs_type.starts_with("fuse"),
        })
    };
    mounts::table_of("self").into_iter().flatten().filter_map(mount).collect()
}

/// The mount that has a path without symbolic links. This asks no file system.
pub(super) fn mount_of<'a>(all: &'a [Mount], path: &Path) -> Option<&'a Mount> {
    let above = all.iter().filter(|it| path.starts_with(&it.point));
    above.max_by_key(|it| it.point.as_os_str().len())
}

impl Mount {
    pub(super) fn open(&self) -> Option<File> {
        File::options().read(true).custom_flags(libc::O_DIRECTORY).open(&self.point).ok()
    }
}

fn device_of(all: &[Mount], file: &File) -> Result<Device> {
    let found = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID)?;
    let mount = all.iter().find(|it| it.id == found.stx_mnt_id);
    Ok(mount.map_or(libc::makedev(found.stx_dev_major, found.stx_dev_minor), |it| it.device))
}

#[derive(Default)]
pub(super) struct Held {
    witnesses: BTreeMap<Device, Arc<Witness>>,
    /// Those that systemd keeps across a restart of the daemon.
    stored: BTreeSet<Device>,
    /// The errors that the sync of another job has taken while this one had no descriptor there.
    missed: BTreeMap<Device, String>,
    /// Set from the last sync of a lost run until another run begins.
    is_releasing: bool,
}

/// The descriptors of the jobs whose home this node is.
#[derive(Default)]
pub(crate) struct Witnesses(pub(super) Mutex<BTreeMap<u32, Held>>);

impl Witnesses {
    /// The job's witness on the file system of `file`, which becomes that if there is none.
    pub(super) fn hold(
        &self,
        job: u32,
        all: &[Mount],
        file: File,
    ) -> Result<(Device, Arc<Witness>)> {
        let (device, mut jobs) = (device_of(all, &file)?, self.0.lock());
        let witnesses = &mut jobs.entry(job).or_default().witnesses;
        Ok((device, witnesses.entry(device).or_insert_with(|| Witness::new(file).into()).clone()))
    }

    pub(super) fn held(&self, job: u32) -> BTreeMap<Device, Arc<Witness>> {
        self.0.lock().get(&job).map(|it| it.witnesses.clone()).unwrap_or_default()
    }

    /// Must be called before a run can write here. It has these mounts, or else all of the disk.
    pub(crate) fn begin(&self, record: &JobRecord, carried: Option<&[CarriedMount]>) {
        // A lender checks the disks of its tenants itself.
        let may_leave = record.has_log || !record.checkpoints.is_unused();
        let is_wanted = carried.map_or(may_leave, |it| !it.is_empty());
        if !is_wanted || record.account.is_tenant || record.is_service() {
            return;
        }
        let all = mounts();
        let open = |mount: &CarriedMount| match &mount.source {
            Source::Original(user) => rights::open_directory(user, mount.path()).ok(),
            Source::Copy(path) => File::open(path).ok(),
        };
        let disk = |path: &str| mount_of(&all, path.as_ref()).filter(|it| it.is_disk)?.open();
        let files: Vec<File> = match carried {
            Some(carried) => carried.iter().filter_map(open).collect(),
            None => ["/", &record.account.home].into_iter().filter_map(disk).collect(),
        };
        self.0.lock().entry(record.job).or_default().is_releasing = false;
        for error in files.into_iter().filter_map(|it| self.hold(record.job, &all, it).err()) {
            log::warn!("job {}: {error:#}", record.job);
        }
    }

    pub(super) fn sync_with(&self, job: u32, device: Device, witness: &Witness) -> Result<Receipt> {
        let (synced, mut jobs) = (witness.sync(), self.0.lock());
        if let Err(error) = &synced {
            for other in jobs.values_mut().filter(|it| !it.witnesses.contains_key(&device)) {
                other.missed.entry(device).or_insert_with(|| error.to_string());
            }
        }
        if let Some(why) = jobs.get(&job).and_then(|it| it.missed.get(&device)) {
            bail!("{why}");
        }
        Ok(synced?)
    }

    /// Syncs what a job has written on the file system of `directory`.
    pub(crate) fn sync(&self, job: u32, directory: File) -> Result<Receipt> {
        let (device, witness) = self.hold(job, &mounts(), directory)?;
        self.sync_with(job, device, &witness)
    }

    /// Drops a job's descriptors, and with them the errors that they have seen.
    pub(crate) fn forget(&self, job: u32) {
        self.forget_if(job, |_| true);
    }

    fn forget_if(&self, job: u32, is_due: impl Fn(&Held) -> bool) {
        let mut jobs = self.0.lock();
        let held = jobs.get(&job).is_some_and(is_due).then(|| jobs.remove(&job)).flatten();
        drop(jobs);
        held.iter().flat_map(|it| &it.stored).for_each(|it| fd_store::forget_witness(job, *it));
    }

    /// Returns a job's descriptors for their last sync, unless that has begun already.
    pub(super) fn begin_release(&self, job: u32) -> Option<BTreeMap<Device, Arc<Witness>>> {
        let mut jobs = self.0.lock();
        let held = jobs.get_mut(&job)?;
        (!std::mem::replace(&mut held.is_releasing, true)).then(|| held.witnesses.clone())
    }

    /// Drops them, unless another run has begun here meanwhile.
    pub(super) fn end_release(&self, job: u32) {
        self.forget_if(job, |it| it.is_releasing);
    }

    /// Takes over the descriptors of an earlier daemon.
    pub(crate) fn adopt(&self, all: Vec<(u32, Device, OwnedFd)>) {
        let mut jobs = self.0.lock();
        for (job, device, fd) in all {
            let held = jobs.entry(job).or_default();
            held.witnesses.insert(device, Witness::new(fd.into()).into());
            held.stored.insert(device);
        }
    }

    /// What systemd would pass to the next daemon.
    #[cfg(test)]
    pub(crate) fn descriptors(&self) -> Vec<(u32, Device, OwnedFd)> {
        let mut all = Vec::new();
        for (job, held) in self.0.lock().iter() {
            let copy = |it: &Witness| it.as_fd().try_clone_to_owned().expect("duplicated");
            all.extend(held.witnesses.iter().map(|(device, it)| (*job, *device, copy(it))));
        }
        all
    }

    /// Gives systemd the new descriptors of disks. Most short jobs are over before that.
    pub(super) fn store(&self) {
        let mut jobs = self.0.lock();
        let all = LazyCell::new(mounts);
        // Closing a descriptor of a file server could block systemd.
        let is_on_disk = |device| all.iter().any(|it| it.device == device && it.is_disk);
        let mut count: usize = jobs.values().map(|it| it.stored.len()).sum();
        for (job, Held { witnesses, stored, .. }) in jobs.iter_mut() {
            for (device, witness) in witnesses.iter() {
                if count < STORED_MAX && !stored.contains(device) && is_on_disk(*device) {
                    fd_store::keep_witness(*job, *device, witness.as_fd());
                    count += usize::from(stored.insert(*device));
                }
            }
        }
    }
}
