//! The free capacity of each node, from which both listed and learned programs are placed.
//!
//! An exec cannot wait for other nodes to be asked, so the daemon reports their load in advance. A
//! report is split into the programs that this node has placed, whose number is always known
//! exactly, and the other load, which is taken to be constant until the report expires.

use netproto::time::Instant;
use netproto::Slot;

use crate::table::Table;

/// The capacity that a node has reported.
#[derive(Debug, Clone, Copy)]
pub struct Report {
    /// Its CPUs.
    pub cpus: u32,
    /// Its runnable threads, including the programs that were placed there.
    pub busy: u32,
    /// Its available memory, in pages.
    pub free_pages: u64,
}

/// The capacity of a node, without the programs that this node has placed there.
#[derive(Debug, Clone, Copy)]
pub struct Capacity {
    /// Its CPUs.
    pub cpus: u32,
    /// Its other runnable threads.
    pub others: u32,
    /// Its available pages, less those that the programs placed since the report will need.
    pub free_pages: u64,
    /// The most placed programs that have run there at once since the report.
    peak: u32,
    until: Instant,
}

impl Capacity {
    /// The other threads to assume on a peer. Polling resumes only when a program leaves, so an
    /// expired report may rank a peer, but must not make it look worse than a full home.
    pub fn others_at(&self, now: Instant) -> u32 {
        match now < self.until {
            true => self.others,
            false => self.others.min(self.cpus),
        }
    }
}

/// The latest report of each node.
#[derive(Debug, Default)]
pub struct Capacities(Table<Slot, Capacity>);

impl Capacities {
    /// A table without reports.
    pub const EMPTY: Self = Self(Table::new());

    /// Accepts the report of a node on which `running` placed programs run now.
    pub fn report(&mut self, slot: Slot, report: Report, running: u32, until: Instant) {
        // The node's figure is an average, and still includes programs that have just exited.
        let ours = self.0.get(slot).map_or(running, |old| old.peak.max(running));
        let Report { cpus, busy, free_pages } = report;
        let others = busy.saturating_sub(ours);
        // Without memory, the node stays unknown until its next report.
        let _ = self.0.insert(slot, Capacity { cpus, others, free_pages, peak: running, until });
    }

    /// The capacity of a node, unless its report has expired.
    pub fn get(&self, slot: Slot, now: Instant) -> Option<&Capacity> {
        self.latest(slot).filter(|node| now < node.until)
    }

    /// The capacity of a node, however old its report is.
    pub fn latest(&self, slot: Slot) -> Option<&Capacity> {
        self.0.get(slot)
    }

    /// Records that a program which needs `pages` joins `running` others on a node.
    pub fn charge(&mut self, slot: Slot, running: u32, pages: u64) {
        if let Some(node) = self.0.get_mut(slot) {
            node.peak = node.peak.max(running.saturating_add(1));
            node.free_pages = node.free_pages.saturating_sub(pages);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placed_programs_are_not_mistaken_for_other_work() {
        let (mut nodes, slot) = (Capacities::EMPTY, Slot::new(1).expect("a slot"));
        let others = |nodes: &mut Capacities, busy| {
            nodes.report(slot, Report { cpus: 2, busy, free_pages: 0 }, 0, Instant::ZERO);
            nodes.latest(slot).map(|node| node.others)
        };
        assert_eq!(others(&mut nodes, 0), Some(0));
        nodes.charge(slot, 1, 0);
        assert_eq!(others(&mut nodes, 2), Some(0), "they have just exited");
        assert_eq!(others(&mut nodes, 2), Some(2));
        assert!(nodes.get(slot, Instant::ZERO).is_none(), "the report has expired");
    }

    #[test]
    fn a_past_overload_does_not_rule_a_peer_out() {
        let until = Instant::ZERO.after(netproto::time::Duration::from_ms(1));
        let node = Capacity { cpus: 2, others: 50, free_pages: 0, peak: 0, until };
        assert_eq!([Instant::ZERO, until].map(|now| node.others_at(now)), [50, 2]);
    }
}
