//! The checks of the images that need no restore helper. The daemon can therefore ask for them
//! while the saved processes still exist.

use ckpt::{
    object::fd::{inet::Inet, FileKind},
    FreezeImage, Manifest,
};
use kapi::{
    net::address::Socket,
    task::{
        creds::is_sandbox_supported,
        current::{self, CurrentTask},
    },
};
use sched_migrate::Failure;

use super::checkpoint::Outcome;
use crate::proc::object::{vdso, xsave};

/// Checks that a tree can run under this kernel. The first manifest is that of its root.
#[inline(never)]
pub(crate) fn kernel(manifests: &[Manifest]) -> Outcome {
    for manifest in manifests {
        let denied = manifest.memory().map(|it| it.process_state.sandbox).unwrap_or_default();
        if !is_sandbox_supported(denied.files, denied.network, denied.scopes) {
            let process = manifest.subject.process;
            log::warn!("{process}: this kernel cannot enforce all of its Landlock sandbox");
            return Err(Failure::Kernel);
        }
    }
    vdso::admit(manifests)
}

/// Checks that this node has the CPUs to which the threads of a process are bound.
pub(crate) fn affinities(part: &FreezeImage) -> Outcome {
    let all_fit = part.threads.0.iter().all(|it| current::has_cpus(&it.affinity));
    all_fit.then_some(()).ok_or(Failure::Processor)
}

/// Checks that the threads of a process can resume on this node's CPUs and under its kernel.
#[inline(never)]
pub(crate) fn threads(
    current: &CurrentTask,
    root: &Manifest,
    manifest: &Manifest,
    part: &FreezeImage,
) -> Outcome {
    let memory = manifest.memory().ok_or(Failure::BadImage)?;
    let change = xsave::change(current, manifest, part).map_err(|_| Failure::BadImage)?;
    xsave::check(&change, memory, part)?;
    vdso::can_resume(root, memory, part).then_some(()).ok_or(Failure::Kernel)
}

/// Fails with [`Failure::BadImage`] if a TCP or UDP socket of the process would be rejected.
#[inline(never)]
pub(crate) fn sockets(part: &FreezeImage) -> Outcome {
    let open = part.files.descriptions.iter().filter_map(|kind| match kind {
        FileKind::Inet(socket) => Some(socket),
        _ => None,
    });
    let is_valid = |Inet { state, options, unread, unsent, .. }: &Inet| {
        Socket::<&[u8]> { state, options, unread, unsent }.is_valid()
    };
    let sets = part.files.descriptions.iter().filter_map(|kind| match kind {
        FileKind::NodeSocket(socket) => socket.set(),
        _ => None,
    });
    let of_node = sets.flat_map(|set| set.sockets());
    let mut all = open.chain(of_node).chain(part.contents.orphans.iter().flatten());
    all.all(is_valid).then_some(()).ok_or(Failure::BadImage)
}
