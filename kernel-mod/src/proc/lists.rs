//! Builds the restorer's system call lists and maps them into the process that is being restored.

use alloc::vec::Vec;

use ckpt::{
    calls::{Program, Start},
    freeze::Clocks,
    manifest::Memory,
    EncodeError, Final, Manifest,
};
use kapi::{
    alloc::collected,
    mm::Mm,
    own::{Own, Stub},
    uaccess::UserSlice,
    Errno, Result,
};
use netproto::Pid;

/// What a thread says at the end of a list: a further one when it was made and when it has its
/// state; the first when it has prepared, has made late threads, and has done the rest.
pub(super) const BORN: u64 = 0;
pub(super) const LOADED: u64 = 1;
pub(super) const PREPARED: u64 = 2;
pub(super) const CLONED: u64 = 3;
pub(super) const FINISHED: u64 = 4;

/// The restorer's code and system call lists, as they are mapped in one process.
#[derive(Default)]
pub(crate) struct Lists {
    pages: Stub,
    len: u64,
    /// The restorer's way into the module.
    pub(super) fd: u32,
    /// The preparation's one. Or one for each thread of the final part, and one for late threads.
    starts: Vec<u64>,
}

/// The input for the lists that run during the freeze.
pub(super) struct Ending<'a> {
    pub(super) part: &'a Final,
    pub(super) late: &'a [Pid],
    pub(super) group: Option<Pid>,
    pub(super) now: Clocks,
}

impl Ending<'_> {
    fn write(
        &self,
        program: &mut Program,
        xstate_len: usize,
    ) -> core::result::Result<Vec<Start>, EncodeError> {
        let (part, mut starts) = (self.part, Vec::new());
        starts.try_reserve_exact(part.threads.0.len() + 1)?;
        for thread in &part.threads.0 {
            starts.push(program.here());
            let is_first = thread.id == part.freeze.process.pid;
            if is_first {
                part.change.map.iter().try_for_each(|vma| program.advise(vma))?;
                self.group.iter().try_for_each(|group| program.join(*group))?;
                program.regions(&part.regions)?;
                program.timers(&part.timers, &self.now)?;
            }
            program.load_thread(thread, xstate_len)?;
            program.end(if is_first { FINISHED } else { LOADED })?;
        }
        starts.push(program.here());
        self.late.iter().try_for_each(|id| program.make_thread(*id))?;
        program.end(CLONED).map(|()| starts)
    }
}

impl Lists {
    /// Maps the list of the preparation.
    pub(super) fn prepare(&mut self, own: &Own, manifest: &Manifest, memory: &Memory) -> Result {
        let mut program = Program::default();
        let start = program.here();
        program
            .prepare(manifest, memory)
            .and_then(|()| program.end(PREPARED))
            .map_err(|_| Errno::ENOMEM)?;
        self.map(own, program, &[start])
    }

    /// Maps those of the stop time.
    pub(super) fn end(&mut self, own: &Own, ending: &Ending<'_>) -> Result {
        let mut program = Program::default();
        let starts = ending.write(&mut program, own.xstate_len() as usize);
        self.map(own, program, &starts.map_err(|_| Errno::ENOMEM)?)
    }

    fn map(&mut self, own: &Own, program: Program, starts: &[Start]) -> Result {
        self.len = program.size();
        self.pages = own.map_restorer(self.len)?;
        let (bytes, placed) = program.place(self.pages.data).map_err(|_| Errno::ENOMEM)?;
        self.starts = collected(starts.iter().map(|start| Ok(placed.address(*start))))?;
        UserSlice::new(self.pages.data, bytes.len()).write(&bytes)
    }

    /// While no thread is in user mode.
    pub(super) fn unmap(&self, own: &Own) -> Result {
        own.unmap(self.pages.code, Mm::PAGE)?;
        own.unmap(self.pages.data, self.len)
    }

    /// The code, and one of the lists.
    pub(super) fn entry(&self, index: usize) -> Result<Stub> {
        Ok(Stub { data: *self.starts.get(index).ok_or(Errno::EINVAL)?, ..self.pages })
    }

    /// The calling thread works through that list next.
    pub(super) fn enter(&self, own: &Own, index: usize) -> Result {
        self.entry(index).map(|entry| own.enter_stub(&entry, self.fd))
    }
}
