//! Passes on the signals that reach this node after their body has left it.

use alloc::collections::VecDeque;

use netproto::{
    msg::surrogate::{Signal, SignalFlags},
    Epoch, GlobalPid, Slot,
};

const LEN_MAX: usize = 256;

/// Where the bodies that have left most recently went, and their epochs there.
#[derive(Default)]
pub(crate) struct Departures(VecDeque<(GlobalPid, Slot, Epoch)>);

impl Departures {
    pub(crate) fn note(&mut self, process: GlobalPid, slot: Slot, epoch: Epoch) {
        self.forget(process);
        self.0.truncate(LEN_MAX - 1);
        if self.0.try_reserve(1).is_ok() {
            self.0.push_front((process, slot, epoch));
        }
    }

    /// For a process that has exited here, and whose PID may be that of an earlier one.
    pub(crate) fn forget(&mut self, process: GlobalPid) {
        self.0.retain(|(one, ..)| *one != process);
    }

    /// Where a signal has to go next. Its epoch grows with each step, so it cannot circle.
    pub(super) fn redirect(&self, from: Slot, signal: &Signal) -> Option<(Slot, Signal)> {
        let (_, slot, epoch) = *self.0.iter().find(|(one, ..)| *one == signal.process)?;
        let mut next = Signal { epoch, ..*signal };
        // The members of the group on the sender's node have had the signal already.
        if slot == from && signal.member == 0 {
            next.flags.remove(SignalFlags::GROUP);
        }
        (signal.epoch < epoch).then_some((slot, next))
    }
}
