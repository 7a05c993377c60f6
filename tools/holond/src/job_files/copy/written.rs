//! Reads a large file again only where it has been written.

#[cfg(test)]
mod tests;
mod trace;

pub(crate) use trace::remove_leftovers;

use super::listing::{next_data, read_fully, Chunks};
use super::CHUNK_LEN;
use anyhow::Result;
use std::fs::File;
use std::ops::Range;
use trace::{Watch, WATCHES_MAX};

/// A smaller file is read faster than it is watched.
const LEN_MIN: u64 = 1 << 20;
/// Half of the node's watches are reserved for files of this size that are being written.
const RESERVED_LEN_MIN: u64 = 16 << 20;

/// Whether a file is expected to change before it is read again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outlook {
    Idle,
    MayChange,
    Changing,
}

/// The result of the previous read of a file.
pub(crate) struct Earlier<C> {
    pub(super) content: C,
    unchanged: Vec<Range<u64>>,
}

impl<C> Earlier<C> {
    /// Divides `len` bytes at multiples of `unit`, and tells of each part whether it is unchanged.
    pub(super) fn parts(&self, len: u64, unit: u64) -> Vec<(Range<u64>, bool)> {
        let (mut all, mut done) = (Vec::new(), 0);
        for range in &self.unchanged {
            let same = range.start.next_multiple_of(unit)..range.end.min(len) / unit * unit;
            if !same.is_empty() {
                all.push((std::mem::replace(&mut done, same.end)..same.start, false));
                all.push((same, true));
            }
        }
        all.push((done..len, false));
        all
    }

    /// The end of the unchanged chunks that begin at `offset`, if there are any.
    pub(super) fn skip_chunks(&self, offset: u64) -> Option<u64> {
        let range = self.unchanged.get(self.unchanged.partition_point(|it| it.end <= offset))?;
        let end = range.end / CHUNK_LEN * CHUNK_LEN;
        (range.start..end).contains(&offset).then_some(end)
    }
}

/// Remembers the content of one file, for as long as it is known where that changes.
pub(crate) struct Follower<C>(Option<(Watch, C)>);

impl<C> Default for Follower<C> {
    fn default() -> Self {
        Self(None)
    }
}

impl<C: Clone> Follower<C> {
    pub(super) fn is_watching(&self) -> bool {
        self.0.is_some()
    }

    /// Calls `read`, which has to read all that its argument does not show to be unchanged.
    pub(crate) fn read(
        &mut self,
        file: &File,
        outlook: Outlook,
        read: impl FnOnce(Option<Earlier<C>>) -> Result<C>,
    ) -> Result<C> {
        // After an error, nothing is remembered.
        let (watch, content) = self.0.take().unzip();
        let Some(mut watch) = watch.or_else(|| begin(file, outlook)) else { return read(None) };
        let unchanged = watch.unchanged(file)?;
        let content = read(content.map(|content| Earlier { content, unchanged }))?;
        self.0 = Some((watch, content.clone()));
        Ok(content)
    }
}

fn begin(file: &File, outlook: Outlook) -> Option<Watch> {
    let len = (outlook != Outlook::Idle).then(|| file.metadata().ok())??.len();
    let is_preferred = outlook == Outlook::Changing && len >= RESERVED_LEN_MIN;
    let watches_max = if is_preferred { WATCHES_MAX } else { WATCHES_MAX / 2 };
    (len >= LEN_MIN).then(|| Watch::begin(file, watches_max))?
}

/// Visits what a range of a file has of each chunk that is not a hole.
pub(super) fn read_range(
    file: &File,
    Range { mut start, end }: Range<u64>,
    mut visit: impl FnMut(u64, &[u8]) -> Result<()>,
) -> Result<()> {
    let mut bytes = Vec::new();
    while start < end {
        let Some(chunk) = next_data(file, start)?.filter(|it| *it < end) else { break };
        let offset = chunk.max(start);
        start = end.min(chunk + CHUNK_LEN);
        bytes.resize((start - offset) as usize, 0);
        let got = read_fully(file, &mut bytes, offset)?;
        // A running job may have truncated the file.
        bytes[got..].fill(0);
        visit(offset, &bytes)?;
    }
    Ok(())
}

impl Chunks {
    /// Like [`Self::of`], without reading what is unchanged.
    pub(crate) fn update(file: &File, earlier: Option<Earlier<Self>>) -> Result<Self> {
        let Some(earlier) = earlier else { return Self::of(file) };
        let mut chunks = Self { len: file.metadata()?.len(), ..Self::default() };
        for (range, is_unchanged) in earlier.parts(chunks.len, CHUNK_LEN) {
            if is_unchanged {
                chunks.hashes.extend(earlier.content.hashes.range(range));
                continue;
            }
            read_range(file, range, |offset, bytes| {
                chunks.set(offset, bytes);
                Ok(())
            })?;
        }
        Ok(chunks)
    }
}
