//! Keeps the snapshot of a tandem job's checkpoint until the next one, for which the module then
//! returns only the pages that have changed.

use super::memory::watch;
use super::room::Room;
use crate::host::tasks;
use crate::kernel::save::Saving;
use holon_checkpoint_file::Content;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::{channel, Receiver, Sender};

/// A thread owns the snapshot, and frees it if memory becomes short or this is dropped.
pub(super) struct Baseline {
    memory: Vec<Content>,
    watching: Sender<()>,
    returned: Receiver<Saving>,
}

impl Baseline {
    /// `memory` is where the file has the `len` bytes of the snapshot.
    pub(super) fn keep(saving: Saving, mut room: Room, memory: Vec<Content>, len: u64) -> Self {
        let ((watching, ended), (give_back, returned)) = (channel(), channel());
        tasks::spawn(move || {
            if room.claim(len) && watch(&saving, room, &AtomicU64::new(len), &ended) {
                drop(give_back.send(saving));
            }
        });
        Self { memory, watching, returned }
    }

    /// Returns `None` if the snapshot has been freed.
    pub(super) fn take(self) -> Option<(Saving, Vec<Content>)> {
        drop(self.watching);
        Some((self.returned.recv().ok()?, self.memory))
    }
}
