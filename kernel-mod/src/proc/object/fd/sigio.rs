//! Signal-driven I/O. A file that sends signals stays at home and is used through a proxy. It goes
//! on signalling its owner there, which is now a surrogate and forwards the signals.

use alloc::vec::Vec;

use kapi::{
    alloc::collected,
    fd::file_ref::{self, FileInfo, FileRef},
    task::Task,
    Result,
};
use sched_migrate::{eligible::Fact, guard::O_ASYNC};

use super::{kind_of, path, socket};
use crate::proc::types::{
    file::{has_sigio, is_proxy},
    tree::ProcessTree,
};

/// Whether [`blocker`] decides about its signals. Those of other files always prevent a move.
pub(crate) fn applies_to(file: &FileRef, info: &FileInfo) -> bool {
    !matches!(info.kind, file_ref::KIND_REGULAR | file_ref::KIND_DIR)
        && !path::applies_to(file, info)
        && kind_of(file, info).is_none()
}

/// Why the signals of a file keep its tree from moving.
#[inline(never)]
pub(super) fn blocker(tree: &ProcessTree, file: &FileRef, info: &FileInfo) -> Option<Fact> {
    if !has_sigio(info) || !applies_to(file, info) {
        return None;
    }
    // A Unix socket on a new home gets its owner back. `screen` sets one, without `O_ASYNC`.
    let is_recreated = tree.copies_state && file.unix_info(&tree.all.first()?.task).is_some();
    if is_recreated && info.flags & O_ASYNC == 0 {
        return None;
    }
    let can_move = if is_proxy(file) {
        info.has_owner == 0
    } else {
        info.kind == file_ref::KIND_SOCKET && socket::is_private_pair(tree, file)
            || tree.leaves_surrogate_at_home()
                && !tree.is_automatic
                && !tree.address.as_ref().is_some_and(|it| it.has(file))
                && file.signals_follow(&tree.all.first()?.task)
    };
    (!can_move).then_some(Fact::SignalsStay)
}

/// The PIDs and descriptors of the socket pairs with `O_ASYNC` that the target recreates.
#[derive(Default)]
pub(crate) struct Pairs(Vec<(u32, u32)>);

impl Pairs {
    pub(crate) fn of(tree: &ProcessTree) -> Result<Self> {
        let fds =
            tree.all.iter().flat_map(|it| it.snapshot.outline.fds.iter().map(move |fd| (it, fd)));
        let pairs = fds.filter(|(member, fd)| {
            fd.file.info().flags & O_ASYNC != 0
                && tree.sharing.is_first_holder(member, &fd.file)
                && socket::is_private_pair(tree, &fd.file)
        });
        collected(pairs.map(|(member, fd)| Ok((member.process.pid.0, fd.fd)))).map(Self)
    }

    /// For a process that has left. Closing one of the old ends would signal a hangup through the
    /// other, and the surrogate would forward that.
    pub(crate) fn silence(&self, pid: u32, task: &Task) {
        let own = self.0.iter().filter(|(holder, _)| *holder == pid);
        own.filter_map(|(_, fd)| task.file(*fd).ok()).for_each(|file| file.pair_silence());
    }
}
