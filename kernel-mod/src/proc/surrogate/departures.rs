//! Passes on the signals that reach this node after their body has left it.

use alloc::collections::VecDeque;

use kapi::keyed::Keyed;
use netproto::{
    msg::surrogate::{Signal, SignalFlags},
    Epoch, GlobalPid, Slot,
};

pub(crate) static DEPARTURES: Keyed<Departures> = Keyed::new(Departures(VecDeque::new()));

const LEN_MAX: usize = 256;

/// A body that has left this node.
#[derive(Clone, Copy)]
pub(crate) struct Departure {
    pub(crate) process: GlobalPid,
    /// Its origin, and the epoch that it had here.
    pub(crate) origin: (Slot, Epoch),
    /// The node that it went to, and its epoch there.
    pub(crate) target: (Slot, Epoch),
}

/// The most recent departures.
#[derive(Default)]
pub(crate) struct Departures(VecDeque<Departure>);

impl Departures {
    pub(crate) fn note(&mut self, departure: Departure) {
        self.forget(departure.process);
        self.0.truncate(LEN_MAX - 1);
        if self.0.try_reserve(1).is_ok() {
            self.0.push_front(departure);
        }
    }

    /// For a process that has exited here, and whose PID may be that of an earlier one.
    pub(crate) fn forget(&mut self, process: GlobalPid) {
        self.0.retain(|it| it.process != process);
    }

    /// Where a signal has to go next, if the body would have accepted it here. Its epoch grows with
    /// each step, so it cannot circle.
    pub(super) fn redirect(&self, from: Slot, signal: &Signal) -> Option<(Slot, Signal)> {
        let Departure { origin: (origin, epoch_here), target: (slot, epoch), .. } =
            *self.0.iter().find(|it| it.process == signal.process)?;
        if from != origin && signal.epoch != epoch_here {
            return None;
        }
        let mut next = Signal { epoch, ..*signal };
        // The members of the group on the sender's node have had the signal already.
        if slot == from && signal.member == 0 {
            next.flags.remove(SignalFlags::GROUP);
        }
        (signal.epoch < epoch).then_some((slot, next))
    }
}
