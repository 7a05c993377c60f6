//! Decides whether a [learned](super::learned) program leaves its home, and for which node.
//!
//! An exec cannot wait for other nodes to be asked. The daemon therefore reports their capacity in
//! advance, for as long as a job asks for it, and the programs placed since are counted against it.

use netproto::time::{Duration, Instant};
use netproto::Slot;

use crate::table::Table;

/// The shortest time between two requests of a job for room.
const ASK_INTERVAL: Duration = Duration::from_ms(1000);

/// The load of the home when a learned program starts there.
#[derive(Debug, Clone, Copy)]
pub struct Home {
    /// Its CPUs.
    pub cpus: u32,
    /// All runnable threads but the caller. This may include its parent, which is about to wait.
    pub runnable: u32,
    /// The other learned programs that run there.
    pub learned: u32,
}

impl Home {
    /// Whether it has no CPU left for another program. One runnable thread may be the parent, and
    /// is ignored unless learned programs account for it.
    pub fn is_full(&self) -> bool {
        self.runnable > self.cpus || self.lasting_load() >= self.cpus
    }

    /// The part of the load that is known to outlast this moment.
    fn lasting_load(&self) -> u32 {
        self.runnable.min(self.learned)
    }

    /// Whether a program would get a larger share of a CPU on a node with `cpus` and `busy`.
    fn is_slower_than(&self, cpus: u32, busy: u32) -> bool {
        let with_program = |load: u32| u64::from(load) + 1;
        with_program(busy) * u64::from(self.cpus)
            < with_program(self.lasting_load()) * u64::from(cpus)
    }
}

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

#[derive(Debug, Clone, Copy)]
struct Room {
    cpus: u32,
    /// Its runnable threads that are not learned programs of this home.
    others: u32,
    /// The most programs of this home that have run there at once since the report.
    peak: u32,
    free_pages: u64,
    until: Instant,
}

/// The nodes on which one job may place learned programs.
#[derive(Debug, Default)]
pub struct Rooms {
    nodes: Table<Slot, Room>,
    asked: Option<Instant>,
    /// Whether a program has found no free CPU since the last request.
    is_short: bool,
}

impl Rooms {
    /// Accepts the report of a node on which `running` programs of this home run now. Returns how
    /// many of its CPUs are free for them.
    pub fn report(&mut self, slot: Slot, report: Report, running: u32, until: Instant) -> u32 {
        // The node's figure is an average, and still includes programs that have just exited.
        let ours = self.nodes.get(slot).map_or(running, |room| room.peak.max(running));
        let (cpus, others) = (report.cpus, report.busy.saturating_sub(ours));
        let room = Room { cpus, others, peak: running, free_pages: report.free_pages, until };
        self.nodes.insert(slot, room).map_or(0, |()| cpus.saturating_sub(others))
    }

    /// Stops using nodes until their next report.
    pub fn close(&mut self, is_closed: impl Fn(Slot) -> bool) {
        self.nodes.retain(|slot, _| !is_closed(slot));
    }

    /// Chooses the node with the most free CPUs for a program that needs `pages` of memory.
    ///
    /// A node without a free CPU qualifies if it is less loaded than the home. The balancer would
    /// otherwise move the program there a moment later, which costs much more than placing it.
    pub fn take(
        &mut self,
        now: Instant,
        pages: u64,
        home: Home,
        running: impl Fn(Slot) -> u32,
    ) -> Option<Slot> {
        let busy = |slot, room: &Room| room.others.saturating_add(running(slot));
        let free = |slot, room: &Room| i64::from(room.cpus) - i64::from(busy(slot, room));
        // The next run may need more memory than the earlier ones did.
        let fits = |room: &Room| now < room.until && pages <= room.free_pages / 2;
        let helps = |slot, room: &Room| {
            free(slot, room) > 0 || home.is_slower_than(room.cpus, busy(slot, room))
        };
        let open = self.nodes.iter_mut().filter(|(slot, it)| fits(it) && helps(*slot, it));
        let share = |slot, it: &Room| u64::from(it.cpus) * 1000 / (u64::from(busy(slot, it)) + 1);
        let best = open.max_by_key(|(slot, it)| (free(*slot, it).max(0), share(*slot, it)));
        self.is_short |= best.as_ref().is_none_or(|(slot, it)| free(*slot, it) <= 0);
        let (slot, room) = best?;
        room.peak = room.peak.max(running(slot) + 1);
        room.free_pages -= pages;
        Some(slot)
    }

