//! What remains of a process that has left this node without a surrogate: its old task, which takes
//! a while to exit, and the address for signals that still arrive here.

use alloc::collections::VecDeque;

use kapi::{keyed::Keyed, task::Task, Result};
use netproto::{
    msg::surrogate::{Signal, SignalFlags},
    Epoch, GlobalPid, Slot,
};
use sched_migrate::table::Table;

use crate::job::Tables;

pub(crate) static DEPARTURES: Keyed<Departures> = Keyed::new(Departures(VecDeque::new()));

/// By identity, the main threads of the processes that have left, until they exit.
pub(super) static OLD_TASKS: Keyed<Table<usize, Task>> = Keyed::new(Table::new());

/// Notes the main thread of a process that runs on another node from now on.
pub(crate) fn note_old_task(tables: &mut Tables, task: Task) -> Result {
    Ok(tables[&OLD_TASKS].insert(task.identity(), task)?)
}

/// Whether the task with this ID is only what a move has left behind. Nothing may take it for the
/// process, nor its exit for the end of the process.
pub(crate) fn has_left(tables: &Tables, process: GlobalPid) -> bool {
    let old = &tables[&OLD_TASKS];
    !old.is_empty() && tables.jobs.find(process).is_ok_and(|it| old.get(it.identity()).is_some())
}

/// Drops the old tasks that have exited, and returns whether any remain.
pub(crate) fn forget_exited_tasks(tables: &mut Tables) -> bool {
    tables[&OLD_TASKS].retain(|_, task| !task.dead());
    !tables[&OLD_TASKS].is_empty()
}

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
