//! Saves the private memory of a frozen job, and decides when the job resumes.

use super::room::{Room, Watch};
use crate::job_files::Progress;
use crate::kernel::save::{Frozen, Pages, Saving};
use anyhow::{anyhow, ensure, Context, Result};
use holon_checkpoint_file::{Buffer, Content, Extent, Writer, BUFFER_LEN};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::Arc;
use std::time::Duration;

/// The buffer grows once it has been filled. Clearing a large one would delay a small increment.
const FIRST_BUFFER_LEN: usize = 64 << 10;
/// After how many bytes the progress is reported, and a frozen job may resume.
const STEP_LEN: u64 = 16 << 20;

/// The result of [`save`].
pub(super) struct Memory {
    /// The pages of each process.
    pub(super) all: Vec<Content>,
    /// For how long the job was paused, unless it still is.
    pub(super) pause: Option<Duration>,
    /// Exists if the module has kept a snapshot of all pages.
    pub(super) watch: Option<Watch>,
}

/// The job resumes as soon as a copy of the unread rest fits into `room`. Without that, it stays
/// frozen.
///
/// If `saving` tracks changes, `earlier` has the memory in the checkpoint that it compares with.
pub(super) fn save(
    saving: &Saving,
    frozen: &Frozen,
    room: Option<Room>,
    earlier: Option<&[Content]>,
    writer: &mut Writer,
    progress: Progress<'_>,
) -> Result<Memory> {
    let members = ckpt::tree::parts(&frozen.manifests).map_err(|error| anyhow!("{error}"))?.len();
    let (all, total) = (vec![Content::default(); members], frozen.memory_len);
    let rest = &Arc::new(AtomicU64::new(total));
    let is_kept = earlier.is_some();
    let earlier = earlier.into_iter().flatten().map(|it| it.extents().collect()).collect();
    let mut copier =
        Copier { saving, writer, progress, total, rest, all, earlier, buffer: Buffer::default() };
    let Some(mut room) = room else {
        copier.writer.bypass_cache();
        return copier.finish(true).map(|()| Memory { all: copier.all, pause: None, watch: None });
    };
    while !room.claim(rest.load(Relaxed)) && copier.step(true)? {}
    if !saving.thaw()? {
        drop(room);
        copier.finish(true)?;
        let pause = saving.thaw()?.then(|| frozen.since.elapsed());
        return Ok(Memory { all: copier.all, pause, watch: None });
    }
    let (pause, len) = (Some(frozen.since.elapsed()), rest.load(Relaxed));
    // The page cache takes the snapshot sooner than the disk, which frees the job's own room.
    if !room.is_limited() {
        copier.writer.bypass_cache();
    }
    // A snapshot that is kept does not shrink as it is read.
    let size = if is_kept { Arc::new(len.into()) } else { rest.clone() };
    let watch = Watch::begin(room, size, Box::new(saving.discarder()?))?;
    let copied = copier.finish(false);
    ensure!(
        watch.is_intact(),
        "memory has become short while it was being saved, so its snapshot was given up"
    );
    let watch = Some(watch).filter(|_| is_kept && len == total);
    copied.map(|()| Memory { all: copier.all, pause, watch })
}

struct Copier<'a> {
    saving: &'a Saving,
    writer: &'a mut Writer,
    progress: Progress<'a>,
    /// The approximate size of all memory, and of the unread part.
    total: u64,
    rest: &'a AtomicU64,
    all: Vec<Content>,
    earlier: Vec<Vec<Extent>>,
    /// Allocated at its first use, which is normally after the pause.
    buffer: Buffer,
}

impl Copier<'_> {
    /// Copies [`STEP_LEN`] bytes. Returns `false` at the end.
    fn step(&mut self, is_frozen: bool) -> Result<bool> {
        let (before, mut len) = (self.rest.load(Relaxed), 0);
        let state = if is_frozen { " while it is paused" } else { "" };
        let (done, total) = ((self.total - before) >> 20, self.total.div_ceil(1 << 20));
        (self.progress)(format!("saving its memory{state}: {done} of {total} MiB"));
        self.buffer.set_len(self.buffer.len().max(FIRST_BUFFER_LEN));
        while len < STEP_LEN {
            let Some(Pages { member, address, bytes, unchanged }) =
                self.saving.read(&mut self.buffer)?
            else {
                self.rest.store(0, Relaxed);
                return Ok(false);
            };
            let content = self.all.get_mut(member).context("pages of an unknown process")?;
            let copied = bytes.len();
            if copied == BUFFER_LEN {
                self.writer.add_buffer(content, address, &mut self.buffer)?;
            } else if unchanged == 0 {
                self.writer.add(content, address, bytes)?;
            } else {
                let earlier = self.earlier.get(member).context("a new process has old pages")?;
                content.repeat(earlier, address, unchanged)?;
            }
            len += copied as u64 + unchanged;
            self.rest.store(before.saturating_sub(len), Relaxed);
            if [FIRST_BUFFER_LEN, BUFFER_LEN].contains(&copied) {
                self.buffer.set_len(BUFFER_LEN);
            }
        }
        Ok(true)
    }

    fn finish(&mut self, is_frozen: bool) -> Result<()> {
        while self.step(is_frozen)? {}
        Ok(())
    }
}
