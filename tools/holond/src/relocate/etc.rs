//! Lets the jobs that arrive with the same `/etc` share one copy of it.
//!
//! The first of them gets a copy in a tmpfs of its own, and the others mount that tmpfs too. It is
//! mounted nowhere outside these jobs, so it goes away with the last one. Its files have their
//! original owners and modes, and thus show each user what the original did.

use super::check::Candidate;
use super::copy::walk::Tree;
use super::requests::{Blocked, Cause};
use crate::init::portable::CONFIGURATION;
use crate::job::init_handle::InitHandle;
use anyhow::{anyhow, Context, Result};
use nix::sched::{setns, unshare, CloneFlags};
use parking_lot::Mutex;
use rustix::mount::{open_tree, OpenTreeFlags};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::{Arc, Weak};

/// Identifies a state of the `/etc` that a job sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Version {
    home: u32,
    inodes: [u64; 2],
}

impl Version {
    /// `None` if a change may be in progress.
    pub(super) fn of(job: &Candidate) -> Result<Option<Self>, Blocked> {
        let hash = Tree::of_store(&job.root(), &CONFIGURATION)
            .and_then(|trees| trees.first().map_or(Ok(None), Tree::version))
            .context("cannot copy its files")
            .map_err(|error| Blocked::new(Cause::Job, error))?;
        Ok(hash.map(|it| Self { home: job.record.home, inodes: [(it >> 64) as u64, it as u64] }))
    }
}

/// Whether one of the moves in progress has sent a version to a node. It is locked during the copy.
type IsSent = Mutex<bool>;

/// The copies that this node is sending, and those that it has received.
#[derive(Default)]
pub(super) struct Shared {
    sent: Mutex<HashMap<(u32, Version), Weak<IsSent>>>,
    users: Mutex<Vec<(Version, Weak<InitHandle>)>>,
}

impl Shared {
    /// The flag that the moves with this target and version have in common.
    pub(super) fn is_sent(&self, to: u32, version: Version) -> Arc<IsSent> {
        let mut all = self.sent.lock();
        all.retain(|_, flag| flag.strong_count() > 0);
        let flag = all.get(&(to, version)).and_then(Weak::upgrade).unwrap_or_default();
        all.insert((to, version), Arc::downgrade(&flag));
        flag
    }

    /// Notes that a job has a complete copy.
    pub(super) fn add_user(&self, version: Version, init: Weak<InitHandle>) {
        let mut users = self.users.lock();
        users.retain(|(_, init)| init.strong_count() > 0);
        users.push((version, init));
    }

    /// A detached mount of a copy, if a job on this node still has one.
    pub(super) fn mount(&self, version: Version) -> Option<OwnedFd> {
        let users = self.users.lock().clone();
        let mut inits = users.iter().filter(|it| it.0 == version).filter_map(|it| it.1.upgrade());
        inits.find_map(|init| {
            let note = |error: &anyhow::Error| {
                log::info!("cannot share the /etc of job {}: {error:#}", init.instance.job);
            };
            clone_store(init.pidfd()).inspect_err(note).ok()
        })
    }
}

/// The kernel clones only mounts of the caller's namespace, so a thread enters that of the init.
fn clone_store(init: BorrowedFd<'_>) -> Result<OwnedFd> {
    let clone = || -> Result<OwnedFd> {
        unshare(CloneFlags::CLONE_FS)?;
        setns(init, CloneFlags::CLONE_NEWNS)?;
        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        Ok(open_tree(rustix::fs::CWD, CONFIGURATION.path, flags)?)
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, clone)?;
        thread.join().map_err(|_| anyhow!("a thread has panicked"))?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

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
