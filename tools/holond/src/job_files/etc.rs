//! The `/etc` that a job sees after a move. A service sees that of its new home, so that a reload
//! finds the present configuration. Any other job gets a copy of the old one.
//!
//! Jobs that arrive with the same `/etc` share that copy. The first of them gets it in a tmpfs of
//! its own, and the others mount that tmpfs too. It is mounted nowhere outside these jobs, so it
//! goes away with the last one. Its files have their original owners and modes, and thus show each
//! user what the original did.
//!
//! The old home lists `/etc` once for a series of moves, and again only after a change.

use super::blocked::{Blocked, Cause};
use super::candidate::Candidate;
use super::copy::snapshot::Snapshot;
use super::copy::walk::Tree;
use crate::host::mounts;
use crate::init::portable::{below, CONFIGURATION};
use crate::job::init_handle::InitHandle;
use anyhow::{anyhow, Context, Result};
use nix::sched::{setns, unshare, CloneFlags};
use parking_lot::Mutex;
use rustix::fs::CWD;
use rustix::mount::{self, OpenTreeFlags};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// How long a snapshot is kept for further moves, at timescale 1.
pub(crate) const IDLE_TIME: Duration = Duration::from_secs(10);

const CLONE: OpenTreeFlags = OpenTreeFlags::OPEN_TREE_CLONE.union(OpenTreeFlags::OPEN_TREE_CLOEXEC);

/// Identifies a state of the `/etc` that a job sees.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Version {
    home: u32,
    inodes: [u64; 2],
}

/// A snapshot that notices changes, and the time of its last use.
type Watched = (Arc<Snapshot>, Instant);

/// Whether one of the moves in progress has sent a version to a node. It is locked during the copy.
type IsSent = Mutex<bool>;

/// The copies that this node is sending, and those that it has received.
#[derive(Default)]
pub(crate) struct Shared {
    sent: Mutex<HashMap<(u32, Version), Weak<IsSent>>>,
    users: Mutex<Vec<(Version, Weak<InitHandle>)>>,
    /// By the device and inode number of the directory. Locked while one is taken.
    snapshots: Mutex<HashMap<(u64, u64), Watched>>,
}

impl Shared {
    /// The version of the `/etc` that a job sees, or `None` if a change may be in progress.
    pub(crate) fn version(&self, job: &Candidate) -> Result<Option<Version>, Blocked> {
        let hash = self.snapshot(job)?.version;
        Ok(hash.map(|it| Version { home: job.record.home, inodes: [(it >> 64) as u64, it as u64] }))
    }

    /// The present entries of the `/etc` that a job sees.
    pub(crate) fn snapshot(&self, job: &Candidate) -> Result<Arc<Snapshot>, Blocked> {
        let take = || {
            let root = job.root();
            let tree = Tree::of_store(&root, &CONFIGURATION)?.pop().context("it has no /etc")?;
            // A mount causes no event, and may be in the namespace of only some jobs.
            let is_plain = !below(&root, "/etc").is_symlink()
                && !has_mount_below_etc(&mounts::text_of(job.init.pid)?);
            self.snapshot_of(&tree, is_plain, job.record.job)
        };
        take().context("cannot copy its files").map_err(|error| Blocked::new(Cause::Job, error))
    }

    fn snapshot_of(&self, tree: &Tree, is_plain: bool, job: u32) -> Result<Arc<Snapshot>> {
        let take = |watches| {
            log::info!("listing /etc for job {job}");
            Snapshot::take(tree, watches).map(Arc::new)
        };
        if !is_plain || !Snapshot::can_watch(tree) {
            return take(false);
        }
        let top = tree.top.metadata()?;
        let (key, mut all) = ((top.dev(), top.ino()), self.snapshots.lock());
        let known = all.remove(&key).map(|it| it.0).filter(|it| it.is_current());
        let snapshot = known.map_or_else(|| take(true), Ok)?;
        // One without a version gets it from the passing of time, which causes no event.
        if snapshot.version.is_some() {
            all.insert(key, (snapshot.clone(), Instant::now()));
        }
        Ok(snapshot)
    }

    /// Stops watching the directories that no move has used for this long.
    pub(crate) fn drop_idle_snapshots(&self, time: Duration) {
        if let Some(mut all) = self.snapshots.try_lock() {
            all.retain(|_, (snapshot, used)| {
                // The other moves wait for a copy, however long it takes.
                if Arc::strong_count(snapshot) > 1 {
                    *used = Instant::now();
                }
                used.elapsed() < time
            });
        }
    }

