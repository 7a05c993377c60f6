//! Sends the images of a migrating process tree to the target. This runs on workers, because it can
//! take long.

use core::time::Duration;

use netproto::{msg::migrate, AttemptId, Class, Kind, Slot};
use sched_migrate::Failure;

use super::relocation;
use crate::{
    fs, net,
    proc::dump::{
        image::{self, Plan},
        outgoing::Outgoing,
    },
};

/// The size of an image fragment. It is a quarter of the largest message, so that other traffic is
/// not held up.
const FRAGMENT_LEN: usize = 16 << 10;
/// How long a fragment may wait for space in the send queue, times the time scale.
const FRAGMENT_WAIT: Duration = Duration::from_millis(2000);

/// Takes the manifests and sends them.
pub(crate) fn prepare(outgoing: &Outgoing, plan: &Plan) -> Result<(), Failure> {
    if outgoing.is_relocation() {
        relocation::freeze_and_wait(outgoing, plan.target)?;
    }
    send_manifest(outgoing, plan, &image::manifests(outgoing, plan)?)
}

/// Splits an image into fragments with their offsets. An empty image has one empty fragment.
fn fragments(bytes: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    let count = bytes.len().div_ceil(FRAGMENT_LEN).max(1);
    (0..count).map(move |index| {
        let start = index * FRAGMENT_LEN;
        (start, &bytes[start..bytes.len().min(start + FRAGMENT_LEN)])
    })
}

#[inline(never)]
fn send_manifest(outgoing: &Outgoing, plan: &Plan, bytes: &[u8]) -> Result<(), Failure> {
    let total_len = u32::try_from(bytes.len()).map_err(|_| Failure::BadImage)?;
    let kind = migrate::Prepare::KIND;
    // A frozen tree must not wait behind the memory of those that have left before it.
    let is_frozen = outgoing.active_freezer().is_some();
    let class = if is_frozen { Class::Control } else { kind.class() };
    if is_frozen {
        net::frozen::count(plan.target, class);
    }
    for (offset, fragment) in fragments(bytes) {
        let header = migrate::Prepare {
            attempt: plan.attempt,
            process: outgoing.process,
            origin: plan.origin,
            kind: outgoing.kind,
            epoch: plan.epoch,
            total_len,
            offset: offset as u32,
        };
        send_fragment(plan.target, class, kind, &[&header.encode(), fragment])?;
        outgoing.note_progress();
    }
    Ok(())
}

/// Sends the freeze image.
pub(crate) fn send_freeze_image(
    outgoing: &Outgoing,
    attempt: AttemptId,
    target: Slot,
) -> Result<(), Failure> {
    let bytes = image::take_freeze_image(outgoing, attempt)?;
    let total_len = u32::try_from(bytes.len()).map_err(|_| Failure::BadImage)?;
    for (offset, fragment) in fragments(&bytes) {
        let header = migrate::FreezeChunk { attempt, total_len, offset: offset as u32 };
        let kind = migrate::FreezeChunk::KIND;
        send_fragment(target, kind.class(), kind, &[&header.encode(), fragment])?;
    }
    Ok(())
}

fn send_fragment(target: Slot, class: Class, kind: Kind, parts: &[&[u8]]) -> Result<(), Failure> {
    fs::send_recalls();
    net::send_waiting(target, class, kind, parts, FRAGMENT_WAIT).map_err(|error| {
        log::debug!("cannot send an image to node {target}: {error:?}");
        Failure::TargetDown
    })
}
