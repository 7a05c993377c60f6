//! Reads and recreates the state of pseudoterminals.

use rust_alloc::vec::Vec;

use super::file_ref::FileRef;
pub use crate::raw::{
    kpi_pty_file as PtyFile, kpi_pty_state as State, KPI_PTY_CONTROLLING as CONTROLLING,
    KPI_PTY_EXCLUSIVE as EXCLUSIVE, KPI_PTY_LOCKED as LOCKED, KPI_PTY_MASTER as MASTER,
    KPI_PTY_SLAVE as SLAVE,
};
use crate::{
    alloc::{copied_vec, zeroed_vec},
    errno::{Errno, Result},
    raw,
    task::{current::CurrentTask, Task},
};

/// The state of one end's line discipline, and the data that waits for it.
pub struct Queue<T> {
    /// The data.
    pub unread: T,
    /// How much of it the line discipline has processed.
    pub processed_len: u32,
    /// A bit for each processed byte that ends a line.
    pub line_ends: T,
    /// The cursor's column, and the one in which the present line began.
    pub columns: [u32; 2],
    /// `KPI_PTY_END_*`.
    pub modes: u32,
}

impl Queue<&[u8]> {
    fn as_raw(&self) -> Result<raw::kpi_pty_queue> {
        let len_of = |bytes: &[u8]| u32::try_from(bytes.len()).map_err(|_| Errno::E2BIG);
        Ok(raw::kpi_pty_queue {
            unread: self.unread.as_ptr().cast_mut(),
            line_ends: self.line_ends.as_ptr().cast_mut(),
            len: len_of(self.unread)?,
            line_ends_len: len_of(self.line_ends)?,
            processed_len: self.processed_len,
            columns: self.columns,
            modes: self.modes,
        })
    }
}

const LINE_ENDS_LEN: usize = raw::KPI_PTY_PROCESSED_MAX as usize / 8;

/// An empty queue that keeps its line ends, and then its data, in `buffer`.
fn queue_in(buffer: &mut [u8]) -> raw::kpi_pty_queue {
    let (line_ends, unread) = buffer.split_at_mut(LINE_ENDS_LEN);
    raw::kpi_pty_queue {
        len: unread.len() as u32,
        line_ends_len: line_ends.len() as u32,
        unread: unread.as_mut_ptr(),
        line_ends: line_ends.as_mut_ptr(),
        ..Default::default()
    }
}

fn copy_of(queue: &raw::kpi_pty_queue, buffer: &[u8]) -> Result<Queue<Vec<u8>>> {
    let part = |start, len: u32| buffer.get(start..start + len as usize).ok_or(Errno::EIO);
    Ok(Queue {
        unread: copied_vec(part(LINE_ENDS_LEN, queue.len)?)?,
        processed_len: queue.processed_len,
        line_ends: copied_vec(part(0, queue.line_ends_len)?)?,
        columns: queue.columns,
        modes: queue.modes,
    })
}

impl FileRef {
    /// Its terminal and its role there, if it is an end of a pseudoterminal that is not hung up.
    pub fn pty(&self) -> Option<PtyFile> {
        let mut file = PtyFile::default();
        // SAFETY: a live file and a writable structure.
        unsafe { raw::kpi_pty_file_of(self.as_raw(), &raw mut file) }.then_some(file)
    }

    /// For a master, the state of its terminal with the PIDs that `viewer` sees.
    pub fn pty_state(&self, viewer: &Task) -> Result<State> {
        let mut state = State::default();
        // SAFETY: a live file, a live task and a writable structure.
        let rc = unsafe { raw::kpi_pty_state_of(self.as_raw(), viewer.as_raw(), &raw mut state) };
        Errno::check(rc).map(|_| state)
    }

    /// For a master, what the slave and then what the master has yet to read. It stays queued.
    pub fn peek_pty(&self, len_max: usize) -> Result<[Queue<Vec<u8>>; 2]> {
        let len = LINE_ENDS_LEN + len_max;
        let (mut typed, mut printed) = (zeroed_vec(len)?, zeroed_vec(len)?);
        let (mut input, mut output) = (queue_in(&mut typed), queue_in(&mut printed));
        // SAFETY: a live file, and writable structures whose buffers have the stated lengths.
        Errno::check(unsafe { raw::kpi_pty_peek(self.as_raw(), &raw mut input, &raw mut output) })?;
        Ok([copy_of(&input, &typed)?, copy_of(&output, &printed)?])
    }

    /// For a master, makes its slave the controlling terminal of a process that has none. The
    /// leader of the session has to come first.
    pub fn control_with_pty(&self, task: &Task) -> Result {
        // SAFETY: a live file and a live task.
        Errno::check(unsafe { raw::kpi_pty_control(self.as_raw(), task.as_raw()) }).map(drop)
    }

    /// For a new master, sets all but the number and the session. It checks no permission, and may
    /// keep further slaves from being opened.
    pub fn restore_pty(&self, state: &State, queues: [Queue<&[u8]>; 2]) -> Result {
        let (input, output) = (queues[0].as_raw()?, queues[1].as_raw()?);
        // SAFETY: a live file, and structures whose buffers have the stated lengths. The shim only
        // reads them, and checks their content.
        let rc = unsafe {
            raw::kpi_pty_restore(self.as_raw(), state, &raw const input, &raw const output)
        };
        Errno::check(rc).map(drop)
    }
}

impl CurrentTask {
    /// Unlocks the slave of a master and opens it, which uses a descriptor briefly.
    pub fn open_pty_slave(&self, master: &FileRef, flags: u32) -> Result<FileRef> {
        let mut err = 0;
        // SAFETY: own context; a live file and a writable integer. The result is a reference.
        let slave = unsafe {
            FileRef::from_raw(raw::kpi_pty_open_slave(master.as_raw(), flags, &raw mut err))
        };
        slave.ok_or_else(|| Errno::from_code(err.into()))
    }
}
