//! Which open files, pipes and shared memory a process tree has for itself alone. They go with it.

use alloc::vec::Vec;

use ckpt::{
    limits::SHARED_LEN_MAX,
    object::file::{Earlier, FileKind},
    Bytes,
};
use kapi::{
    alloc::collected,
    fileref::{self, FileRef},
    vm, Result,
};
use sched_migrate::table::Table;

use super::{files, members::Member};

/// References for each descriptor and mapping: its own, and that of the look at it.
const REFS_EACH: u64 = 2;

#[derive(Default)]
pub(crate) struct Sharing {
    /// By identity, references that are not the tree's.
    others: Table<usize, u64>,
    /// By inode, the open files of a pipe that are not the tree's alone.
    pipes: Table<u64, u32>,
    /// With their lengths.
    segments: Vec<(FileRef, usize)>,
    /// Some of the others may be calls, forks and closings of the tree's own, if it runs.
    pub(crate) is_unsure: bool,
}

impl Sharing {
    pub(super) fn of(members: &[Member]) -> Result<Self> {
        let mut this = Self::default();
        let open = || members.iter().flat_map(|it| &it.survey.outline.fds).map(|fd| &fd.file);
        let mappings = || members.iter().flat_map(|it| &it.survey.mappings);
        let shared = mappings().filter(|it| it.flags & vm::SHARED != 0).flat_map(|it| &it.file);
        let (files, unopened) = (this.note(open())?, this.note(shared)?);
        for file in open().chain(mappings().flat_map(|it| &it.file)) {
            if let Some(refs) = this.others.get_mut(file.identity()) {
                *refs = refs.saturating_sub(REFS_EACH);
            }
        }
        for file in files {
            let (info, is_alone) = (file.info(), this.is_alone(file));
            if let Some(pipe) = file.pipe() {
                let left = this.pipes.get(info.ino).copied().unwrap_or(pipe.open_files);
                this.pipes.insert(info.ino, left.saturating_sub(is_alone.into()))?;
            }
            let could_go = file.pipe().is_some() || info.kind == fileref::KIND_REGULAR;
            this.is_unsure |= !is_alone && could_go && !files::is_ours(file);
        }
        this.is_unsure |= this.pipes.iter().any(|(_, others)| *others != 0);
        let mut room = SHARED_LEN_MAX;
        for file in unopened {
            let len = file.info().size as usize;
            if this.is_alone(file) && file.is_segment() && (1..=room).contains(&len) {
                room -= len;
                this.segments.try_reserve(1)?;
                this.segments.push((file.clone(), len));
            }
        }
        Ok(this)
    }

    /// Those that were not known yet.
    fn note<'a>(&mut self, all: impl Iterator<Item = &'a FileRef>) -> Result<Vec<&'a FileRef>> {
        let mut new = Vec::new();
        for file in all {
            if self.others.get(file.identity()).is_none() {
                self.others.insert(file.identity(), file.info().refs)?;
                new.try_reserve(1)?;
                new.push(file);
            }
        }
        Ok(new)
    }

    pub(super) fn is_alone(&self, file: &FileRef) -> bool {
        self.others.get(file.identity()) == Some(&0)
    }

    /// The number of shared memory that goes with the tree.
    pub(super) fn segment(&self, file: &FileRef) -> Option<u32> {
        let mut all = self.segments.iter();
        all.position(|(one, _)| one.identity() == file.identity()).map(|index| index as u32)
    }

    /// What is in all of it now.
    pub(super) fn read_segments(&self) -> Result<Vec<Bytes>> {
        collected(self.segments.iter().map(|(file, len)| file.read_segment(*len).map(Bytes::from)))
    }
}

/// The descriptions of an image so far.
#[derive(Default)]
pub(super) struct Described {
    files: Table<usize, Earlier>,
    pipes: Table<u64, Earlier>,
}

impl Described {
    /// What the next one is, unless the target has to get it from outside of the tree.
    pub(super) fn within(
        &mut self,
        sharing: &Sharing,
        file: &FileRef,
        at: Earlier,
    ) -> Result<Option<FileKind>> {
        if let Some(first) = self.files.get(file.identity()) {
            return Ok(Some(FileKind::Shared(*first)));
        }
        self.files.insert(file.identity(), at)?;
        let Some(pipe) = file.pipe() else { return Ok(None) };
        let fileref::FileInfo { ino, flags, .. } = file.info();
        if sharing.pipes.get(ino) != Some(&0) {
            return Ok(None);
        }
        if let Some(first) = self.pipes.get(ino) {
            return Ok(Some(FileKind::PipeEnd { of: *first, flags }));
        }
        self.pipes.insert(ino, at)?;
        Ok(Some(FileKind::Pipe { flags, size: pipe.size }))
    }
}
