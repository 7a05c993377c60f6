//! Passes the writes of an export to the thread that executes them.

use super::direct::Direct;
use anyhow::{bail, ensure, Result};
use holon_checkpoint_file::{Buffer, Sink};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::IoSlice;
use std::sync::mpsc::{channel, Receiver, Sender};
use std::time::Duration;

/// How many direct writes may be incomplete. Each waits for the disk, so those that queue up
/// meanwhile are merged, which makes up for its latency.
const DIRECT_DEPTH: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Step {
    /// Writes the data at this position.
    Write(u64),
    Sync,
}

struct Task {
    step: Step,
    /// Whether it should bypass the page cache.
    is_direct: bool,
    buffer: Buffer,
}

impl Task {
    fn merges_with(&self, next: &Self) -> bool {
        let Step::Write(position) = self.step else { return false };
        next.is_direct && next.step == Step::Write(position.wrapping_add(self.buffer.len() as u64))
    }
}

/// The connection to a [`Worker`], whose writes overlap with the caller's work.
pub(super) struct Queue {
    tasks: Sender<Task>,
    /// Returns the buffer of each task, so that it is allocated only once.
    results: Receiver<Result<Buffer>>,
    /// The tasks that are not known to have succeeded. The first is the check of the file.
    pending: usize,
    idle: Vec<Buffer>,
}

/// Executes the tasks of a [`Queue`] in their order, until one fails.
pub(super) struct Worker {
    tasks: Receiver<Task>,
    results: Sender<Result<Buffer>>,
}

impl Queue {
    pub(super) fn new() -> (Self, Worker) {
        let ((tasks, queued), (report, results)) = (channel(), channel());
        let this = Self { tasks, results, pending: 1, idle: Vec::new() };
        (this, Worker { tasks: queued, results: report })
    }

    /// `fill` puts the data into the buffer of an earlier step. A step that is not direct first
    /// waits for all earlier ones, and a sync also for itself. `time` limits the wait for each.
    pub(super) fn submit(
        &mut self,
        (step, is_direct): (Step, bool),
        fill: impl FnOnce(&mut Buffer),
        time: Duration,
    ) -> Result<()> {
        self.settle(if is_direct { DIRECT_DEPTH - 1 } else { 0 }, time)?;
        let mut buffer = self.idle.pop().unwrap_or_default();
        fill(&mut buffer);
        self.pending += 1;
        // A worker that has ended has left its error for the next call.
        let _ = self.tasks.send(Task { step, is_direct, buffer });
        match step {
            Step::Write(_) => Ok(()),
            Step::Sync => self.settle(0, time),
        }
    }

    /// Takes all results, and waits for more while over `pending_max` are missing.
    fn settle(&mut self, pending_max: usize, time: Duration) -> Result<()> {
        loop {
            let must_wait = self.pending > pending_max;
            match self.results.recv_timeout(if must_wait { time } else { Duration::ZERO }) {
                Ok(result) => self.idle.push(result?),
                Err(_) if must_wait => bail!("its file system does not respond"),
                Err(_) => return Ok(()),
            }
            self.pending -= 1;
        }
    }
}

impl Worker {
    /// Returns once the queue has been dropped. An error has to be passed to [`Self::fail`].
    pub(super) fn serve(&self, file: File) -> Result<()> {
        let metadata = file.metadata()?;
        ensure!(metadata.is_file() && metadata.len() == 0, "it is not an empty file");
        let mut output = Output::new(file);
        let _ = self.results.send(Ok(Buffer::default()));
        let mut batch = Vec::new();
        loop {
            batch.extend(self.tasks.try_iter());
            if batch.is_empty() {
                let Ok(task) = self.tasks.recv() else { return Ok(()) };
                batch.push(task);
            }
            let count = output.execute(&batch)?;
            for task in batch.drain(..count) {
                // The export has been cancelled.
                if self.results.send(Ok(task.buffer)).is_err() {
                    return Ok(());
                }
            }
        }
    }

    pub(super) fn fail(self, error: anyhow::Error) {
        let _ = self.results.send(Err(error));
    }
}

struct Output {
    file: File,
    direct: Option<Direct>,
}

impl Output {
    fn new(file: File) -> Self {
        Self { direct: Direct::open(&file), file }
    }

