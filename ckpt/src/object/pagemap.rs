//! The populated pages of a process, which post-copy fetches from the source.

mod packed;

use alloc::collections::TryReserveError;
use alloc::vec::Vec;

use crate::error::{DecodeError, EncodeError, Field};
use crate::image::{Kind, Reader, Record, Writer};
use crate::limits::{ADDRESS_MAX, HUGE_PAGES, PAGE_LEN};

/// The most ranges of pages, and of huge pages, that are encoded without packing them.
const PLAIN_MAX: usize = 1 << 18;
const PLAIN_HUGE_MAX: usize = 1 << 16;

/// Consecutive pages, by the number of the first (address / 4096) and their count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageRange {
    /// The first page.
    pub start: u64,
    /// How many pages.
    pub count: u64,
}

impl PageRange {
    /// The first page after it.
    pub const fn end(&self) -> u64 {
        self.start.saturating_add(self.count)
    }
}

/// The populated pages, as ascending ranges that neither overlap nor touch.
///
/// In anonymous mappings the ranges may include absent pages, which are fetched as zeros. In
/// private file mappings they are exactly the pages that were written.
///
/// A second list marks huge pages. It is a hint, and is ignored outside the ranges.
#[derive(Debug, PartialEq, Eq, Default)]
pub struct Pagemap {
    ranges: Vec<PageRange>,
    // Numbers of huge pages instead of pages.
    huge: Vec<PageRange>,
}

/// Appends a range, and merges it with the last one if they touch or overlap. Returns `false` and
/// adds nothing if it starts before the last one.
fn append(ranges: &mut Vec<PageRange>, start: u64, count: u64) -> Result<bool, TryReserveError> {
    if count == 0 {
        return Ok(true);
    }
    let end = start.saturating_add(count);
    if let Some(last) = ranges.last_mut() {
        if start < last.start {
            return Ok(false);
        }
        if start <= last.end() {
            last.count = last.end().max(end) - last.start;
            return Ok(true);
        }
    }
    ranges.try_reserve(1)?;
    ranges.push(PageRange { start, count: end - start });
    Ok(true)
}

/// The parts of the ranges that lie in `start..end`.
pub(super) fn cut(
    ranges: &[PageRange],
    start: u64,
    end: u64,
) -> impl Iterator<Item = PageRange> + '_ {
    let first = ranges.partition_point(|range| range.end() <= start);
    let rest = ranges.get(first..).unwrap_or_default();
    rest.iter().take_while(move |range| range.start < end).filter_map(move |range| {
        let start = range.start.max(start);
        let count = range.end().min(end).checked_sub(start).filter(|count| *count > 0)?;
        Some(PageRange { start, count })
    })
}

/// A part of a range of pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageRun {
    /// Its pages.
    pub range: PageRange,
    /// Whether they are whole huge pages.
    pub huge: bool,
}

impl Pagemap {
    /// No pages.
    pub const fn new() -> Self {
        Self { ranges: Vec::new(), huge: Vec::new() }
    }

    /// The ranges.
    pub fn ranges(&self) -> &[PageRange] {
        &self.ranges
    }

    /// Ranges of huge pages' numbers.
    pub fn huge(&self) -> &[PageRange] {
        &self.huge
    }

    /// How many pages there are.
    pub fn pages(&self) -> u64 {
        self.ranges.iter().fold(0, |sum, range| sum.saturating_add(range.count))
    }

    /// How many page tables of the lowest two levels it takes to map them. For scattered pages,
    /// these can need more memory than the pages.
    pub fn tables(&self) -> u64 {
        let of_level = |span: u64| {
            let (mut count, mut counted_end) = (0, 0);
            for range in &self.ranges {
                let end = range.end().div_ceil(span);
                count += end.saturating_sub(counted_end.max(range.start / span));
                counted_end = end;
            }
            count
        };
        of_level(HUGE_PAGES) + of_level(HUGE_PAGES * HUGE_PAGES)
    }

    /// Appends a range, and merges it with the last one if they touch or overlap. Returns `false`
    /// and adds nothing if it starts before the last one.
    pub fn push(&mut self, start: u64, count: u64) -> Result<bool, TryReserveError> {
        append(&mut self.ranges, start, count)
    }

    /// The same for huge page numbers.
    pub fn push_huge(&mut self, start: u64, count: u64) -> Result<bool, TryReserveError> {
        append(&mut self.huge, start, count)
    }

