//! Keeps the terminals of jobs in systemd's file descriptor store across a daemon restart.
//!
//! Closing the master of a terminal hangs it up, so systemd holds a copy. Descriptors that came
//! from users are never stored, because closing one could block systemd.

use crate::host::sys;
use sd_notify::NotifyState;
use std::os::fd::{BorrowedFd, OwnedFd};

const PREFIX: &str = "terminal-";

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

/// Takes the terminals that systemd has passed to this daemon, with their jobs. Call it only once.
pub(crate) fn take() -> Vec<(u32, OwnedFd)> {
    let kept = match sd_notify::listen_fds_with_names() {
        Ok(kept) => kept,
        Err(error) => {
            log::warn!("cannot recover the terminals of jobs from systemd: {error}");
            return Vec::new();
        }
    };
    let terminal = |(fd, name): (_, String)| {
        let fd = sys::take_fd(fd).ok()?;
        Some((name.strip_prefix(PREFIX)?.parse().ok()?, fd))
    };
    kept.filter_map(terminal).collect()
}