    /// Called after [`Self::take`]. If it is time to ask the daemon for further reports, returns
    /// whether the job needs more nodes than it has.
    pub fn ask(&mut self, now: Instant) -> Option<bool> {
        if self.asked.is_some_and(|asked| now < asked.after(ASK_INTERVAL)) {
            return None;
        }
        self.asked = Some(now);
        Some(core::mem::take(&mut self.is_short))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    fn at(ms: u64) -> Instant {
        Instant::ZERO.after(Duration::from_ms(ms))
    }

    fn slot(number: u8) -> Slot {
        Slot::new(number).expect("a slot")
    }

    fn node(cpus: u32, busy: u32) -> Report {
        Report { cpus, busy, free_pages: 1000 }
    }

    /// The nodes that get programs which never exit, from a home whose one CPU is just full.
    fn fill(rooms: &mut Rooms, now: Instant, pages: u64) -> Vec<u8> {
        fill_from(Home { cpus: 1, runnable: 2, learned: 0 }, rooms, now, pages)
    }

    fn fill_from(home: Home, rooms: &mut Rooms, now: Instant, pages: u64) -> Vec<u8> {
        let mut chosen: Vec<u8> = Vec::new();
        while let Some(next) = rooms.take(now, pages, home, |slot| {
            chosen.iter().map(|it| u32::from(*it == slot.get())).sum()
        }) {
            chosen.push(next.get());
        }
        chosen
    }

    #[test]
    fn a_parent_that_is_still_runnable_does_not_fill_the_home() {
        let is_home_full = |cpus, runnable, learned| Home { cpus, runnable, learned }.is_full();
        assert!(!is_home_full(1, 1, 0), "a sequential script");
        assert!(is_home_full(1, 1, 1) && is_home_full(2, 2, 2));
        assert!(is_home_full(2, 3, 0), "other work");
        assert!(!is_home_full(2, 1, 4), "the learned programs sleep");
    }

    #[test]
    fn free_cpus_are_used() {
        let mut rooms = Rooms::default();
        for (number, report, limit) in [(1, node(4, 1), 3), (2, node(2, 1), 1), (3, node(2, 5), 0)]
        {
            assert_eq!(rooms.report(slot(number), report, 0, at(3000)), limit);
        }
        assert!(fill(&mut rooms, at(3000), 1).is_empty(), "the reports have expired");
        assert_eq!(fill(&mut rooms, at(0), 1), [1, 1, 2, 1]);
        rooms.close(|it| it == slot(1));
        assert_eq!(fill(&mut rooms, at(0), 1), [2]);
    }

    #[test]
    fn a_busy_node_gets_programs_while_it_is_less_loaded_than_the_home() {
        let placed = |home_cpus, learned, report| {
            let mut rooms = Rooms::default();
            rooms.report(slot(1), report, 0, at(3000));
            let home = Home { cpus: home_cpus, runnable: learned + 1, learned };
            fill_from(home, &mut rooms, at(0), 1).len()
        };
        assert_eq!(placed(1, 1, node(1, 0)), 1);
        assert_eq!(placed(1, 2, node(1, 0)), 2, "four tasks on two CPUs");
        assert_eq!(placed(1, 2, node(1, 2)), 0, "equal loads");
        assert_eq!(placed(4, 8, node(1, 0)), 2, "loads count per CPU");
    }

    #[test]
    fn placed_programs_are_not_mistaken_for_other_work() {
        let mut rooms = Rooms::default();
        rooms.report(slot(1), node(2, 0), 0, at(3000));
        assert_eq!(fill(&mut rooms, at(0), 1), [1, 1]);
        assert_eq!(rooms.report(slot(1), node(2, 2), 0, at(3000)), 2, "they have just exited");
        assert_eq!(rooms.report(slot(1), node(2, 2), 0, at(3000)), 0);
    }

    #[test]
    fn memory_limits_the_programs_too() {
        let mut rooms = Rooms::default();
        rooms.report(slot(1), node(8, 0), 0, at(3000));
        assert!(fill(&mut rooms, at(0), 501).is_empty());
        assert_eq!(fill(&mut rooms, at(0), 300), [1, 1]);
    }

    #[test]
    fn a_shortage_is_reported_with_the_next_request() {
        let mut rooms = Rooms::default();
        assert_eq!(rooms.ask(at(0)), Some(false));
        assert!(fill(&mut rooms, at(1), 1).is_empty());
        assert_eq!([999, 1000, 2000].map(|ms| rooms.ask(at(ms))), [None, Some(true), Some(false)]);
    }

    #[test]
    fn among_full_nodes_the_largest_share_of_a_cpu_wins() {
        let [small, large] = [1, 2].map(|slot| Slot::new(slot).expect("a slot"));
        let mut rooms = Rooms::default();
        rooms.report(small, Report { cpus: 1, busy: 1, free_pages: 100 }, 0, at(1000));
        rooms.report(large, Report { cpus: 16, busy: 17, free_pages: 100 }, 0, at(1000));
        let home = Home { cpus: 1, runnable: 4, learned: 4 };
        assert_eq!(rooms.take(at(0), 1, home, |_| 0), Some(large));
    }
}