    /// Splits a range into runs of huge pages and of base pages.
    pub fn runs(&self, range: PageRange) -> impl Iterator<Item = PageRun> + '_ {
        let mut at = range.start;
        // Only those that are in the range from end to end.
        let whole = (range.start.div_ceil(HUGE_PAGES), range.end() / HUGE_PAGES);
        let mut huge = cut(&self.huge, whole.0, whole.1).peekable();
        core::iter::from_fn(move || {
            let next = huge.peek().map(|huge| PageRange {
                start: huge.start * HUGE_PAGES,
                count: huge.count * HUGE_PAGES,
            });
            let (end, is_huge) = match next {
                Some(next) if next.start == at => (next.end(), huge.next().is_some()),
                Some(next) => (next.start, false),
                None => (range.end(), false),
            };
            let piece = PageRange { start: at, count: end.checked_sub(at).filter(|n| *n > 0)? };
            at = end;
            Some(PageRun { range: piece, huge: is_huge })
        })
    }

    /// The pages that are in `self` and not in `other`.
    pub fn minus(&self, other: &Self) -> Result<Self, TryReserveError> {
        let mut left = Self::new();
        let mut holes = other.ranges.iter().peekable();
        for range in &self.ranges {
            let mut start = range.start;
            while let Some(hole) = holes.peek() {
                if hole.start >= range.end() {
                    break;
                }
                if hole.start > start {
                    left.push(start, hole.start - start)?;
                }
                start = start.max(hole.end());
                if hole.end() > range.end() {
                    // It may reach into the next range as well.
                    break;
                }
                holes.next();
            }
            if start < range.end() {
                left.push(start, range.end() - start)?;
            }
        }
        Ok(left)
    }

    /// The pages of `self` from page `start` to before page `end`.
    pub fn within(&self, start: u64, end: u64) -> impl Iterator<Item = PageRange> + '_ {
        cut(&self.ranges, start, end)
    }
}

/// Ascending ranges that neither overlap nor touch.
pub(super) fn check(ranges: &[PageRange], end_max: u64) -> Result<(), Field> {
    let mut start_min = 0;
    for range in ranges {
        let end = range.start.checked_add(range.count).ok_or(Field::Pagemap)?;
        if range.start < start_min || range.count == 0 || end > end_max {
            return Err(Field::Pagemap);
        }
        start_min = end + 1;
    }
    Ok(())
}

pub(super) fn encode(
    ranges: &[PageRange],
    max: usize,
    out: &mut Writer,
) -> Result<(), EncodeError> {
    out.count(ranges.len(), max, Field::Pagemap)?;
    for range in ranges {
        out.u64(range.start)?;
        out.u64(range.count)?;
    }
    Ok(())
}

pub(super) fn decode(reader: &mut Reader<'_>, max: usize) -> Result<Vec<PageRange>, DecodeError> {
    reader.list(max, 16, Field::Pagemap, |reader| {
        Ok(PageRange { start: reader.u64()?, count: reader.u64()? })
    })
}

/// The number of ranges in both lists of an encoded pagemap.
pub(crate) fn count_ranges(payload: &[u8]) -> Result<usize, DecodeError> {
    let mut reader = Reader::new(payload);
    let ranges = packed::skip(&mut reader)?;
    let huge = if reader.remaining() == 0 { 0 } else { packed::skip(&mut reader)? };
    Ok(ranges + huge)
}

impl Record for Pagemap {
    const KIND: Kind = Kind::Pagemap;
    // 2: huge pages.
    const VERSION: u16 = 2;

    fn check(&self) -> Result<(), Field> {
        check(&self.ranges, ADDRESS_MAX / PAGE_LEN)?;
        check(&self.huge, ADDRESS_MAX / PAGE_LEN / HUGE_PAGES)
    }

    fn encode(&self, out: &mut Writer) -> Result<(), EncodeError> {
        packed::encode(&self.ranges, PLAIN_MAX, out)?;
        packed::encode(&self.huge, PLAIN_HUGE_MAX, out)
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let ranges = packed::decode(reader, PLAIN_MAX)?;
        let huge = match reader.remaining() {
            0 => Vec::new(), // version 1
            _ => packed::decode(reader, PLAIN_HUGE_MAX)?,
        };
        Ok(Self { ranges, huge })
    }
}
