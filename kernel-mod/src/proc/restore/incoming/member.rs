//! The restore state of one process of an incoming tree.

use alloc::{sync::Arc, vec::Vec};
use core::time::Duration;

use ckpt::{manifest::Memory, object::pagemap::PageRange, FreezeImage, Manifest};
use kapi::{
    fd::file_ref::FileRef,
    lock_class,
    task::{current::CurrentTask, Task},
    wait::Mode,
    Errno, Mutex, Result, SpinLock, WaitQueue,
};
use netproto::GlobalPid;
use sched_migrate::table::Table;

use super::vfork::Stage;
use crate::{
    postcopy::address_space,
    proc::{
        object::{fd::node_socket, locks::Detached},
        restore::syscalls::Lists,
    },
};

/// The kernel has no event for the death of a task.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// How far the restore of one process has come.
#[derive(Default)]
pub(crate) struct Progress {
    /// It has created the shared memory of the tree, if it is the root.
    pub(crate) has_segments: bool,
    /// The same for the inner terminals.
    pub(crate) has_terminals: bool,
    /// Its descriptors are in place, so later processes of the tree can share its open files.
    pub(crate) has_files: bool,
    /// It has no further use for the descriptors of other processes.
    pub(crate) has_taken_files: bool,
    /// Set once the system call lists of the freeze image are ready: the number of threads, other
    /// than the main one, that have yet to run theirs.
    pub(crate) unloaded: Option<usize>,
    pub(crate) stage: Stage,
    pub(crate) runs: bool,
}

/// One process of an incoming tree, with its images and its restore helper.
pub(crate) struct Member {
    pub(crate) manifest: Manifest,
    pub(crate) helper: Mutex<Option<Task>>,
    pub(crate) freeze_image: SpinLock<Option<Arc<FreezeImage>>>,
    pub(crate) space: Mutex<Option<address_space::Target>>,
    /// Pages of the manifest that were not inserted, because they lie beyond the end of their file.
    pub(crate) beyond_end: Mutex<Vec<PageRange>>,
    /// The files of the manifest, until the freeze image says which of them are still open.
    pub(crate) prepared: Mutex<Vec<Option<FileRef>>>,
    /// The second ends of the socket pairs that it has created, by the index of the first ends,
    /// until the processes that have them take them. Its ends of inner terminals wait here too.
    pub(crate) second_ends: Mutex<Table<u32, FileRef>>,
    /// Likewise, the job's sockets in the node's network, if it has created them.
    pub(crate) node_sockets: Mutex<node_socket::restore::Created>,
    /// Its POSIX locks, until it resumes.
    pub(crate) locks: Mutex<Vec<Detached>>,
    /// The files of holonfs that it maps for writing, until it resumes.
    pub(crate) stored: Mutex<Vec<FileRef>>,
    pub(crate) lists: Mutex<Lists>,
    pub(crate) progress: SpinLock<Progress>,
    /// The other threads wait here, so that they are not woken for the main threads' events.
    pub(crate) threads: WaitQueue,
    pub(crate) wake: WaitQueue,
}

impl Member {
    /// Records the Landlock sandbox that the restorer has created for the caller, if there is one.
    pub(crate) fn adopt_sandbox(&self, current: &CurrentTask) {
        let denied = self.manifest.memory().map(|it| it.process_state.sandbox);
        if let Some(denied) = denied.filter(|it| *it != Default::default()) {
            current.adopt_sandbox(denied.files, denied.network, denied.scopes);
        }
    }

    #[inline(never)]
    pub(super) fn new(manifest: Manifest) -> Result<Arc<Self>> {
        kapi::alloc::shared(Self {
            helper: Mutex::new(lock_class!(c"holon-helper"), None)?,
            freeze_image: SpinLock::new(lock_class!(c"holon-final"), None)?,
            space: Mutex::new(lock_class!(c"holon-space"), None)?,
            beyond_end: Mutex::new(lock_class!(c"holon-beyond-end"), Vec::new())?,
            prepared: Mutex::new(lock_class!(c"holon-prepared"), Vec::new())?,
            second_ends: Mutex::new(lock_class!(c"holon-second-ends"), Table::new())?,
            node_sockets: Mutex::new(lock_class!(c"holon-node-sockets"), Table::new())?,
            locks: Mutex::new(lock_class!(c"holon-claimed-locks"), Vec::new())?,
            stored: Mutex::new(lock_class!(c"holon-stored-files"), Vec::new())?,
            lists: Mutex::new(lock_class!(c"holon-lists"), Lists::default())?,
            progress: SpinLock::new(lock_class!(c"holon-progress"), Progress::default())?,
            threads: WaitQueue::new()?,
            wake: WaitQueue::new()?,
            manifest,
        })
    }

    pub(crate) fn process(&self) -> GlobalPid {
        self.manifest.subject.process
    }

    pub(crate) fn memory(&self) -> Result<&Memory> {
        self.manifest.memory().ok_or(Errno::EINVAL)
    }

    /// Whether it shares the address space of its parent.
    pub(crate) fn is_borrower(&self) -> bool {
        self.memory().is_ok_and(Memory::is_borrowed)
    }

    pub(crate) fn freeze_image(&self) -> Result<Arc<FreezeImage>> {
        self.freeze_image.lock().clone().ok_or(Errno::EINVAL)
    }

    pub(crate) fn task(&self) -> Result<Task> {
        self.helper.lock().clone().ok_or(Errno::ESRCH)
    }

    /// Waits until `condition` holds, or its helper is gone, or the caller is killed.
    pub(super) fn outlast(&self, condition: impl Fn() -> bool) {
        while !condition() && self.task().is_ok_and(|it| !it.dead()) {
            if self.threads.wait(Mode::Killable, Some(POLL_INTERVAL), &condition).is_err() {
                break;
            }
        }
    }

    pub(super) fn wait_until_it_runs(&self) {
        self.outlast(|| self.progress.lock().runs);
    }
}