    /// The flag that the moves with this target and version have in common.
    pub(crate) fn is_sent(&self, to: u32, version: Version) -> Arc<IsSent> {
        let mut all = self.sent.lock();
        all.retain(|_, flag| flag.strong_count() > 0);
        let flag = all.get(&(to, version)).and_then(Weak::upgrade).unwrap_or_default();
        all.insert((to, version), Arc::downgrade(&flag));
        flag
    }

    /// Notes that a job has a complete copy.
    pub(crate) fn add_user(&self, version: Version, init: Weak<InitHandle>) {
        let mut users = self.users.lock();
        users.retain(|(_, init)| init.strong_count() > 0);
        users.push((version, init));
    }

    /// A detached mount of a copy, if a job on this node still has one.
    pub(crate) fn mount(&self, version: Version) -> Option<OwnedFd> {
        let users = self.users.lock().clone();
        let mut inits = users.iter().filter(|it| it.0 == version).filter_map(|it| it.1.upgrade());
        inits.find_map(|init| {
            let note = |error: &anyhow::Error| {
                log::info!("cannot share the /etc of job {}: {error:#}", init.instance.job);
            };
            // The kernel clones only mounts of the caller's namespace.
            let clone = || Ok(mount::open_tree(CWD, CONFIGURATION.path, CLONE)?);
            in_namespace_of(init.pidfd(), clone).inspect_err(note).ok()
        })
    }
}

fn has_mount_below_etc(table: &str) -> bool {
    table.lines().filter_map(|line| line.split(' ').nth(4)).any(|it| it.starts_with("/etc/"))
}

/// Does `work` on a thread that has entered the mount namespace of an init.
fn in_namespace_of<T: Send>(
    init: BorrowedFd<'_>,
    work: impl FnOnce() -> Result<T> + Send,
) -> Result<T> {
    let enter = || {
        unshare(CloneFlags::CLONE_FS)?;
        setns(init, CloneFlags::CLONE_NEWNS)?;
        work()
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, enter)?;
        thread.join().map_err(|_| anyhow!("a thread has panicked"))?
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn moves_share_a_snapshot_until_a_change() -> Result<()> {
        let (shared, top) = (Shared::default(), tempfile::tempdir_in("/dev/shm")?);
        let tree = Tree::new(fs::File::open(&top)?, top.path(), None);
        let next = || shared.snapshot_of(&tree, true, 1).expect("listed");
        let pause = |_: &Arc<Snapshot>| std::thread::sleep(Duration::from_millis(100));
        let settled =
            || std::iter::repeat_with(next).inspect(pause).find(|it| it.version.is_some());
        let first = settled().context("endless")?;
        assert!(Arc::ptr_eq(&first, &next()));
        assert!(!Arc::ptr_eq(&first, &shared.snapshot_of(&tree, false, 1)?));
        fs::write(top.path().join("hosts"), "")?;
        assert_ne!(next().version, first.version);
        let second = settled().context("endless")?;
        let long = Duration::from_secs(20);
        shared.snapshots.lock().values_mut().for_each(|(_, used)| *used -= long);
        shared.drop_idle_snapshots(long);
        assert_eq!(Arc::strong_count(&second), 2, "it is being copied");
        shared.drop_idle_snapshots(Duration::ZERO);
        assert_eq!(Arc::strong_count(&second), 1);
        Ok(())
    }

    #[test]
    fn only_a_mount_inside_etc_counts() {
        let table =
            |point| format!("1 0 8:1 / / rw - ext4 a rw\n2 1 8:1 /etc/x {point} rw - ext4 a rw");
        let points = ["/etc", "/.holon/etc", "/etcd", "/etc/hosts"];
        assert_eq!(points.map(|it| has_mount_below_etc(&table(it))), [false, false, false, true]);
    }

    #[test]
    fn only_overlapping_moves_rely_on_an_earlier_copy() {
        let (shared, version) = (Shared::default(), Version { home: 0, inodes: [1, 2] });
        let first = shared.is_sent(1, version);
        *first.lock() = true;
        assert!(*shared.is_sent(1, version).lock());
        assert!(!*shared.is_sent(2, version).lock());
        drop(first);
        assert!(!*shared.is_sent(1, version).lock());
    }
}
