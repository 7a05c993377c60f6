//! Counts what the messages of frozen jobs find in the bulk queue.

use netproto::{Class, Slot};

use crate::base::stats;

/// Called before the first fragment of such a message is sent in `class`.
pub(crate) fn count(to: Slot, class: Class) {
    let [_, _, bulk] = super::peer(to).map_or([0; 3], |(_, info, _)| info.queued_bytes);
    match class {
        Class::Bulk => stats::FROZEN_BYTES_AHEAD.add(bulk),
        Class::Fault | Class::Control => stats::FROZEN_OVERTAKES.add(u64::from(bulk > 0)),
    }
}
