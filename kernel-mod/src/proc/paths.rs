//! Whether a process could open again, elsewhere, what it has open, and what can't stay behind: its
//! directory, its program, what it maps.

use alloc::vec::Vec;

use kapi::{
    fileref::{self, FileInfo, FileRef, Fresh, MAY_EXEC, MAY_READ},
    task::Task,
    Result,
};
use netproto::JobId;
use sched_migrate::{
    eligible::{Reason, Reasons},
    policy::names,
};

use super::{files, members::Member, sharing::Sharing, state};
use crate::{port::net, tree};

/// Of a command line and its environment, so much is looked at.
const STRINGS_LEN_MAX: u32 = 128 << 10;

/// Who opens paths: a process with its root and its present rights.
pub(crate) struct Opener<'a> {
    pub(super) task: &'a Task,
    /// Its files are this node's own.
    pub(super) is_at_home: bool,
    /// And other nodes see them by the tree.
    pub(super) serves_tree: bool,
    /// Names of places that other nodes don't have.
    own_places: Vec<u8>,
}

impl<'a> Opener<'a> {
    pub(crate) fn new(task: &'a Task, job: JobId) -> Result<Self> {
        let home = state::get()?.tables.lock().jobs.get(job)?.home;
        let is_at_home = Some(home) == net::own_slot();
        Ok(Self {
            task,
            is_at_home,
            serves_tree: tree::is_served(job),
            own_places: own_places(job)?,
        })
    }

    /// Whether elsewhere it would get this very file by its path. Another one may have the name, or
    /// the process may have given up the rights that it opened it with.
    pub(crate) fn finds(&self, file: &FileRef, may: u32, fresh: Fresh) -> bool {
        // A user's program that serves files is not asked: it need not answer, and nothing ends
        // the wait for it.
        file.info().by_program == 0
            && self.place_of(file).is_none()
            && file.found_by(self.task, may, fresh).is_ok()
    }

    /// The same for a file that it has open as it has it.
    pub(crate) fn finds_open(&self, file: &FileRef, info: &FileInfo) -> bool {
        self.finds(file, files::may(info), Fresh::Now)
    }

    fn place_of(&self, file: &FileRef) -> Option<&[u8]> {
        names::place_of(&self.own_places, &file.path().ok()?)
    }
}

/// Names of what only this node has of a job's file tree: nothing, if the tree is another's.
pub(crate) fn own_places(job: JobId) -> Result<Vec<u8>> {
    let tables = state::get()?.tables.lock();
    if Some(tables.jobs.get(job)?.home) == net::own_slot() {
        tables.placement.own_places()
    } else {
        Ok(Vec::new())
    }
}

/// What it would not get, or get another one for.
#[derive(Default)]
pub(crate) struct Lost {
    pub(crate) reasons: Reasons,
    /// The path of the first, and its reason.
    pub(crate) path: Option<(Reason, Vec<u8>)>,
}

impl Lost {
    fn add(&mut self, reason: Reason, path: &[u8]) {
        self.reasons.add(reason);
        if self.path.is_none() {
            self.path = kapi::alloc::copied_vec(path).ok().map(|path| (reason, path));
        }
    }

    fn look(&mut self, opener: &Opener<'_>, file: &FileRef, is_found: bool, reason: Reason) {
        if !is_found {
            let is_closed = opener.place_of(file).is_some();
            let reason = if is_closed { Reason::OutsideView } else { reason };
            self.add(reason, &file.path().unwrap_or_default());
        }
    }
}

/// Looks each path up as the process would. May wait for a file server.
#[inline(never)]
pub(crate) fn lost(member: &Member, sharing: &Sharing) -> Result<Lost> {
    let Member { survey, task, process, .. } = member;
    let mut lost = Lost::default();
    let outline = &survey.outline;
    // It can't move, and a path may lead through what it has mounted for itself.
    if outline.facts.other_namespaces != 0 || outline.root != outline.init_root {
        return Ok(lost);
    }
    let opener = Opener::new(task, process.job)?;
    let mut look = |file: &FileRef, may, fresh, reason| {
        lost.look(&opener, file, opener.finds(file, may, fresh), reason);
    };
    look(&survey.outline.cwd, MAY_EXEC, Fresh::Now, Reason::Path);
    look(&survey.exe, MAY_READ, Fresh::AsUsual, Reason::Path);
    let of_file = |info: &FileInfo| (info.dev, info.ino);
    let mut last = of_file(&survey.exe.info());
    let by_path = survey.mappings.iter().filter(|mapping| files::stored_to(mapping).is_none());
    for file in by_path.filter_map(|mapping| mapping.file.as_ref()) {
        // A program's mappings of one file lie side by side.
        let this = of_file(&file.info());
        if this != last && sharing.segment(file).is_none() {
            look(file, MAY_READ, Fresh::AsUsual, Reason::DeletedMapping);
        }
        last = this;
    }
    for fd in &survey.outline.fds {
        let info = fd.file.info();
        if info.kind == fileref::KIND_DIR && !files::is_ours(&fd.file) {
            lost.look(&opener, &fd.file, opener.finds_open(&fd.file, &info), Reason::Path);
        }
    }
    let strings = task.strings(STRINGS_LEN_MAX)?;
    if let Some(place) = names::mentioned(&opener.own_places, &strings) {
        lost.add(Reason::OutsideView, place);
    }
    Ok(lost)
}
