//! Reads the private pages of a frozen tree for a checkpoint. At any point, the unread rest can be
//! turned into a copy-on-write snapshot, which stays readable when the tree has resumed.

use alloc::{collections::VecDeque, vec::Vec};

use kapi::{
    mm::{
        snapshot::{HeldPages, Piece, Protector},
        Mm, Run, VmaBacking,
    },
    task::Task,
    uaccess::UserSlice,
    Errno, Result,
};
use vm_remote::limits::HUGE_PAGES;

/// The most pages that a snapshot copies because they are swapped out or pinned. With more, memory
/// is probably short, and reading them takes most of the time anyway.
const COPIED_MAX: usize = 4096;
/// The range of one page table.
const TABLE_LEN: u64 = HUGE_PAGES * Mm::PAGE;

/// A position in the walk over one address space.
#[derive(Clone, Copy, Default)]
pub(super) struct Cursor {
    at: u64,
    /// Up to here, the same mapping has page tables.
    populated_end: u64,
}

impl Cursor {
    /// The address and the number of pages of the next range that may have private pages.
    pub(super) fn next(&mut self, mm: &Mm) -> Result<Option<(u64, usize)>> {
        while self.at >= self.populated_end {
            let Some(vma) = mm.find_vma(self.at)? else { return Ok(None) };
            let mut runs = [Run { start: vma.end, pages: 0 }];
            if matches!(vma.kind, VmaBacking::Anon | VmaBacking::FileCow) {
                mm.populated(self.at.max(vma.start), vma.end, &mut runs)?;
            }
            let [Run { start, pages }] = runs;
            *self = Self { at: start, populated_end: start + pages * Mm::PAGE };
        }
        let start = self.at;
        self.at = self.populated_end.min(start - start % TABLE_LEN + TABLE_LEN);
        Ok(Some((start, ((self.at - start) / Mm::PAGE) as usize)))
    }
}

/// Protected pages that have been read, with the index of their process, in ascending order.
#[derive(Default)]
pub(crate) struct Snapshot(Vec<(usize, HeldPages)>);

/// The unread memory of a tree.
pub(crate) struct Memory {
    /// The frozen processes; none once the snapshot is taken.
    processes: Vec<Task>,
    /// The first page that has not been read.
    member: usize,
    cursor: Cursor,
    /// With the index of their process. In the freeze, this has at most the range at the cursor.
    held: VecDeque<(usize, HeldPages)>,
    /// In the freeze, the cursor after the held range.
    after_held: Cursor,
    /// What has been read since [`Self::track`].
    kept: Option<Snapshot>,
}

impl Memory {
    pub(crate) fn new(processes: Vec<Task>) -> Self {
        let (cursor, after_held, held) = Default::default();
        Self { processes, member: 0, cursor, held, after_held, kept: None }
    }

    /// The size of all private pages of the frozen processes.
    pub(crate) fn estimated_len(&self) -> u64 {
        self.processes.iter().flat_map(Task::mm).map(|mm| mm.private_pages() * Mm::PAGE).sum()
    }

    /// Copies the next pages, and returns them with the index of their process.
    pub(crate) fn read(&mut self, to: UserSlice) -> Result<Option<(usize, Piece)>> {
        while !self.held.is_empty() || self.hold_next()? {
            let Some((member, pages)) = self.held.front_mut() else { continue };
            if let Some(piece) = pages.read(to)? {
                self.cursor = Cursor { at: piece.address + piece.len as u64, ..self.after_held };
                return Ok(Some((*member, piece)));
            }
            if let (Some(range), Some(Snapshot(kept))) = (self.held.pop_front(), &mut self.kept) {
                kept.try_reserve(1)?;
                kept.push(range);
            }
            self.cursor = self.after_held;
        }
        self.check_alive().map(|()| None)
    }

    /// Advances by one range or one process. Returns `false` at the end.
    fn hold_next(&mut self) -> Result<bool> {
        let Some(task) = self.processes.get(self.member) else { return Ok(false) };
        let mm = task.mm()?;
        self.after_held = self.cursor;
        match self.after_held.next(&mm)? {
            Some((start, count)) => {
                self.held.try_reserve(1)?;
                self.held.push_back((self.member, HeldPages::of_frozen(&mm, start, count)?));
            }
            None => (self.member, self.cursor) = (self.member + 1, Cursor::default()),
        }
        Ok(true)
    }

    /// Makes the rest independent of the processes. After `EOPNOTSUPP`, it can still be read while
    /// they are frozen.
    #[inline(never)]
    pub(crate) fn snapshot(&mut self) -> Result {
        let (mut held, mut cursor, mut copied) = (VecDeque::new(), self.cursor, 0);
        for (member, task) in self.processes.iter().enumerate().skip(self.member) {
            let mm = task.mm()?;
            let protector = Protector::new(&mm)?;
            while let Some((start, count)) = cursor.next(&mm)? {
                let pages = protector.hold(start, count)?;
                copied += pages.copied();
                if copied > COPIED_MAX {
                    return Err(Errno::EOPNOTSUPP);
                }
                held.try_reserve(1)?;
                held.push_back((member, pages));
            }
            protector.finish()?;
            cursor = Cursor::default();
        }
        self.check_alive()?;
        (self.processes, self.held) = (Vec::new(), held);
        Ok(())
    }

    /// After [`Self::snapshot`], finds the unchanged pages, and keeps all for the next comparison.
    pub(crate) fn track(&mut self, Snapshot(previous): &Snapshot) {
        for (member, pages) in &mut self.held {
            let (start, end) = ((*member, pages.range().start), (*member, pages.range().end));
            let first = previous.partition_point(|(of, it)| (*of, it.range().end) <= start);
            let rest = previous.iter().skip(first);
            for (_, earlier) in rest.take_while(|(of, it)| (*of, it.range().start) < end) {
                pages.compare(earlier);
            }
        }
        self.kept = Some(Snapshot::default());
    }

    pub(crate) fn into_kept(self) -> Option<Snapshot> {
        self.kept
    }

    /// The exit of a killed thread writes to its memory, for example to its robust mutexes.
    fn check_alive(&self) -> Result {
        match self.processes.iter().any(Task::is_killed) {
            true => Err(Errno::ESRCH),
            false => Ok(()),
        }
    }
}
