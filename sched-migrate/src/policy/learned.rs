//! Learns from the finished runs of one job which of its programs are worth placing at exec.
//!
//! A program is identified together with its parent's program, because the same interpreter does
//! long work under `xargs` and trivial work under a script. [`super::targets`] chooses the node.

use netproto::time::{Duration, Instant};

use crate::table::Table;

/// The most pairs that a job remembers. The least recently used one is replaced.
const PAIRS_MAX: usize = 128;
/// How often the number of runs that a pair needs may double.
const SETBACKS_MAX: u8 = 6;
/// A pair is forgotten if it has not been used in a whole period of this length. A login job lasts
/// for weeks, in which the same interpreter does very different work.
const PERIOD: Duration = Duration::from_ms(30 * 60 * 1000);

/// The device and inode numbers of an executable file.
pub type Program = (u64, u64);

/// A program and that of the process which started it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pair {
    /// The executed file; for a script, its interpreter.
    pub program: Program,
    /// The parent's executable.
    pub parent: Program,
}

/// What a run must be like to count in favour of its pair.
#[derive(Debug, Clone, Copy)]
pub struct Thresholds {
    /// The least CPU time that repays a placement.
    pub cpu_time: Duration,
    /// What a request to the home costs on another node.
    pub round_trip: Duration,
    /// How many suitable runs in a row it takes. Zero turns learning off.
    pub runs: u32,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self { cpu_time: Duration::ZERO, round_trip: Duration::ZERO, runs: 0 }
    }
}

/// The resource usage of a process, including that of the children it has waited for.
#[derive(Debug, Clone, Copy, Default)]
pub struct Usage {
    /// CPU time in nanoseconds.
    pub cpu_ns: u64,
    /// Read and write system calls. At home, these estimate the requests that it would send.
    pub io_calls: u64,
    /// Voluntary context switches. On another node, each request to the home causes one.
    pub sleeps: u64,
    /// The peak of its resident memory, in pages.
    pub pages: u64,
}

impl Usage {
    /// What was added to an earlier reading.
    pub fn since(self, earlier: Self) -> Self {
        Self {
            cpu_ns: self.cpu_ns.saturating_sub(earlier.cpu_ns),
            io_calls: self.io_calls.saturating_sub(earlier.io_calls),
            sleeps: self.sleeps.saturating_sub(earlier.sleeps),
            pages: self.pages,
        }
    }

    fn repays_placement(&self, thresholds: &Thresholds) -> bool {
        let wait_ns = self.io_calls.max(self.sleeps).saturating_mul(thresholds.round_trip.as_ns());
        self.cpu_ns >= thresholds.cpu_time.as_ns().max(wait_ns)
    }
}

/// Where a finished run took place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Course {
    /// It started at home.
    Local,
    /// It was placed, and ended on another node.
    Placed,
    /// It was placed, and came back.
    Returned,
}

#[derive(Debug, Clone, Copy, Default)]
struct Record {
    /// Suitable runs since the last unsuitable one.
    streak: u32,
    /// The most pages that a run of the streak had.
    pages: u64,
    /// Each one doubles the streak that is needed. Some programs look suitable at home and prove
    /// otherwise only elsewhere, and would be placed again after every few runs.
    setbacks: u8,
    starts_listed: bool,
    last_used: u64,
}

impl Record {
    fn is_learned(&self, thresholds: &Thresholds) -> bool {
        let needed = u64::from(thresholds.runs) << self.setbacks;
        needed != 0 && u64::from(self.streak) >= needed && !self.starts_listed
    }
}

/// What one job has learned.
#[derive(Debug, Default)]
pub struct History {
    pairs: Table<Pair, Record>,
    uses: u64,
    /// When the current period began, and the value of `uses` at that time.
    period: Option<(Instant, u64)>,
}

impl History {
    /// Forgets the pairs that have not been used for a long time.
    pub fn expire(&mut self, now: Instant) {
        let (began, uses) = *self.period.get_or_insert((now, self.uses));
        if now.since(began) >= PERIOD {
            let was_idle = now.since(began) >= PERIOD.times(2);
            self.pairs.retain(|_, it| !was_idle && it.last_used > uses);
            self.period = Some((now, self.uses));
        }
    }

    /// The pages that the next run is expected to need, if the pair is worth placing.
    pub fn learned(&self, pair: Pair, thresholds: &Thresholds) -> Option<u64> {
        self.pairs.get(pair).filter(|it| it.is_learned(thresholds)).map(|it| it.pages)
    }

    /// Counts a run that has exited, or has executed another program.
    pub fn finished(&mut self, pair: Pair, usage: Usage, course: Course, thresholds: &Thresholds) {
        if course != Course::Returned && usage.repays_placement(thresholds) {
            let Some(record) = self.record(pair) else { return };
            record.streak = record.streak.saturating_add(1);
            record.pages = record.pages.max(usage.pages);
            if course == Course::Placed && record.is_learned(thresholds) {
                record.setbacks = record.setbacks.saturating_sub(1);
            }
        } else if let Some(record) = self.pairs.get_mut(pair) {
            // Runs that were placed at the same time count as one setback.
            if course != Course::Local && record.is_learned(thresholds) {
                record.setbacks = (record.setbacks + 1).min(SETBACKS_MAX);
            }
            (record.streak, record.pages) = (0, 0);
        }
    }

