//! The map from the offsets of a file or an address space to the blocks of a checkpoint.

use crate::BLOCK;
use anyhow::{ensure, Context, Result};
use serde::{Deserialize, Serialize};

/// The first block of a run of zeros. Block 0 is the header, so no data can be there.
pub(crate) const ZEROS: u64 = 0;

/// In blocks: the distance from the previous run, the length, and the position in the checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Run(u64, u64, u64);

/// Sparse bytes. Its extents are in order and within its length, even if it comes from a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Unchecked")]
pub struct Content {
    len: u64,
    runs: Vec<Run>,
    /// The offset after the last run, in blocks.
    #[serde(skip)]
    end: u64,
}

#[derive(Deserialize)]
struct Unchecked {
    len: u64,
    runs: Vec<Run>,
}

/// A range of whole blocks, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// Where it is in the file or address space.
    pub offset: u64,
    /// Its length.
    pub len: u64,
    /// Where it is in the checkpoint, or `None` if it consists of zeros.
    pub position: Option<u64>,
}

impl TryFrom<Unchecked> for Content {
    type Error = anyhow::Error;

    fn try_from(Unchecked { len, runs }: Unchecked) -> Result<Self> {
        const LEN_MAX: u64 = i64::MAX.cast_unsigned();
        ensure!(len <= LEN_MAX, "a length is out of range");
        let end = runs.iter().try_fold(0u64, |end, &Run(gap, count, first)| {
            let is_valid = count != 0 && first.checked_add(count)? <= LEN_MAX / BLOCK;
            end.checked_add(gap)?.checked_add(count).filter(|_| is_valid)
        });
        let end = end.filter(|end| *end <= len.div_ceil(BLOCK));
        Ok(Self { len, runs, end: end.context("an extent is out of range")? })
    }
}

impl Content {
    /// Its length, including holes.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Extends it with a hole. It never shrinks.
    pub fn set_len(&mut self, len: u64) {
        self.len = self.len.max(len);
    }

    /// The space that it takes once it is restored.
    pub fn stored_len(&self) -> u64 {
        self.extents().filter(|it| it.position.is_some()).map(|it| it.len).sum()
    }

    /// The ranges between its holes.
    pub fn extents(&self) -> impl Iterator<Item = Extent> + '_ {
        self.runs.iter().scan(0, |end, &Run(gap, count, first)| {
            let offset = (*end + gap) * BLOCK;
            *end += gap + count;
            let position = (first != ZEROS).then_some(first * BLOCK);
            Some(Extent { offset, len: count * BLOCK, position })
        })
    }

    /// Adds whole blocks that are the same as in an earlier content of this file.
    pub fn repeat(&mut self, earlier: &[Extent], mut offset: u64, len: u64) -> Result<()> {
        let end = offset + len;
        let mut rest = earlier[earlier.partition_point(|it| it.offset + it.len <= offset)..].iter();
        while offset < end {
            let extent = rest.next().filter(|it| it.offset <= offset);
            let extent = extent.context("the previous checkpoint lacks an unchanged page")?;
            let block = extent.position.map_or(ZEROS, |it| (it + offset - extent.offset) / BLOCK);
            let next = end.min(extent.offset + extent.len);
            self.push(offset / BLOCK, block, (next - offset) / BLOCK)?;
            offset = next;
        }
        self.set_len(end);
        Ok(())
    }

    /// Maps `blocks` blocks from this index on to consecutive blocks of the checkpoint.
    pub(crate) fn push(&mut self, index: u64, block: u64, blocks: u64) -> Result<()> {
        let gap = index.checked_sub(self.end).context("data was added out of order")?;
        let next = |first, count| if first == ZEROS { ZEROS } else { first + count };
        match self.runs.last_mut() {
            Some(Run(_, count, first)) if gap == 0 && next(*first, *count) == block => {
                *count += blocks;
            }
            _ => self.runs.push(Run(gap, blocks, block)),
        }
        self.end = index + blocks;
        Ok(())
    }
}
