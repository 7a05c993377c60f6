//! What a process needs of a CPU: writes that into images, and checks it on the target.

use ckpt::{
    cpu::{self, Conflict, Equality, Features, Misfit, Needs},
    Manifest,
};
use kapi::{task::current, Result};
use netproto::{JobId, Slot};
use sched_migrate::{
    policy::compilers::{asks_for_native_cpu, Words},
    Failure,
};

use crate::{job, proc::types::saved_exec::SavedExec};

/// The features of this node.
pub(crate) fn own() -> Features {
    Features::from_bits(current::instruction_sets())
}

/// The CPU and the needs for the subject of an image.
#[inline(never)]
pub(crate) fn dump(job: JobId, target: Slot, exec: Option<&SavedExec>) -> Result<(u64, Needs)> {
    let (home, reliance) = job::lock()?.jobs.get(job).map(|it| (it.home, it.cpu))?;
    let is_native =
        target != home && exec.is_some_and(|it| asks_for_native_cpu(Words(it.strings.arguments())));
    Ok((own().bits(), Needs { reliance, equality: is_native.then_some(Equality::Native) }))
}

/// Checks a tree against this node's CPU.
#[inline(never)]
pub(crate) fn admit(manifests: &[Manifest]) -> core::result::Result<(), Failure> {
    let own = own();
    manifests.iter().try_for_each(|Manifest { subject, attributes, .. }| {
        let differs = subject.xfeatures != 0 && subject.xfeatures != own.bits();
        // The permission would be lost, and the first use of a tile after the return be fatal.
        if differs && attributes.may_use_amx.contains(&true) && !own.contains(Features::AMX_TILE) {
            return Err(Failure::Cpu(Misfit::new(Conflict::Registers, Features::AMX_TILE)));
        }
        cpu::admit(own, subject).map_err(Failure::Cpu)
    })
}
