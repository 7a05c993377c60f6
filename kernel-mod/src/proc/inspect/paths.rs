//! Checks that another node could reopen a process's files by path.
//!
//! A regular file that fails this check can stay behind as a remote file. The working directory,
//! the executable, mapped files, open directories and `O_PATH` descriptors cannot, so they block
//! the migration, unless a mapped file has merely been deleted.

use kapi::{
    fd::file_ref::{FileInfo, FileRef, Fresh, MAY_EXEC, MAY_READ},
    task::Task,
    Errno, Result,
};
use netproto::JobId;
use sched_migrate::eligible::{Fact, Object};

use super::{
    facts::{is_writable_shared, stored_to, Trouble},
    members::{Member, Members},
};
use crate::{
    net,
    proc::{
        object::fd::{handle, path, remote, terminal},
        state,
    },
};

/// Looks up paths as a process would, with its root directory and its current credentials.
pub(crate) struct Opener<'a> {
    task: &'a Task,
    pub(crate) job: JobId,
    /// This node is the job's home, and serves the files to the others.
    pub(crate) is_at_home: bool,
}

/// Why a file cannot be reopened.
#[derive(Clone, Copy)]
enum Unreachable {
    Fuse,
    Deleted,
    Denied,
    Hidden,
}

impl<'a> Opener<'a> {
    pub(crate) fn new(task: &'a Task, job: JobId) -> Result<Self> {
        let home = state::get()?.tables.lock().jobs.get(job)?.home;
        Ok(Self { task, job, is_at_home: Some(home) == net::own_slot() })
    }

    /// Whether the process could open this file again in the same mode. The path may lead to a
    /// different file by now, or the process may have dropped the privileges that it used.
    pub(crate) fn finds_open(&self, file: &FileRef, info: &FileInfo) -> bool {
        self.check(file, path::may(info), Fresh::Now).is_none()
    }

    fn check(&self, file: &FileRef, may: u32, fresh: Fresh) -> Option<Unreachable> {
        // A FUSE server belongs to a user and need not reply, so it is never asked.
        if file.info().by_program != 0 {
            return Some(Unreachable::Fuse);
        }
        Some(match file.found_by(self.task, may, fresh).err()? {
            _ if file.info().unlinked != 0 => Unreachable::Deleted,
            Errno::EACCES | Errno::EPERM => Unreachable::Denied,
            _ => Unreachable::Hidden,
        })
    }
}

impl Unreachable {
    fn fact(self, object: Object) -> Fact {
        match (self, object) {
            (Self::Fuse, _) => Fact::FuseFile,
            (Self::Deleted, Object::Mapping(_)) => Fact::MappingDeleted,
            (Self::Denied, Object::Mapping(_)) => Fact::MappingDenied,
            (Self::Hidden, Object::Mapping(_)) => Fact::MappingHidden,
            (Self::Deleted, _) => Fact::PathDeleted,
            (Self::Denied, _) => Fact::PathDenied,
            (Self::Hidden, _) => Fact::PathHidden,
        }
    }
}

/// Adds a blocker for each kind of file that cannot be reopened. May wait for a file server.
#[inline(never)]
pub(crate) fn check(tree: &Members, member: &Member, trouble: &mut Trouble) -> Result {
    let Member { survey, task, process, .. } = member;
    let outline = &survey.outline;
    // Such a process cannot move anyway, and its paths may lead through its own mounts.
    if outline.facts.other_namespaces != 0 || outline.root != outline.init_root {
        return Ok(());
    }
    let opener = Opener::new(task, process.job)?;
    let mut check = |object, file: &FileRef, may, fresh| {
        let is_mapped = matches!(object, Object::Executable | Object::Mapping(_));
        match opener.check(file, may, fresh) {
            // The target maps the home's open file instead.
            Some(Unreachable::Deleted)
                if is_mapped && handle::is_of_home(file, opener.is_at_home) => {}
            Some(cause) => trouble.add(cause.fact(object).about(object)),
            None => {}
        }
    };
    check(Object::Directory, &outline.cwd, MAY_EXEC, Fresh::Now);
    check(Object::Executable, &survey.exe, MAY_READ, Fresh::AsUsual);
    let mut last = survey.exe.info();
    for (index, mapping) in (0..).zip(&survey.mappings) {
        let Some(file) = &mapping.file else { continue };
        let info = file.info();
        // These are either carried or refused for what they are, whatever their path.
        let has_own_rule = is_writable_shared(mapping)
            || info.nameless != 0
            || stored_to(mapping).is_some()
            || tree.sharing.segment(file).is_some();
        // The mappings of one library are adjacent, so this skips most repeated lookups.
        if !has_own_rule && (info.dev, info.ino) != (last.dev, last.ino) {
            check(Object::Mapping(index), file, MAY_READ, Fresh::AsUsual);
            last = info;
        }
    }
    for fd in &outline.fds {
        let info = fd.file.info();
        let is_named = path::has_path(&info)
            || fd.file.fifo().is_some()
            || terminal::is_carried(tree, &fd.file);
        let needs_path = path::is_required(&info) || tree.is_relocation && is_named;
        if needs_path && !remote::is_proxy(&fd.file) {
            check(Object::Descriptor(fd.fd), &fd.file, path::may(&info), Fresh::Now);
        }
    }
    Ok(())
}
