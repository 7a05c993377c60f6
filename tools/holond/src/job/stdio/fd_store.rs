//! Keeps the terminals of jobs, the watch on their files and the descriptors for their syncs in
//! systemd's file descriptor store across a daemon restart.
//!
//! Closing the master of a terminal hangs it up, so systemd holds a copy. Descriptors that came
//! from users are never stored, because closing one could block systemd.

use crate::host::sys;
use parking_lot::Mutex;
use sd_notify::NotifyState;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::LazyLock;

const PREFIX: &str = "terminal-";
const WATCH: &str = "mount-writes";
/// The group of release 0.3.0, which watches whole file systems.
const FORMER_WATCH: &str = "writes";
const WITNESS: &str = "sync-";

fn name(job: u32) -> String {
    format!("{PREFIX}{job}")
}

/// Stores a job's terminal.
pub(crate) fn keep(job: u32, terminal: BorrowedFd<'_>) {
    let name = name(job);
    // Without `FDPOLL=0`, systemd would drop a terminal that has hung up, with its unread output.
    let state = [NotifyState::FdStore, NotifyState::FdName(&name), NotifyState::Custom("FDPOLL=0")];
    if let Err(error) = sd_notify::notify_with_fds(&state, &[terminal]) {
        log::warn!(
            "job {job}: cannot store its terminal with systemd: {error}; restarting holond will \
             hang it up"
        );
    }
}

/// Removes a job's terminal from the store.
pub(crate) fn forget(job: u32) {
    let name = name(job);
    let state = [NotifyState::FdStoreRemove, NotifyState::FdName(&name)];
    if let Err(error) = sd_notify::notify(&state) {
        log::warn!("job {job}: cannot remove its terminal from systemd's store: {error}");
    }
}

/// Stores the fanotify group that records the writes of jobs. Its events queue up during a restart.
pub(crate) fn keep_watch(group: BorrowedFd<'_>) {
    let state = [NotifyState::FdStore, NotifyState::FdName(WATCH), NotifyState::Custom("FDPOLL=0")];
    if let Err(error) = sd_notify::notify_with_fds(&state, &[group]) {
        log::warn!("cannot store the watch on the files of jobs with systemd: {error}");
    }
}

/// Removes that group from the store.
pub(crate) fn forget_watch() {
    forget_group(WATCH);
}

fn forget_group(name: &str) {
    if let Err(error) = sd_notify::notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(name)])
    {
        log::warn!("cannot remove the watch on the files of jobs from systemd's store: {error}");
    }
}

/// Stores a descriptor of a local disk, which learns of the write errors during a restart too.
pub(crate) fn keep_witness(job: u32, device: u64, witness: BorrowedFd<'_>) {
    let name = format!("{WITNESS}{job}-{device}");
    let state = [NotifyState::FdStore, NotifyState::FdName(&name), NotifyState::Custom("FDPOLL=0")];
    if let Err(error) = sd_notify::notify_with_fds(&state, &[witness]) {
        log::warn!("job {job}: cannot store the descriptor for its syncs with systemd: {error}");
    }
}

/// Removes that descriptor from the store.
pub(crate) fn forget_witness(job: u32, device: u64) {
    let name = format!("{WITNESS}{job}-{device}");
    if let Err(error) = sd_notify::notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(&name)])
    {
        log::warn!("job {job}: cannot remove a descriptor from systemd's store: {error}");
    }
}

/// What systemd has passed to this daemon, and nobody has taken yet.
static PASSED: LazyLock<Mutex<Vec<(String, OwnedFd)>>> = LazyLock::new(|| {
    let all = sd_notify::listen_fds_with_names()
        .inspect_err(|error| log::warn!("cannot recover descriptors from systemd: {error}"));
    let own = |(fd, name): (_, String)| Some((name, sys::take_fd(fd).ok()?));
    Mutex::new(all.into_iter().flatten().filter_map(own).collect())
});

/// Takes the terminals that systemd has passed to this daemon, with their jobs.
pub(crate) fn take() -> Vec<(u32, OwnedFd)> {
    let terminal = |(name, fd): (String, _)| Some((name.strip_prefix(PREFIX)?.parse().ok()?, fd));
    PASSED
        .lock()
        .extract_if(.., |(name, _)| name != WATCH && !name.starts_with(WITNESS))
        .filter_map(terminal)
        .collect()
}

/// Takes the descriptors that [`keep_witness`] has stored, with their jobs and devices.
pub(crate) fn take_witnesses() -> Vec<(u32, u64, OwnedFd)> {
    let witness = |(name, fd): (String, _)| {
        let (job, device) = name.strip_prefix(WITNESS)?.split_once('-')?;
        Some((job.parse().ok()?, device.parse().ok()?, fd))
    };
    PASSED
        .lock()
        .extract_if(.., |(name, _)| name.starts_with(WITNESS))
        .filter_map(witness)
        .collect()
}

/// Takes the group that [`keep_watch`] has stored.
pub(crate) fn take_watch() -> Option<OwnedFd> {
    forget_group(FORMER_WATCH);
    PASSED.lock().extract_if(.., |(name, _)| name == WATCH).last().map(|(_, fd)| fd)
}
