//! Keeps a logout from deleting the files of a user's jobs.
//!
//! After a user's last session, systemd-logind deletes `/run/user/UID` and the user's files in
//! `/dev/shm`. Jobs belong to no session, so `holon-session@UID.service` holds one for them. It
//! runs only while the user has a marker file, which also outlives a restart of the daemon.
//!
//! The session only prolongs a login. For a user whom logind does not know, its end would cause a
//! cleanup that would not happen otherwise. If such a user logs in later, systemd starts the unit
//! as a dependency of the runtime directory.

use crate::cluster::record::{JobRecord, JobState};
use crate::host::systemd;
use crate::job::Jobs;
use anyhow::{Context, Result};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

const MARKERS: &str = "/run/holon/users";
/// How long a job waits for its session to open, and how long systemd may take to queue a request.
const OPEN_TIME: Duration = Duration::from_secs(5);
const QUEUE_TIME: Duration = Duration::from_secs(60);

/// The users who have started a job since the last reconciliation. The lock also keeps the requests
/// to systemd in the same order as the changes of the markers.
static RECENT: Mutex<BTreeSet<u32>> = Mutex::new(BTreeSet::new());

/// Protects the files of a job that is about to start. A failure does not prevent the start.
pub(crate) fn protect(jobs: &Jobs, record: &JobRecord) {
    if !uses_files_of(record, jobs.node.own()) {
        return;
    }
    let uid = record.account.uid;
    let mut recent = RECENT.lock();
    recent.insert(uid);
    let is_opening = hold(uid);
    drop(recent);
    // The user may log out as soon as the job has started.
    if let Some(Err(error)) = is_opening.then(|| systemd::start(&unit(uid), OPEN_TIME)) {
        log::warn!("job {} starts before its session is open: {error:#}", record.job);
    }
}

/// Matches the sessions to the job table. A series of short jobs shares one, even if this finds
/// none of them running, because opening it makes a start wait for systemd.
pub(crate) fn reconcile(jobs: &Jobs) {
    let mut recent = RECENT.lock();
    let is_here = |record: &&JobRecord| uses_files_of(record, jobs.node.own());
    let users: BTreeSet<u32> =
        jobs.cluster.state().jobs.all().filter(is_here).map(|it| it.account.uid).collect();
    marked().filter(|uid| !users.contains(uid) && !recent.contains(uid)).for_each(release);
    recent.clear();
    for uid in users {
        hold(uid);
    }
}

/// Ends all sessions, when Holon is removed from this machine.
pub(crate) fn release_all() {
    marked().for_each(release);
}

/// Whether a job sees the `/dev/shm` of the node in this slot, or will when it has returned.
fn uses_files_of(record: &JobRecord, slot: u32) -> bool {
    match record.disk_node() {
        // A job that counts as lost is still running if its temporary home was only cut off.
        Some(disk) => disk == slot && record.state() != JobState::Ended,
        None => record.home == slot && record.uses_home_disk() && !record.state().is_over(),
    }
}

fn marker(uid: u32) -> PathBuf {
    Path::new(MARKERS).join(uid.to_string())
}

fn marked() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir(MARKERS).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Marks a user as having jobs. Returns whether that has begun to open a session.
fn hold(uid: u32) -> bool {
    let mark = || {
        fs::create_dir_all(MARKERS).and_then(|()| fs::write(marker(uid), "")).context(MARKERS)?;
        // Without the marker, the next reconciliation tries again.
        queue("StartUnit", uid).inspect_err(|_| drop(fs::remove_file(marker(uid))))
    };
    let warn = |error: &anyhow::Error| {
        log::warn!("a logout of UID {uid} may delete its jobs' files in /dev/shm: {error:#}");
    };
    !marker(uid).exists() && mark().inspect_err(warn).unwrap_or(false)
}

fn release(uid: u32) {
    let unmarked = fs::remove_file(marker(uid)).context(MARKERS);
    if let Err(error) = unmarked.and_then(|()| queue("StopUnit", uid)) {
        log::warn!("cannot end the session for the jobs of UID {uid}: {error:#}");
    }
}

/// Has systemd start or stop the session if logind knows the user, and returns whether it does.
/// The unit checks the marker after the runtime directory exists, so no login is missed.
fn queue(method: &str, uid: u32) -> Result<bool> {
    if !Path::new(&format!("/run/user/{uid}")).exists() {
        return Ok(false);
    }
    systemd::queue(method, &unit(uid), QUEUE_TIME).map(|()| true)
}

fn unit(uid: u32) -> String {
    format!("holon-session@{uid}.service")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::record::files::Location;
    use crate::cluster::record::tests::record;

    #[test]
    fn only_the_node_with_a_jobs_files_needs_a_session() {
        let nodes = |job: JobRecord| [0, 1].map(|slot| uses_files_of(&job, slot));
        let job = |state, files| JobRecord { files, ..record(7, 0) }.in_state(state);
        assert_eq!(nodes(job(JobState::Starting, Location::Local)), [true, false]);
        assert_eq!(nodes(job(JobState::Finishing, Location::Local)), [true, false]);
        assert_eq!(nodes(job(JobState::Ended, Location::Local)), [false, false]);
        assert_eq!(nodes(job(JobState::Running, Location::Displaced(1))), [false, true]);
        assert_eq!(nodes(job(JobState::Ended, Location::Displaced(1))), [false, false]);
        assert_eq!(nodes(JobRecord { files: Location::Portable, ..record(7, 0) }), [false, false]);
    }
}
