//! The snapshot of a process tree.

use alloc::{sync::Arc, vec::Vec};

use ckpt::object::{process_state::Zombie, vfork::Vfork};
use kapi::{
    fd::file_ref::FileRef,
    fs::client,
    task::{Fd, Task},
    Result,
};
use netproto::{GlobalPid, Pid};
use sched_migrate::eligible::Fact;

use super::{
    copies::OpenFiles, process::ProcessSnapshot, queues::Queues, sharing::Sharing,
    terminals::Terminals,
};
use crate::job::address::JobAddress;

/// One process of a tree, with its threads and its zombie children.
pub(crate) struct Member {
    pub(crate) process: GlobalPid,
    /// 0 for the root of the tree.
    pub(crate) parent: Pid,
    pub(crate) task: Task,
    /// All its threads, by ascending ID.
    pub(crate) threads: Vec<(Pid, Task)>,
    pub(crate) zombies: Vec<Zombie>,
    pub(crate) snapshot: ProcessSnapshot,
    pub(crate) vfork: Option<Vfork>,
    /// Its process group lies within the tree, and the leader has exited.
    pub(crate) is_group_leaderless: bool,
    /// Its GID is none of the groups of the job's user.
    pub(crate) has_foreign_group: bool,
}

/// What decides about the sockets that a whole job has in the node's network.
#[derive(Default)]
pub(crate) struct SocketRules {
    /// A connection to the outside is restored as reset, instead of being a blocker.
    pub(crate) resets_connections: bool,
    /// The job's user is root.
    pub(crate) are_roots: bool,
}

/// A snapshot of a process tree.
#[derive(Default)]
pub(crate) struct ProcessTree {
    /// The root comes first, and parents come before their children.
    pub(crate) all: Vec<Member>,
    /// The job's init, if the tree consists of all processes of the job.
    pub(crate) init: Option<Task>,
    pub(crate) sharing: Sharing,
    pub(crate) queues: Queues,
    /// A descendant was forking, executing or exiting, so it is missing or incomplete.
    pub(crate) is_partial: bool,
    /// All threads were parked, so that they held no references and changed nothing.
    pub(crate) is_frozen: bool,
    /// An earlier freeze of this move has found no other writer of the files that the tree maps.
    pub(crate) were_writers_counted: bool,
    /// Nobody has asked for the move, so the processes must not notice it.
    pub(crate) is_automatic: bool,
    /// A process of a balanced job needs the move, and would otherwise get an error.
    pub(crate) must_return: bool,
    /// The child of a `vfork` moves with its parent, and need not reach its exec first.
    pub(crate) takes_vforks: bool,
    /// The target is the home, which can take back what no other node can: a removed working
    /// directory, and locks on forwarded files and directories.
    pub(crate) returns_home: bool,
    /// The target becomes the job's home, so nothing may stay behind.
    pub(crate) is_relocation: bool,
    /// In that relocation the daemon copies all local files that the job uses, with or without a
    /// name, and its System V objects. The next two are empty otherwise.
    pub(crate) copies_state: bool,
    pub(crate) open_files: OpenFiles,
    pub(crate) terminals: Terminals,
    /// See [`holon_uapi::proc::CAUSE_IN_GROUP`].
    pub(crate) is_in_group: bool,
    /// A problem with the structure of the tree, and the descendant that it concerns.
    pub(crate) structural_blocker: Option<(Fact, i32)>,
    /// The user who asked for the move. None if the root of the tree itself needs to go home.
    pub(crate) requester: Option<u32>,
    /// It has to go home, where its writable mappings can follow it despite other writers.
    pub(crate) takes_stores: bool,
    /// This node is the job's home.
    pub(crate) is_at_home: bool,
    /// The cluster version of the target. If that is not known, as for a checkpoint, any node may
    /// have to read the image, and this is the lowest version among them.
    pub(crate) reader_version: u32,
    /// The root has come from another node, and has its surrogate there.
    pub(crate) has_surrogate: bool,
    /// The job's own IP address, and whether that moves with the tree.
    pub(crate) address: Option<Arc<JobAddress>>,
    pub(crate) takes_address: bool,
    pub(crate) sockets: SocketRules,
    /// Away from home, the process group that stands for that of the root's surrogate.
    pub(crate) former_group: Option<Pid>,
}

impl Member {
    /// Whether it uses the address space of its parent. Its snapshot then has no mappings.
    pub(crate) fn is_borrower(&self) -> bool {
        self.vfork.is_some_and(|it| it.shares_memory)
    }

    /// For [`Obstacles::culprit`].
    pub(crate) fn culprit(&self) -> i32 {
        if self.parent == Pid(0) {
            0
        } else {
            self.task.pid_here()
        }
    }
}

impl ProcessTree {
    /// The process whose tree this is: the root, or the init if the whole job moves.
    pub(crate) fn scope(&self) -> Option<&Task> {
        self.init.as_ref().or(self.all.first().map(|root| &root.task))
    }

    /// The descriptors of all processes.
    pub(crate) fn descriptors(&self) -> impl Iterator<Item = (&Member, &Fd)> {
        self.all.iter().flat_map(|it| it.snapshot.outline.fds.iter().map(move |fd| (it, fd)))
    }

    /// Whether anything outside the tree uses an open file. While the tree runs, its own system
    /// calls hold references too, so only the descriptors of the job's other processes count.
    pub(crate) fn is_used_outside(&self, file: &FileRef) -> bool {
        let is_found = || self.scope().is_some_and(|root| file.is_open_outside(root));
        !self.sharing.is_private(file) && (self.is_frozen || is_found())
    }

    /// Whether the root's task stays on the job's home, where it keeps its PID and its System V
    /// semaphore adjustments, and becomes the process again after a return.
    pub(crate) fn leaves_surrogate_at_home(&self) -> bool {
        self.is_at_home && !self.is_relocation && !self.has_surrogate
    }

    /// Whether this node alone may store to a file of holonfs, and a process outside the tree does.
    pub(crate) fn has_outside_storer(&self, file: &FileRef) -> Result<bool> {
        let (Some(open), Some(root)) = (client::open_of(file), self.all.first()) else {
            return Ok(false);
        };
        Ok(open.exclusive_mappers()?.iter().any(|other| !other.is_in_tree_of(&root.task)))
    }
}
