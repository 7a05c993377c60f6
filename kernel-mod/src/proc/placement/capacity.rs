//! The reported capacity of each node, and the programs of this node that count against it.

use holon_uapi::{
    load::{CapacitySet, NodeCapacity},
    proc::SLOTS,
};
use kapi::{keyed::Keyed, Errno, Result};
use netproto::{time::Duration, Slot};
use sched_migrate::policy::capacity::{Capacities, Report};

use super::{learn, listed::PLACEMENT};
use crate::{
    base::ioctl::{must_be_zero, read_arg, read_array, OpenFile},
    job::{self, Tables},
    net,
    proc::types::ids::slot_of,
};

pub(super) static CAPACITIES: Keyed<Capacities> = Keyed::new(Capacities::EMPTY);

/// A number of programs for each node.
pub(super) struct Counts([u16; SLOTS]);

impl Counts {
    pub(super) const ZERO: Self = Self([0; SLOTS]);

    pub(super) fn at(&self, slot: Slot) -> u32 {
        self.0.get(slot.index()).copied().unwrap_or(0).into()
    }

    pub(super) fn add(&mut self, slot: Slot, change: i16) {
        if let Some(count) = self.0.get_mut(slot.index()) {
            *count = count.saturating_add_signed(change);
        }
    }

    /// Adds the listed programs to these learned ones.
    pub(super) fn with_listed(mut self, tables: &Tables) -> Self {
        for (count, listed) in self.0.iter_mut().zip(&tables[&PLACEMENT].running.0) {
            *count = count.saturating_add(*listed);
        }
        self
    }
}

pub(crate) fn set(_file: &OpenFile, arg: u64) -> Result<u64> {
    let call: CapacitySet = read_arg(arg)?;
    let entries = read_array(call.entries, call.count, SLOTS)?;
    let own = net::own_slot().ok_or(Errno::ENOTCONN)?;
    let until = net::now().after(Duration::from_ms(call.valid_ms.into()));
    let mut tables = job::lock()?;
    let running = learn::running(&tables, own, None).with_listed(&tables);
    for NodeCapacity { slot, cpus, busy, reserved, free_pages } in entries {
        must_be_zero(&[reserved])?;
        let (slot, report) = (slot_of(slot)?, Report { cpus, busy, free_pages });
        tables[&CAPACITIES].report(slot, report, running.at(slot), until);
    }
    Ok(0)
}

/// Frees this module's table at unload.
pub(crate) fn clear(tables: &mut Tables) {
    tables[&CAPACITIES] = Capacities::EMPTY;
}
