//! Saves only what a tandem job has appended to its log, so that its pause does not grow with it.

use crate::cluster::record::checkpoints::LogMark;
use crate::job::logs::held_log;
use anyhow::{ensure, Result};
use holon_checkpoint_file::{Content, Writer, BLOCK_LEN};
use std::fs::File;
use std::os::unix::fs::FileExt;

const BUFFER_LEN: usize = 64 * BLOCK_LEN;

/// The log as one [`Writer`] has saved it last.
#[derive(Default)]
pub(super) struct Memo(Option<(LogMark, Content)>);

impl Memo {
    /// Saves the range of `mark`.
    pub(super) fn save(
        &mut self,
        log: &File,
        mark: LogMark,
        writer: &mut Writer,
    ) -> Result<Content> {
        let block_of = |offset: u64| offset - offset % BLOCK_LEN as u64;
        let (mut content, mut start) = (Content::default(), block_of(mark.start));
        if let Some((before, earlier)) = self.0.take() {
            if (before.start..before.len).contains(&mark.start) && held_log::extends(log, before)? {
                let extents = Vec::from_iter(earlier.extents());
                content.repeat(&extents, start, block_of(before.len) - start)?;
                start = block_of(before.len);
            }
        }
        ensure!(mark.len.saturating_sub(start) <= 2 * held_log::HELD_LEN_MAX, "it is too long");
        for offset in (start..mark.len).step_by(BUFFER_LEN) {
            let mut bytes = vec![0; BUFFER_LEN.min((mark.len - offset) as usize)];
            log.read_exact_at(&mut bytes, offset)?;
            writer.add(&mut content, offset, &bytes)?;
        }
        self.0 = Some((mark, content.clone()));
        Ok(content)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_equals_a_complete_save() -> Result<()> {
        let mut writer = Writer::create(Box::new(tempfile::tempfile()?))?;
        let (log, mut memo, mut bytes) = (tempfile::tempfile()?, Memo::default(), Vec::new());
        let steps =
            [(0, 0), (0, 10), (10, 8192), (8192, 8192), (8192, 20_000), (0, 30_000), (0, 5)];
        for (byte, (kept, len)) in (1_u8..).zip(steps) {
            bytes.truncate(kept);
            bytes.resize(len, byte);
            log.set_len(0)?;
            log.write_all_at(&bytes, 0)?;
            let mark = held_log::advance(&log, LogMark::default())?;
            assert_eq!(memo.save(&log, mark, &mut writer)?, writer.store(&bytes)?);
        }
        Ok(())
    }
}
