//! The directory, in which an origin records where each of its processes runs.
//!
//! Invariants:
//! - An entry's epoch only grows, and each epoch of a process belongs to one node.
//! - An entry changes only by a compare-and-swap from the node that it will name, or by
//!   [`Directory::take_back`] once the node that it names is down.
//! - A new entry's epoch exceeds all earlier ones, so messages about a previous process with the
//!   same PID are rejected.
//!
//! A process that has never left its origin has no entry.
//!
//! A process may exit while its descendants are migrating, so the most recent entries of exited
//! processes are kept. Only the node that such an entry names can still win a swap, so that node
//! does not depend on a reply from a target that may be lost.

use alloc::collections::{TryReserveError, VecDeque};

use netproto::id::{Epoch, GlobalPid, Slot};

use crate::table::Table;

/// How many entries of ended processes are kept.
pub const ENDED_MAX: usize = 256;

/// Where a process runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry {
    /// The node.
    pub slot: Slot,
    /// Increases with each successful swap.
    pub epoch: Epoch,
}

/// The answer to a compare-and-swap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Swap {
    /// The swap has succeeded, now or in an earlier copy of the request.
    Won(Entry),
    /// The entry did not have the expected epoch.
    Lost(Entry),
    /// There is no entry.
    Unknown,
}

/// The entries of one node.
#[derive(Debug)]
pub struct Directory {
    entries: Table<GlobalPid, Entry>,
    ended: VecDeque<(GlobalPid, Entry)>,
    epoch_floor: u64,
}

impl Directory {
    /// An empty directory, whose epochs are above `epoch_floor`.
    pub const fn new(epoch_floor: u64) -> Self {
        Self { entries: Table::new(), ended: VecDeque::new(), epoch_floor }
    }

    /// The entry of a process.
    pub fn get(&self, process: GlobalPid) -> Option<Entry> {
        self.entries.get(process).copied()
    }

    /// How many entries there are.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// All entries.
    pub fn iter(&self) -> impl Iterator<Item = (GlobalPid, Entry)> + '_ {
        self.entries.iter().map(|(process, entry)| (process, *entry))
    }

    /// The entry of a process that runs on `own`, made if there is none.
    pub fn enter(&mut self, process: GlobalPid, own: Slot) -> Result<Entry, TryReserveError> {
        if let Some(entry) = self.get(process) {
            return Ok(entry);
        }
        let entry = Entry { slot: own, epoch: Epoch(self.epoch_floor.saturating_add(1)) };
        self.entries.insert(process, entry)?;
        self.epoch_floor = entry.epoch.0;
        Ok(entry)
    }

    /// Puts the process on `slot` if its epoch is `expect`.
    pub fn swap(&mut self, process: GlobalPid, expect: Epoch, slot: Slot) -> Swap {
        let Some(entry) = self.entries.get_mut(process) else {
            return self.swap_ended(process, expect, slot);
        };
        let wanted = expect.next().map(|epoch| Entry { slot, epoch });
        if Some(*entry) == wanted {
            return Swap::Won(*entry);
        }
        match wanted {
            Some(wanted) if entry.epoch == expect => {
                *entry = wanted;
                self.epoch_floor = self.epoch_floor.max(wanted.epoch.0);
                Swap::Won(wanted)
            }
            _ => Swap::Lost(*entry),
        }
    }

    fn swap_ended(&mut self, process: GlobalPid, expect: Epoch, slot: Slot) -> Swap {
        let was_last = self.ended.contains(&(process, Entry { slot, epoch: expect }));
        let Some(epoch) = expect.next().filter(|_| was_last) else {
            return Swap::Unknown;
        };
        self.epoch_floor = self.epoch_floor.max(epoch.0);
        Swap::Won(Entry { slot, epoch })
    }

    /// Puts a process that is at `lost`, which is down, back to `own` at a new epoch. Returns the
    /// new entry, or `None` if it is not there.
    pub fn take_back(&mut self, process: GlobalPid, lost: Slot, own: Slot) -> Option<Entry> {
        let entry = self.get(process).filter(|entry| entry.slot == lost)?;
        match self.swap(process, entry.epoch, own) {
            Swap::Won(entry) => Some(entry),
            Swap::Lost(_) | Swap::Unknown => None,
        }
    }

    /// Forgets a process that has ended.
    pub fn remove(&mut self, process: GlobalPid) -> Option<Entry> {
        let entry = self.entries.remove(process)?;
        if self.ended.len() == ENDED_MAX {
            self.ended.pop_front();
        }
        // Without this entry, the source relies on the target's reply.
        if self.ended.try_reserve(1).is_ok() {
            self.ended.push_back((process, entry));
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot(number: u8) -> Slot {
        Slot::new(number).expect("a slot")
    }

    #[test]
    fn one_swap_wins() {
        let process = GlobalPid::new(1, 7);
        let mut directory = Directory::new(0);
        assert_eq!(directory.swap(process, Epoch(1), slot(2)), Swap::Unknown);
        let first = directory.enter(process, slot(0)).expect("memory");
        assert_eq!(directory.enter(process, slot(0)), Ok(first));
        let moved = Entry { slot: slot(2), epoch: Epoch(first.epoch.0 + 1) };
        assert_eq!(directory.swap(process, first.epoch, slot(2)), Swap::Won(moved));
        assert_eq!(directory.swap(process, first.epoch, slot(0)), Swap::Lost(moved));
        // The same request again has the same answer.
        assert_eq!(directory.swap(process, first.epoch, slot(2)), Swap::Won(moved));
        assert_eq!(directory.swap(process, Epoch(9), slot(1)), Swap::Lost(moved));
    }

    #[test]
    fn epochs_are_never_reused() {
        let process = GlobalPid::new(1, 7);
        let mut directory = Directory::new(0);
        let first = directory.enter(process, slot(0)).expect("memory");
        directory.swap(process, first.epoch, slot(1));
        assert_eq!(directory.take_back(process, slot(2), slot(0)), None);
        let back = directory.take_back(process, slot(1), slot(0)).expect("was there");
        assert!(back.epoch > first.epoch);
        directory.remove(process);
        let next = directory.enter(process, slot(0)).expect("memory");
        assert!(next.epoch > back.epoch);
    }

    #[test]
    fn only_the_last_node_can_claim_an_exited_process() {
        let mut directory = Directory::new(0);
        let end = |directory: &mut Directory, pid| {
            let process = GlobalPid::new(1, pid);
            directory.enter(process, slot(1)).expect("memory");
            (process, directory.remove(process).expect("entered").epoch)
        };
        let (process, epoch) = end(&mut directory, 7);
        let won = Swap::Won(Entry { slot: slot(1), epoch: Epoch(epoch.0 + 1) });
        for pid in (8..).take(ENDED_MAX) {
            assert_eq!(directory.swap(process, epoch, slot(2)), Swap::Unknown);
            assert_eq!(directory.swap(process, epoch, slot(1)), won);
            assert!(end(&mut directory, pid).1 .0 > epoch.0 + 1);
        }
        assert_eq!(directory.swap(process, epoch, slot(1)), Swap::Unknown);
    }

    #[test]
    fn the_last_epoch_is_the_last() {
        let process = GlobalPid::new(1, 7);
        let mut directory = Directory::new(u64::MAX - 1);
        let last = directory.enter(process, slot(0)).expect("memory");
        assert_eq!(last.epoch, Epoch(u64::MAX));
        assert_eq!(directory.swap(process, last.epoch, slot(1)), Swap::Lost(last));
    }
}
