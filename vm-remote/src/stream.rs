//! The order and pace of the background transfer in post-copy.
//!
//! Pages are never removed from the list. A cursor cycles over it until none is outstanding. A
//! fault moves the cursor to just after the faulting page: most programs access memory in ascending
//! order, so this keeps the stream ahead of the process.

use alloc::collections::TryReserveError;
use alloc::vec::Vec;
use core::iter::once;

use netproto::Duration;

use crate::limits::{FETCH_PAGES_MAX, HUGE_PAGES};

/// Consecutive pages that are represented by consecutive device-private frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Chunk {
    /// The first page's frame.
    pub frame: u64,
    /// The first page's number in the address space.
    pub page: u64,
    /// The number of pages.
    pub pages: u64,
}

impl Chunk {
    fn part(&self, offset: u64, max: u64) -> Self {
        Self {
            frame: self.frame.saturating_add(offset),
            page: self.page.saturating_add(offset),
            pages: self.pages.saturating_sub(offset).min(max),
        }
    }

    fn ends_before(&self, frame: u64, page: u64) -> bool {
        self.frame.checked_add(self.pages) == Some(frame)
            && self.page.checked_add(self.pages) == Some(page)
    }
}

/// The pages of one request. Their frames and their page numbers ascend, and both may have gaps
/// within a range of [`FETCH_PAGES_MAX`]. Requests therefore stay large in spite of small mappings,
/// and of the pages that faults have already fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scatter {
    /// The first frame, the first page and the number of pages.
    pub chunk: Chunk,
    /// Bit `n` is set if the page `chunk.page + n` is among them.
    wanted: u32,
    /// The same for the frame `chunk.frame + n`.
    frames: u32,
}

impl Scatter {
    /// The pages of a chunk, of which there must be `1..=`[`FETCH_PAGES_MAX`].
    #[must_use]
    pub fn of(chunk: Chunk) -> Self {
        Self { chunk, wanted: low_bits(chunk.pages), frames: low_bits(chunk.pages) }
    }

    /// Appends as many leading pages of `next` as fit, up to a total of `max`, and returns their
    /// number.
    pub fn extend(&mut self, next: &Chunk, max: u64) -> u64 {
        let beyond = |mask: u32, offset: Option<u64>| {
            u32::try_from(offset?).ok().filter(|by| mask.checked_shr(*by) == Some(0))
        };
        let page = beyond(self.wanted, next.page.checked_sub(self.chunk.page));
        let frame = beyond(self.frames, next.frame.checked_sub(self.chunk.frame));
        let Some((page, frame)) = page.zip(frame) else { return 0 };
        let room = u64::from(FETCH_PAGES_MAX).saturating_sub(page.max(frame).into());
        let taken = next.pages.min(room).min(max.saturating_sub(self.chunk.pages));
        self.wanted |= low_bits(taken) << page;
        self.frames |= low_bits(taken) << frame;
        self.chunk.pages = self.chunk.pages.saturating_add(taken);
        taken
    }

    /// Whether one of the pages has this frame.
    #[must_use]
    pub fn has_frame(&self, frame: u64) -> bool {
        let offset = frame.checked_sub(self.chunk.frame).and_then(|it| u32::try_from(it).ok());
        offset.and_then(|by| self.frames.checked_shr(by)).is_some_and(|rest| rest & 1 != 0)
    }

    /// The number of pages from the first to the last, including the gaps.
    #[must_use]
    pub fn span(&self) -> u16 {
        u16::try_from(u32::BITS.saturating_sub(self.wanted.leading_zeros())).unwrap_or(0)
    }

    /// The gaps, as a mask for [`crate::fetch::PageRequest::skipped`].
    #[must_use]
    pub fn skipped(&self) -> u32 {
        !self.wanted & low_bits(self.span().into())
    }

    /// Each page's offset from the first page number, and the page as a chunk of its own.
    pub fn pages(&self) -> impl Iterator<Item = (u16, Chunk)> + '_ {
        let offsets = |mask: u32| (0..FETCH_PAGES_MAX).filter(move |at| mask >> at & 1 != 0);
        offsets(self.wanted).zip(offsets(self.frames)).map(|(offset, frame)| {
            let frame = self.chunk.frame.saturating_add(frame.into());
            (offset, Chunk { frame, page: self.chunk.page.saturating_add(offset.into()), pages: 1 })
        })
    }
}