    /// A run of the pair has started a listed program, directly or through descendants. Such a pair
    /// stays at home, from where the listed programs are placed and survive the loss of a node.
    pub fn started_listed(&mut self, pair: Pair) {
        if let Some(record) = self.record(pair) {
            record.starts_listed = true;
        }
    }

    /// Finds or creates the record of a pair. Without memory, nothing is learned about it.
    fn record(&mut self, pair: Pair) -> Option<&mut Record> {
        if self.pairs.get(pair).is_none() {
            if self.pairs.len() >= PAIRS_MAX {
                let (oldest, _) = self.pairs.iter().min_by_key(|(_, it)| it.last_used)?;
                self.pairs.remove(oldest);
            }
            self.pairs.insert(pair, Record::default()).ok()?;
        }
        self.uses += 1;
        let record = self.pairs.get_mut(pair)?;
        record.last_used = self.uses;
        Some(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const THRESHOLDS: Thresholds = Thresholds {
        cpu_time: Duration::from_ms(100),
        round_trip: Duration::from_us(200),
        runs: 3,
    };
    const LONG: Usage = Usage { cpu_ns: 1_000_000_000, io_calls: 300, sleeps: 5, pages: 700 };
    const SHORT: Usage = Usage { cpu_ns: 5_000_000, io_calls: 3, ..LONG };
    const XZ: Pair = pair(1);

    const fn pair(inode: u64) -> Pair {
        Pair { program: (8, inode), parent: (8, 1000) }
    }

    fn is_learned(history: &History, pair: Pair) -> bool {
        history.learned(pair, &THRESHOLDS).is_some()
    }

    /// Adds long runs at home until the pair is learned, and returns how many it took.
    fn teach(history: &mut History, pair: Pair) -> Option<u32> {
        (1..1000).find(|_| {
            history.finished(pair, LONG, Course::Local, &THRESHOLDS);
            is_learned(history, pair)
        })
    }

    #[test]
    fn a_pair_is_learned_from_runs_in_a_row() {
        let mut history = History::default();
        for usage in [LONG, LONG, SHORT].into_iter().cycle().take(30) {
            history.finished(XZ, usage, Course::Local, &THRESHOLDS);
            assert!(!is_learned(&history, XZ));
        }
        assert_eq!(teach(&mut history, XZ), Some(3));
        assert_eq!(history.learned(XZ, &THRESHOLDS), Some(700));
        assert!(!is_learned(&history, Pair { parent: (8, 1001), ..XZ }), "another parent");
        assert_eq!(history.learned(XZ, &Thresholds::default()), None, "learning is off");
    }

    #[test]
    fn one_unsuitable_run_ends_the_placement() {
        for (usage, course) in [
            (SHORT, Course::Local),
            (Usage { io_calls: 6000, ..LONG }, Course::Local),
            (Usage { sleeps: 6000, ..LONG }, Course::Placed),
            (LONG, Course::Returned),
        ] {
            let mut history = History::default();
            teach(&mut history, XZ);
            history.finished(XZ, usage, course, &THRESHOLDS);
            assert!(!is_learned(&history, XZ), "{usage:?} {course:?}");
        }
    }

    #[test]
    fn a_program_that_keeps_returning_is_tried_ever_more_rarely() {
        let mut history = History::default();
        for expected in [3, 6, 12, 24, 48, 96, 192, 192] {
            assert_eq!(teach(&mut history, XZ), Some(expected));
            (0..4).for_each(|_| history.finished(XZ, LONG, Course::Returned, &THRESHOLDS));
        }
        teach(&mut history, XZ);
        (0..6).for_each(|_| history.finished(XZ, LONG, Course::Placed, &THRESHOLDS));
        history.finished(XZ, SHORT, Course::Local, &THRESHOLDS);
        assert_eq!(teach(&mut history, XZ), Some(3), "successful placements make up for it");
    }

    #[test]
    fn a_compiler_driver_is_never_learned() {
        let mut history = History::default();
        history.started_listed(XZ);
        assert_eq!(teach(&mut history, XZ), None);
    }

    #[test]
    fn the_table_is_bounded_and_keeps_what_is_in_use() {
        let mut history = History::default();
        teach(&mut history, XZ);
        for inode in 2..500 {
            history.finished(pair(inode), SHORT, Course::Local, &THRESHOLDS);
        }
        assert_eq!(history.pairs.len(), 1, "short runs take no room");
        for inode in 2..500 {
            teach(&mut history, pair(inode));
            history.finished(XZ, LONG, Course::Placed, &THRESHOLDS);
            assert!(is_learned(&history, XZ));
        }
        assert_eq!(history.pairs.len(), PAIRS_MAX);
        assert!(!is_learned(&history, pair(2)));
    }

    #[test]
    fn an_unused_pair_is_forgotten() {
        let mut history = History::default();
        history.started_listed(pair(2));
        for periods in 0..3 {
            teach(&mut history, XZ);
            history.expire(Instant::ZERO.after(PERIOD.times(periods)));
            assert!(is_learned(&history, XZ));
        }
        assert_eq!(teach(&mut history, pair(2)), Some(3));
        history.expire(Instant::ZERO.after(PERIOD.times(4)));
        assert!(!is_learned(&history, XZ));
    }

    #[test]
    fn usage_before_the_exec_does_not_count() {
        let after = Usage { cpu_ns: LONG.cpu_ns + SHORT.cpu_ns, ..LONG };
        assert!(after.repays_placement(&THRESHOLDS));
        assert!(!after.since(LONG).repays_placement(&THRESHOLDS));
    }
}
