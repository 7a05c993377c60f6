//! Stride detection for one sequence of related faults.

use super::{Shape, WINDOW_MAX};

/// The number of fault distances in the history.
const HISTORY: usize = 32;

/// The smallest window of the majority vote.
const VOTE_WINDOW_MIN: usize = 4;

/// The extra age of a pattern without a confirmed stride, which causes it to be replaced first.
const NO_STRIDE_PENALTY: u32 = 256;

/// The latest chunk that was requested along a stride.
#[derive(Debug, Clone, Copy)]
struct Run {
    stride: i64,
    /// The chunk's first page. `last` is inclusive.
    first: u64,
    last: u64,
}

impl Run {
    /// The number of strides between two pages, if it is whole and within two full chunks.
    fn steps(&self, from: u64, to: u64) -> Option<i64> {
        let steps = distance(from, to).checked_div(self.stride)?;
        let is_on_stride = steps.checked_mul(self.stride) == Some(distance(from, to));
        let reach = 2 * i64::from(WINDOW_MAX);
        (is_on_stride && (-reach..=reach).contains(&steps)).then_some(steps)
    }
}

const fn distance(from: u64, to: u64) -> i64 {
    i64::from_le_bytes(to.wrapping_sub(from).to_le_bytes())
}

/// The history of a sequence of related faults.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pattern {
    last: Option<u64>,
    run: Option<Run>,
    /// A ring buffer. A distance that overflows `i32` is stored as zero, which is never a stride.
    distances: [i32; HISTORY],
    at: usize,
    known: usize,
    /// The number of patterns created since this one was last used.
    age: u32,
    is_single: bool,
}

impl Pattern {
    /// Creates an unused pattern.
    pub(super) const fn new() -> Self {
        let distances = [0; HISTORY];
        let (at, known, age) = (0, 0, 0);
        Self { last: None, run: None, distances, at, known, age, is_single: false }
    }

    /// Starts a pattern at its first fault, with the history of `parent` if one is given.
    pub(super) fn begin(page: u64, parent: Option<Self>) -> Self {
        let known = parent.unwrap_or(Self::new());
        Self { last: Some(page), run: None, age: 0, is_single: true, ..known }
    }

    /// Whether the pattern has had only one fault.
    pub(super) fn is_single(&self) -> bool {
        self.is_single
    }

    /// The distance `back` faults ago.
    fn distance(&self, back: usize) -> i32 {
        let at = self.at.wrapping_sub(back).wrapping_sub(1) % HISTORY;
        self.distances.get(at).copied().unwrap_or(0)
    }

    /// The nonzero distance shared by more than half of the last `window` faults.
    fn majority(&self, window: usize) -> Option<i64> {
        let (mut candidate, mut lead) = (0, 0_usize);
        for back in 0..window {
            let distance = self.distance(back);
            if lead == 0 {
                (candidate, lead) = (distance, 1);
            } else if candidate == distance {
                lead = lead.saturating_add(1);
            } else {
                lead = lead.saturating_sub(1);
            }
        }
        let votes = (0..window).filter(|back| self.distance(*back) == candidate).count();
        (votes > window / 2 && candidate != 0).then_some(candidate.into())
    }

    /// The majority distance in the smallest window that has one.
    pub(super) fn stride(&self) -> Option<i64> {
        let mut window = VOTE_WINDOW_MIN;
        while window <= self.known.min(HISTORY) {
            if let Some(stride) = self.majority(window) {
                return Some(stride);
            }
            window = window.saturating_mul(2);
        }
        None
    }

    pub(super) fn shape(&self) -> Shape {
        self.stride().map_or(Shape::Around, Shape::Stride)
    }

    /// Records a fault. A repeated fault on the same page shows no direction, and is ignored.
    pub(super) fn step(&mut self, page: u64) {
        if self.last == Some(page) {
            return;
        }
        (self.age, self.is_single) = (0, false);
        if let Some(last) = self.last.replace(page) {
            if let Some(entry) = self.distances.get_mut(self.at) {
                *entry = i32::try_from(distance(last, page)).unwrap_or(0);
            }
            self.at = self.at.wrapping_add(1) % HISTORY;
            self.known = self.known.saturating_add(1).min(HISTORY);
        }
    }

    /// Ages this pattern when another one is created.
    pub(super) fn increase_age(&mut self) {
        self.age = self.age.saturating_add(1);
    }

    /// The age by which patterns are replaced. An unused pattern is the oldest.
    pub(super) fn replacement_age(&self) -> u32 {
        match self.last {
            None => u32::MAX,
            Some(_) if self.stride().is_some() && !self.is_single => self.age,
            Some(_) => self.age.saturating_add(NO_STRIDE_PENALTY),
        }
    }

    /// The distance from the last fault to `page`.
    pub(super) fn distance_to(&self, page: u64) -> Option<u64> {
        self.last.map(|last| last.abs_diff(page))
    }

    /// Whether the last fault lies in `low..=high`.
    pub(super) fn is_within(&self, low: u64, high: u64) -> bool {
        self.last.is_some_and(|last| (low..=high).contains(&last))
    }

    /// The latest chunk, unless the stride has changed since it was requested.
    fn run(&self) -> Option<Run> {
        let run = self.run?;
        (self.shape() == Shape::Stride(run.stride)).then_some(run)
    }

    /// Whether `page` lies on the stride, in or near the latest chunk.
    pub(super) fn covers(&self, page: u64) -> bool {
        self.run().is_some_and(|run| run.steps(run.first, page).is_some())
    }

    /// The end of the latest chunk, if `page` has reached its start. Until then no chunk is due.
    pub(super) fn reached_chunk_end(&self, page: u64) -> Option<u64> {
        let run = self.run()?;
        run.steps(run.first, page).filter(|past| *past >= 0).map(|_| run.last)
    }

    /// Records a request for `count` pages along the stride, starting after `page`.
    pub(super) fn record_chunk(&mut self, page: u64, stride: i64, count: u8) {
        let step = |steps: u8| page.checked_add_signed(stride.checked_mul(steps.into())?);
        let ends = step(1).zip(step(count));
        self.run = ends.map(|(first, last)| Run { stride, first, last });
    }

    /// Advances past a range that is mapped without further faults, in the direction of travel.
    pub(super) fn mapped(&mut self, low: u64, high: u64) {
        let goes_down = self.known > 0 && self.distance(0) < 0;
        self.last = Some(if goes_down { low } else { high });
    }
}
