//! Saves the private memory of a frozen job, and decides when the job resumes.

use super::room::Room;
use crate::kernel::save::{Frozen, Pages, Saving};
use crate::relocate::checkpoint::file::{Content, Writer};
use crate::relocate::checkpoint::Progress;
use anyhow::{anyhow, ensure, Context, Result};
use std::time::Duration;

const BUFFER_LEN: usize = 1 << 20;
/// After how many bytes the progress is reported, and the free memory is looked at again.
const STEP_LEN: u64 = 16 << 20;

/// Returns the memory of each process, and for how long the job was paused. It resumes as soon as a
/// copy of the unread rest fits into `room`. Without that, it stays frozen.
pub(super) fn save(
    saving: &Saving,
    frozen: &Frozen,
    mut room: Option<Room>,
    writer: &mut Writer,
    progress: Progress<'_>,
) -> Result<(Vec<Content>, Option<Duration>)> {
    let members = ckpt::tree::parts(&frozen.manifests).map_err(|error| anyhow!("{error}"))?.len();
    let (mut all, mut buffer) = (vec![Content::default(); members], Vec::new());
    let (mut pause, mut can_snapshot) = (None, true);
    let (mut done, mut next_step) = (0, 0);
    loop {
        if done >= next_step {
            next_step = done + STEP_LEN;
            let rest = frozen.memory_len.saturating_sub(done);
            match &mut room {
                Some(room) if pause.is_some() => ensure!(
                    room.keep(rest),
                    "it has grown while it was being saved, and needs the memory of the snapshot"
                ),
                Some(room) if can_snapshot && room.fits(rest) => {
                    room.reserve(rest);
                    can_snapshot = saving.thaw()?;
                    pause = can_snapshot.then(|| frozen.since.elapsed());
                }
                _ => {}
            }
            let state = if pause.is_some() { "" } else { " while it is paused" };
            let (done, total) = (done >> 20, frozen.memory_len.max(done).div_ceil(1 << 20));
            progress(format!("saving its memory{state}: {done} of {total} MiB"));
        }
        // Allocating this before the thaw would add to the pause.
        buffer.resize(BUFFER_LEN, 0);
        let Some(Pages { member, address, bytes }) = saving.read(&mut buffer)? else { break };
        writer.add(all.get_mut(member).context("pages of an unknown process")?, address, bytes)?;
        done += bytes.len() as u64;
    }
    if room.is_some() && pause.is_none() {
        pause = saving.thaw()?.then(|| frozen.since.elapsed());
    }
    Ok((all, pause))
}
