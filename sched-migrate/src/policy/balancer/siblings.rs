//! Keeps a process at home if system calls or waits for files have undone the moves of its
//! siblings, or would.
//!
//! The workers of one program make the same calls, and may be replaced long before one of them has
//! a history of its own. A user also runs the same tests or script again and again, so a
//! measurement of the waits for files outlasts its job.

use alloc::collections::{BTreeMap, VecDeque};

use netproto::time::{Duration, Instant};

use super::process::FILE_WAIT_LIFETIME;
use super::{History, ProcessId, ProcessSample};

/// How many of a group's latest moves count.
const MOVES_MAX: usize = 8;
const GROUPS_MAX: usize = 1024;
/// A move is undone if the process returns within this multiple of its cost. It has then gained
/// little more than the way out and back has taken.
const SHORT_STAY: u64 = 5;
/// The first pause, as a multiple of a move's cost. It is short because a program may need its home
/// only while it starts.
const FIRST_PAUSE: u64 = 20;
const PAUSE_GROWTH: u64 = 8;
const PAUSE_MAX: Duration = Duration::from_ms(15 * 60 * 1000);

/// The children of one process that run the same command, including future ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Group {
    /// This comes first, so that the groups with one purpose are adjacent.
    purpose: Option<u64>,
    parent: ProcessId,
    command: u64,
}

impl Group {
    pub(super) fn of(process: &ProcessSample) -> Self {
        let parent = ProcessId { pid: process.parent, ..process.id };
        Self { purpose: process.purpose, parent, command: process.command }
    }
}

#[derive(Debug)]
struct Left {
    unit: ProcessId,
    /// When the move ended, or else when it began.
    at: Instant,
    cost: Duration,
    is_moving: bool,
    is_undone: bool,
    /// What it has measured on the other node, if it was file-bound when it asked to return.
    measured: Option<(Instant, History)>,
}

#[derive(Debug, Default)]
struct Record {
    moves: VecDeque<Left>,
    /// The length and the end of the latest pause.
    pause: Option<(Duration, Instant)>,
    /// Until when a call that a member has made at home is expected to recur.
    expected: Option<Instant>,
}

impl Record {
    fn is_paused(&self, now: Instant) -> bool {
        self.pause.is_some_and(|(_, until)| now < until)
    }
}

/// What a home has seen of the moves of each group.
#[derive(Debug, Default)]
pub(super) struct Siblings(BTreeMap<Group, Record>);

impl Siblings {
    pub(super) fn must_stay(&self, now: Instant, group: Group) -> bool {
        let expects_call = |it: &Record| it.expected.is_some_and(|until| now < until);
        self.0.get(&group).is_some_and(|it| it.is_paused(now) || expects_call(it))
    }

    fn record(&mut self, group: Group) -> &mut Record {
        if self.0.len() >= GROUPS_MAX && !self.0.contains_key(&group) {
            let latest = |it: &Record| it.moves.back().map(|it| it.at).max(it.expected);
            let oldest = self.0.iter().min_by_key(|(_, it)| latest(it));
            oldest.map(|(group, _)| *group).and_then(|group| self.0.remove(&group));
        }
        self.0.entry(group).or_default()
    }

    /// A process has made a call at home for which it would have had to return. `cost` is that of
    /// moving it.
    pub(super) fn needs_home(&mut self, now: Instant, group: Group, cost: Duration) {
        self.record(group).expected = Some(now.after(cost.times(FIRST_PAUSE).min(PAUSE_MAX)));
    }

    /// A unit begins to leave its home. Its return may be reported before the end of this move.
    pub(super) fn leaves(&mut self, now: Instant, group: Group, unit: ProcessId, cost: Duration) {
        let moves = &mut self.record(group).moves;
        if moves.len() >= MOVES_MAX {
            moves.pop_front();
        }
        let (is_moving, is_undone) = (true, false);
        moves.push_back(Left { unit, at: now, cost, is_moving, is_undone, measured: None });
    }

    /// That move has taken this long, or has failed.
    pub(super) fn moved(&mut self, now: Instant, unit: ProcessId, duration: Option<Duration>) {
        let is_meant = |it: &Left| it.unit == unit && it.is_moving;
        for Record { moves, .. } in self.0.values_mut() {
            moves.retain(|it| !is_meant(it) || duration.is_some());
            if let Some((left, duration)) = moves.iter_mut().find(|it| is_meant(it)).zip(duration) {
                (left.at, left.cost, left.is_moving) = (now, left.cost.max(duration), false);
            }
        }
    }

    /// A unit that waits for its home, as its history shows, is being sent back.
    pub(super) fn note_file_bound(&mut self, now: Instant, unit: ProcessId, history: History) {
        let moves = self.0.values_mut().flat_map(|it| &mut it.moves);
        if let Some(left) = moves.filter(|it| it.unit == unit).last() {
            left.measured = Some((now, history));
        }
    }

    /// Whether a unit has left at most this long ago.
    pub(super) fn has_just_left(&self, now: Instant, unit: ProcessId, span: Duration) -> bool {
        let mut moves = self.0.values().flat_map(|it| &it.moves);
        moves.any(|it| it.unit == unit && now.since(it.at) <= span)
    }

    /// The measurement that stands for a group, if at least half of its moves have ended so. It is
    /// the one with the fewest calls, which have been enough to send a member back. A group that
    /// has made no move goes by the latest one that has had its purpose in another job.
    pub(super) fn measurement(&self, now: Instant, group: Group) -> Option<History> {
        let own = self.0.get(&group).filter(|it| !it.moves.is_empty());
        let moves = &own.or_else(|| self.predecessor(group))?.moves;
        let all = moves.iter().filter_map(|it| it.measured);
        let recent = all.filter(|(at, _)| now.since(*at) < FILE_WAIT_LIFETIME).map(|it| it.1);
        let is_usual = 2 * recent.clone().count() >= moves.len();
        // Without calls that a home can see, nothing would show that this job is different.
        let can_lapse = |it: &History| own.is_some() || it.io_rate / 2 > 0;
        recent.min_by_key(|it| it.io_rate).filter(|it| is_usual && can_lapse(it))
    }

    fn predecessor(&self, group: Group) -> Option<&Record> {
        let first =
            Group { purpose: Some(group.purpose?), parent: ProcessId::default(), command: 0 };
        let alike = self.0.range(first..).take_while(|(it, _)| it.purpose == group.purpose);
        let others = alike.filter(|(it, _)| it.parent.job != group.parent.job).map(|it| it.1);
        others.max_by_key(|it| it.moves.back().map(|it| it.at))
    }

    /// A system call has forced a unit home. Its group stays if half of its moves were undone, so
    /// that one odd task does not hold up a batch.
    pub(super) fn returns(&mut self, now: Instant, unit: ProcessId) {
        for record in self.0.values_mut() {
            let Some(left) = record.moves.iter_mut().rfind(|it| it.unit == unit) else { continue };
            left.is_undone = left.is_moving || now.since(left.at) < left.cost.times(SHORT_STAY);
            let (is_undone, first) = (left.is_undone, left.cost.times(FIRST_PAUSE));
            if record.is_paused(now) {
                continue;
            }
            let undone = record.moves.iter().filter(|it| it.is_undone).count();
            let next = record.pause.map_or(first, |(last, _)| last.times(PAUSE_GROWTH));
            let pause = next.min(PAUSE_MAX);
            if 2 * undone < record.moves.len() {
                record.pause = None;
            } else if is_undone {
                record.pause = Some((pause, now.after(pause)));
            }
        }
    }
}