fn low_bits(count: u64) -> u32 {
    let high = u32::try_from(count).ok().and_then(|count| u32::MAX.checked_shl(count));
    !high.unwrap_or(0)
}

/// Limits the background requests in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pace {
    /// The maximum number of requests.
    pub requests: u16,
    /// The maximum number of pages per request.
    pub pages: u16,
}

impl Pace {
    /// The normal pace. A request is for exactly two full replies, because a short third one would
    /// cost another pass through the network stack. The data in flight covers a round trip of 6 ms
    /// at 1 Gbit/s.
    pub const FULL: Self = Self { requests: 6, pages: 2 * Self::GENTLE.pages };
    /// The pace while the process is faulting. A fault's reply queues behind at most 30 pages.
    pub const GENTLE: Self = Self { requests: 2, pages: 15 };
    /// The pace for a server that has the pages it needs. The two nodes work in turn, so the stream
    /// cannot saturate the CPU of either.
    pub const TRICKLE: Self = Self { requests: 1, ..Self::GENTLE };

    /// Chooses the gentle pace if the last fault was less than `quiet` ago. A process that follows
    /// the stream ([`Stream::is_followed`]) gets the full pace, since it waits for the stream
    /// itself.
    #[must_use]
    pub fn after(since_fault: Option<Duration>, quiet: Duration, is_followed: bool) -> Self {
        match since_fault {
            Some(since) if since < quiet && !is_followed => Self::GENTLE,
            Some(_) | None => Self::FULL,
        }
    }
}

/// A fault *meets* the stream if it is at most this many pages below the cursor. This exceeds the
/// maximum in flight, which is two huge pages plus [`Pace::FULL`].
const MEET_BELOW: u64 = 3 * HUGE_PAGES;
/// A fault also meets the stream up to this far above the cursor: one [`Pace::FULL`] of pages.
const MEET_ABOVE: u64 = 180;
/// The number of consecutive ascending faults that must meet the stream to count as following it.
const FOLLOW_FAULTS: u8 = 4;

/// The pages of one address space, and the cursor over them. The default is empty.
#[derive(Debug, Default)]
pub struct Stream {
    chunks: Vec<Chunk>,
    /// The indices of the chunks that lie below their predecessors. There are few, because the
    /// manifest and the freeze image each list their pages in ascending order.
    descents: Vec<usize>,
    total: u64,
    at: usize,
    offset: u64,
    since_progress: u64,
    /// The page that was last faulted on.
    last_fault: u64,
    /// The number of consecutive ascending faults that met the stream.
    following_faults: u8,
}

impl Stream {
    /// Reserves capacity, so that the next `pages` calls of [`Self::push`] cannot fail.
    ///
    /// # Errors
    /// Allocation failed.
    pub fn reserve(&mut self, pages: usize) -> Result<(), TryReserveError> {
        self.descents.try_reserve(pages)?;
        self.chunks.try_reserve(pages)
    }

    /// Appends `page`, which is represented by `frame`.
    ///
    /// # Errors
    /// Allocation failed. The stream is unchanged.
    pub fn push(&mut self, frame: u64, page: u64) -> Result<(), TryReserveError> {
        match self.chunks.last_mut() {
            Some(last) if last.ends_before(frame, page) => {
                last.pages = last.pages.saturating_add(1)
            }
            _ => {
                self.chunks.try_reserve(1)?;
                let is_below = |last: &Chunk| page < last.page.saturating_add(last.pages);
                if self.chunks.last().is_some_and(is_below) {
                    self.descents.try_reserve(1)?;
                    self.descents.push(self.chunks.len());
                }
                self.chunks.push(Chunk { frame, page, pages: 1 });
            }
        }
        self.total = self.total.saturating_add(1);
        Ok(())
    }

