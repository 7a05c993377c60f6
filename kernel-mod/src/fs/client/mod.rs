//! The holonfs client. A `mount` has inodes (`inode`, `names`, `prefetch`) and open files (`file`,
//! `read`, `write`, `mapping`). `calls` sends their requests to the home, and `recall_thread`
//! handles the home's recalls. Pages can also come from a readahead `window`, and from the node's
//! `local` files.

mod calls;
mod file;
mod inode;
mod local;
mod lockers;
mod mapping;
mod mount;
mod names;
mod prefetch;
mod read;
mod read_only;
mod recall_thread;
#[cfg(feature = "selftest")]
pub(super) mod selftest;
mod uncached;
mod window;
mod write;

use alloc::sync::Arc;

pub(super) use calls::reply;
use kapi::{fs::client::Registration, lock_class, module::Unloading, Errno, Global, Mutex, Result};
pub(crate) use mapping::{begin_grace, Contested, MigrationHooks};
use mount::Mount;
use netproto::Slot;
pub(super) use recall_thread::recall;
use sched_migrate::table::Table;
pub(crate) use uncached::has_mapped_files;

use crate::net::rpc::RpcTable;

struct Client {
    mounts: Mutex<Table<(Slot, u64), Arc<Mount>>>,
    rpcs: RpcTable<calls::Response>,
    recall_thread: recall_thread::RecallThread,
    local: local::Readers,
    _registered: Registration,
}

static CLIENT: Global<Client> = Global::new();

fn client() -> Result<&'static Client> {
    CLIENT.get().filter(|_| !kapi::poisoned()).ok_or(Errno::EIO)
}

impl Client {
    /// Iterates over the mounts of a home, without holding a lock between them.
    fn mounts_of(&self, home: Slot) -> impl Iterator<Item = Arc<Mount>> + '_ {
        let after = move |id| {
            let mounts = self.mounts.lock();
            let next = mounts.after((home, id)).next();
            next.filter(|((slot, _), _)| *slot == home).map(|(_, mount)| mount.clone())
        };
        core::iter::successors(after(0), move |mount| after(mount.id))
    }
}

pub(super) fn load() -> Result {
    recall_thread::start(CLIENT.set(Client {
        mounts: Mutex::new(lock_class!(c"holon-tree-views"), Table::new())?,
        rpcs: RpcTable::new(lock_class!(c"holon-tree-calls"), lock_class!(c"holon-tree-call"))?,
        recall_thread: recall_thread::RecallThread::new()?,
        local: local::Readers::new()?,
        _registered: Registration::new(mount::mount)?,
    })?)
}

pub(super) fn unload(token: &Unloading) {
    if let Some(client) = CLIENT.get() {
        client.recall_thread.stop();
        client.mounts.lock().iter().for_each(|(_, mount)| mount.clear());
    }
    CLIENT.clear(token);
}

/// The number of mounts that have a superblock.
pub(super) fn mount_count() -> u64 {
    let Some(client) = CLIENT.get() else { return 0 };
    Slot::all().flat_map(|home| client.mounts_of(home)).fold(0, |mut count, mount| {
        mount.mounted.with(|_| count += 1);
        count
    })
}

/// Ends all mounts of a home whose session has ended. A new session does not revive them.
pub(super) fn home_lost(home: Slot) {
    if let Some(client) = CLIENT.get() {
        client.mounts_of(home).for_each(|mount| mount.mark_lost());
        client.rpcs.fail_all(home);
        client.recall_thread.home_lost(home);
    }
}