    /// Executes the first of `tasks`, and those that merge with it. Returns their number.
    fn execute(&mut self, tasks: &[Task]) -> Result<usize> {
        let Some(run @ [first, ..]) = tasks.chunk_by(Task::merges_with).next() else {
            return Ok(0);
        };
        let Step::Write(position) = first.step else { return self.file.sync().map(|()| 1) };
        if let Some(direct) = self.direct.as_ref().filter(|_| first.is_direct) {
            let mut parts: Vec<_> = run.iter().map(|it| IoSlice::new(&it.buffer)).collect();
            if direct.write(position, &mut parts)? {
                return Ok(run.len());
            }
            self.direct = None;
        }
        self.file.write_at(position, &first.buffer).map(|()| 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holon_checkpoint_file::BLOCK_LEN;
    use nix::fcntl::{fcntl, FcntlArg, OFlag, SealFlag};
    use nix::sys::memfd::{memfd_create, MFdFlags};
    use nix::sys::statfs::{fstatfs, EXT4_SUPER_MAGIC};
    use std::io::Read;

    const TIME: Duration = Duration::from_secs(100);

    fn on_disk() -> Result<File> {
        Ok(tempfile::tempfile_in("/var/tmp")?)
    }

    fn in_memory() -> Result<File> {
        Ok(memfd_create(c"export", MFdFlags::MFD_ALLOW_SEALING | MFdFlags::MFD_CLOEXEC)?.into())
    }

    fn content(mut file: &File) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        Ok(file.read_to_end(&mut bytes).map(|_| bytes)?)
    }

    fn start(file: &File) -> Result<Queue> {
        let ((queue, worker), file) = (Queue::new(), file.try_clone()?);
        std::thread::spawn(move || worker.serve(file).map_err(|error| worker.fail(error)));
        Ok(queue)
    }

    fn write(position: usize, bytes: &[u8]) -> Task {
        let mut buffer = Buffer::default();
        buffer.assign(bytes);
        Task { step: Step::Write(position as u64), is_direct: true, buffer }
    }

    #[test]
    fn cached_and_direct_writes_make_one_file() -> Result<()> {
        for file in [on_disk()?, in_memory()?] {
            let (mut queue, mut all) = (start(&file)?, Vec::new());
            for index in 1..60 {
                let bytes = vec![index; usize::from(index % 7) * 5 * BLOCK_LEN];
                let step = (Step::Write(all.len() as u64), index % 20 > 3);
                queue.submit(step, |it| it.assign(&bytes), TIME)?;
                all.extend(bytes);
            }
            queue.submit((Step::Sync, true), |_| {}, TIME)?;
            assert!(queue.idle.len() <= DIRECT_DEPTH);
            assert!(content(&file)? == all);
            assert_eq!(fcntl(&file, FcntlArg::F_GETFL)? & OFlag::O_DIRECT.bits(), 0);
        }
        Ok(())
    }

    #[test]
    fn only_adjacent_direct_writes_are_merged() -> Result<()> {
        let file = on_disk()?;
        let merged = if fstatfs(&file)?.filesystem_type() == EXT4_SUPER_MAGIC { 2 } else { 1 };
        let tasks = [0, 1, 3].map(|block| write(block * BLOCK_LEN, &[1; BLOCK_LEN]));
        assert!((merged..=2).contains(&Output::new(file).execute(&tasks)?));
        assert_eq!(Output::new(in_memory()?).execute(&tasks)?, 1);
        Ok(())
    }

    #[test]
    fn a_write_that_the_disk_cannot_take_directly_uses_the_cache() -> Result<()> {
        let mut output = Output::new(on_disk()?);
        assert_eq!(output.execute(&[write(0, b"less than a sector")])?, 1);
        assert_eq!(content(&output.file)?, b"less than a sector");
        Ok(())
    }

    #[test]
    fn a_failed_write_is_reported_by_the_sync_at_the_latest() -> Result<()> {
        for count in 1..2 * DIRECT_DEPTH {
            let file = in_memory()?;
            fcntl(&file, FcntlArg::F_ADD_SEALS(SealFlag::F_SEAL_GROW))?;
            let mut queue = start(&file)?;
            let mut steps = (0..count as u64).map(Step::Write).chain([Step::Sync]);
            let result =
                steps.try_for_each(|it| queue.submit((it, true), |it| it.set_len(1), TIME));
            let error = result.expect_err("the file cannot grow").downcast::<std::io::Error>()?;
            assert_eq!(error.raw_os_error(), Some(libc::EPERM));
            assert!(queue.submit((Step::Sync, true), |_| {}, TIME).is_err());
        }
        Ok(())
    }

    #[test]
    fn a_file_system_that_hangs_gets_few_buffers() {
        let (mut queue, _worker) = Queue::new();
        let submit = |_: &_| queue.submit((Step::Write(0), true), |_| {}, Duration::ZERO).is_ok();
        assert_eq!((0..100).take_while(submit).count(), DIRECT_DEPTH - 1);
    }
}