    /// Records a fault, and moves the cursor to just after `page` if that belongs to the address
    /// space.
    pub fn faulted(&mut self, page: u64) {
        let meets = |at: u64| {
            at.saturating_sub(page) <= MEET_BELOW && page.saturating_sub(at) <= MEET_ABOVE
        };
        let here = self.chunks.get(self.at);
        let cursor = here.map(|chunk| chunk.page.saturating_add(self.offset));
        // At the end of a chunk, the stream continues with the start of the next.
        let is_at_end = here.is_some_and(|chunk| self.offset >= chunk.pages);
        let next = self.chunks.get(self.at.saturating_add(1)).filter(|_| is_at_end);
        let is_met = cursor.is_some_and(meets) || next.is_some_and(|chunk| meets(chunk.page));
        // Several tasks may fault on the same page, which does not break the sequence.
        if page != self.last_fault || !is_met {
            let continues = is_met && page > self.last_fault;
            self.following_faults =
                if continues { self.following_faults.saturating_add(1) } else { 0 };
        }
        self.last_fault = page;
        self.seek_after(page);
    }

    /// Whether the process is scanning its memory upwards, just behind the stream.
    #[must_use]
    pub const fn is_followed(&self) -> bool {
        self.following_faults >= FOLLOW_FAULTS
    }

    /// Each chunk that has `page`, with its index and the page's offset in it. Every fault comes
    /// here, and a sparse process has millions of chunks.
    fn find(&self, page: u64) -> impl Iterator<Item = (usize, &Chunk, u64)> + '_ {
        let descents = self.descents.iter().copied();
        let (starts, ends) = (once(0).chain(descents.clone()), descents.chain([self.chunks.len()]));
        starts.zip(ends).filter_map(move |(start, end)| {
            let sorted = self.chunks.get(start..end)?;
            let near = sorted.partition_point(|it| it.page.saturating_add(it.pages) <= page);
            let chunk = sorted.get(near)?;
            Some((start.saturating_add(near), chunk, page.checked_sub(chunk.page)?))
        })
    }

    /// Moves the cursor to just after `page`, if that belongs to the address space.
    pub fn seek_after(&mut self, page: u64) {
        let found = self.find(page).next();
        if let Some((at, _, offset)) = found {
            (self.at, self.offset) = (at, offset.saturating_add(1));
        }
    }

    /// The frames that have represented `page`. There are several if it was mapped anew.
    pub fn frames_of(&self, page: u64) -> impl Iterator<Item = u64> + '_ {
        self.find(page).map(|(_, chunk, offset)| chunk.frame.saturating_add(offset))
    }

    /// Like [`Self::seek_after`], but pages skipped within a chunk count for [`Self::is_stuck`].
    pub fn skip_past(&mut self, page: u64) {
        let (at, offset) = (self.at, self.offset);
        self.seek_after(page);
        if self.at == at {
            let passed = self.offset.saturating_sub(offset);
            self.since_progress = self.since_progress.saturating_add(passed);
        }
    }

    /// Advances over up to `max` pages and returns them, or `None` if the address space is empty.
    pub fn next(&mut self, max: u64) -> Option<Chunk> {
        if self.total == 0 || max == 0 {
            return None;
        }
        if self.chunks.get(self.at).is_none_or(|chunk| self.offset >= chunk.pages) {
            self.at = self.at.saturating_add(1);
            self.offset = 0;
        }
        if self.at >= self.chunks.len() {
            self.at = 0;
        }
        let part = self.chunks.get(self.at)?.part(self.offset, max);
        self.offset = self.offset.saturating_add(part.pages);
        self.since_progress = self.since_progress.saturating_add(part.pages);
        Some(part)
    }

    /// Records that a page was fetched, whether by the stream or by a fault.
    pub fn progress(&mut self) {
        self.since_progress = 0;
    }

    /// Whether two passes have fetched nothing, which means that the remaining pages are busy.
    #[must_use]
    pub const fn is_stuck(&self) -> bool {
        self.since_progress >= self.total.saturating_mul(2)
    }

    /// Resets [`Self::is_stuck`] after a pause.
    pub fn clear_stuck(&mut self) {
        self.since_progress = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stream() -> Stream {
        let mut stream = Stream::default();
        for page in 0..10 {
            stream.push(100 + page, 50 + page).expect("memory");
        }
        for page in 0..5 {
            stream.push(300 + page, 90 + page).expect("memory");
        }
        stream
    }

    #[test]
    fn cycles_over_the_pages_in_chunks() {
        let mut stream = stream();
        let chunks: Vec<_> = core::iter::from_fn(|| stream.next(8)).take(4).collect();
        let expected = [(100, 50, 8), (108, 58, 2), (300, 90, 5), (100, 50, 8)];
        assert_eq!(chunks.len(), expected.len());
        for (chunk, (frame, page, pages)) in chunks.iter().zip(expected) {
            assert_eq!(*chunk, Chunk { frame, page, pages });
        }
    }

    #[test]
    fn runs_ahead_of_a_fault() {
        let mut stream = stream();
        stream.seek_after(54);
        assert_eq!(stream.next(3), Some(Chunk { frame: 105, page: 55, pages: 3 }));
        stream.seek_after(59);
        assert_eq!(stream.next(3), Some(Chunk { frame: 300, page: 90, pages: 3 }), "next chunk");
        stream.seek_after(1000);
        assert_eq!(stream.next(9), Some(Chunk { frame: 303, page: 93, pages: 2 }), "unknown page");
    }

    #[test]
    fn finds_pages_that_were_added_out_of_order() {
        let mut stream = stream();
        for (frame, page) in [(400, 70), (401, 71), (500, 95), (501, 96)] {
            stream.push(frame, page).expect("memory");
        }
        for (page, frame) in [(70, 401), (95, 501), (90, 301)] {
            stream.seek_after(page);
            assert_eq!(stream.next(1).map(|chunk| chunk.frame), Some(frame));
        }
    }

    /// A linear search for each page would take 10^11 steps.
    #[test]
    fn finds_each_of_many_pages_that_the_freeze_has_added() {
        const COUNT: u64 = 500_000;
        let mut stream = Stream::default();
        for first in [0, 2] {
            (0..COUNT)
                .for_each(|at| stream.push(first * COUNT + at, first + 4 * at).expect("room"));
        }
        assert!((0..COUNT).all(|at| stream.frames_of(2 + 4 * at).eq([2 * COUNT + at])));
    }

    #[test]
    fn finds_all_frames_of_a_page() {
        let mut stream = stream();
        stream.push(400, 52).expect("memory");
        assert!(stream.frames_of(52).eq([102, 400]));
        assert!(stream.frames_of(94).eq([304]));
        assert_eq!(stream.frames_of(60).next(), None);
    }

    #[test]
    fn a_request_spans_gaps_between_pages() {
        let chunk = |frame, page, pages| Chunk { frame, page, pages };
        let mut scatter = Scatter::of(chunk(100, 50, 2));
        assert_eq!(scatter.extend(&chunk(101, 54, 1), 32), 0, "the frames must ascend");
        assert_eq!(scatter.extend(&chunk(102, 51, 1), 32), 0, "the pages must ascend");
        assert_eq!(scatter.extend(&chunk(102, 54, 9), 3), 1);
        assert_eq!((scatter.span(), scatter.skipped()), (5, 0b0_1100));
        assert_eq!(scatter.extend(&chunk(103, 81, 9), 32), 1, "only one is within reach");
        assert_eq!(scatter.extend(&chunk(104, 82, 9), 32), 0);
        let pages: Vec<_> = scatter.pages().map(|(at, it)| (at, it.frame, it.page)).collect();
        assert_eq!(pages, [(0, 100, 50), (1, 101, 51), (4, 102, 54), (31, 103, 81)]);
        let full = Scatter::of(chunk(0, 0, 32));
        assert_eq!((full.span(), full.skipped(), full.pages().count()), (32, 0, 32));
    }

    #[test]
    fn a_request_continues_after_a_page_that_a_fault_has_fetched() {
        let mut scatter = Scatter::of(Chunk { frame: 100, page: 50, pages: 1 });
        assert_eq!(scatter.extend(&Chunk { frame: 102, page: 52, pages: 32 }, 32), 30);
        assert_eq!(scatter.skipped(), 0b10);
        assert!(scatter.pages().all(|(_, it)| it.frame.abs_diff(it.page) == 50));
        let has = [99, 100, 101, 131, 132].map(|frame| scatter.has_frame(frame));
        assert_eq!(has, [false, true, false, true, false]);
    }

    #[test]
    fn gets_stuck_without_progress() {
        let mut stream = stream();
        while !stream.is_stuck() {
            assert!(stream.next(4).is_some());
        }
        stream.progress();
        assert!(!stream.is_stuck());
    }

    #[test]
    fn skipped_pages_count_towards_being_stuck() {
        let mut stream = stream();
        for _ in 0..100 {
            if stream.is_stuck() {
                return;
            }
            let chunk = stream.next(1).expect("pages");
            stream.skip_past(if chunk.page < 60 { 59 } else { 94 });
        }
        panic!("the stream never gets stuck");
    }

    #[test]
    fn slows_down_after_a_fault() {
        let quiet = Duration::from_ms(20);
        assert_eq!(Pace::after(None, quiet, false), Pace::FULL);
        assert_eq!(Pace::after(Some(Duration::from_ms(19)), quiet, false), Pace::GENTLE);
        assert_eq!(Pace::after(Some(Duration::from_ms(19)), quiet, true), Pace::FULL);
        assert_eq!(Pace::after(Some(Duration::from_ms(20)), quiet, false), Pace::FULL);
    }

    #[test]
    fn requests_fill_whole_replies() {
        for pace in [Pace::FULL, Pace::GENTLE] {
            assert_eq!(usize::from(pace.pages) % netproto::limits::REPLY_PAGES_MAX, 0);
            assert!(pace.pages <= FETCH_PAGES_MAX);
        }
    }

    #[test]
    fn detects_a_scan_that_follows_the_stream() {
        assert_eq!(MEET_ABOVE, u64::from(Pace::FULL.requests) * u64::from(Pace::FULL.pages));
        let mut stream = Stream::default();
        for page in 0..100_000 {
            stream.push(page, page).expect("memory");
        }
        // Each fault hits a page that is in flight or about to be requested.
        for page in [10_000, 10_001, 10_040, 10_050] {
            assert!(!stream.is_followed());
            stream.faulted(page);
            let _ = (stream.next(32), stream.next(32));
        }
        assert!(!stream.is_followed(), "the first one may be a jump");
        stream.faulted(10_100);
        assert!(stream.is_followed());
        stream.faulted(10_100);
        assert!(stream.is_followed(), "two waited for the same page");
        stream.faulted(10_101 + MEET_ABOVE);
        assert!(stream.is_followed(), "just within reach");
        stream.faulted(10_103 + 2 * MEET_ABOVE);
        assert!(!stream.is_followed(), "just out of reach");
        for stride in [MEET_ABOVE + 2, 512, 1_000, 5_000] {
            for step in 0..20 {
                stream.faulted(20_000 + step * stride);
                assert!(!stream.is_followed(), "jumps past the stream, stride {stride}");
            }
        }
        for page in (49_000..50_000).rev() {
            stream.faulted(page);
            assert!(!stream.is_followed(), "a descending scan");
        }
        let mut seed = 1_u64;
        for _ in 0..1000 {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            stream.faulted((seed >> 33) % 100_000);
            assert!(!stream.is_followed(), "at random");
        }
    }

    #[test]
    fn a_scan_continues_across_a_hole() {
        let mut stream = Stream::default();
        for page in (0..100).chain(9_000..9_100) {
            stream.push(page, page).expect("memory");
        }
        for page in [50, 60, 70, 80, 99, 9_000, 9_001] {
            stream.faulted(page);
        }
        assert!(stream.is_followed());
    }

    #[test]
    fn an_empty_stream_yields_no_chunk() {
        let mut stream = Stream::default();
        assert_eq!(stream.next(4), None);
        stream.seek_after(0);
        assert_eq!(stream.next(4), None);
    }
}
