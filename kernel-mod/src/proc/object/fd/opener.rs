//! Finds out whether a process could open one of its files again by its path.

use kapi::{
    fd::file_ref::{FileInfo, FileRef, Revalidate},
    task::Task,
    Errno, Result,
};
use netproto::JobId;
use sched_migrate::eligible::{Fact, Object};

use super::{kernel_file, path};
use crate::{job, net};

/// Looks up paths as a process would, with its root directory and its current credentials.
pub(crate) struct Opener<'a> {
    task: &'a Task,
    pub(crate) job: JobId,
    /// This node is the job's home, and serves the files to the others.
    pub(crate) is_at_home: bool,
}

/// Why a file cannot be reopened.
#[derive(Clone, Copy)]
pub(crate) enum Unreachable {
    Fuse,
    Deleted,
    Denied,
    Hidden,
}

impl<'a> Opener<'a> {
    pub(crate) fn new(task: &'a Task, job: JobId) -> Result<Self> {
        let home = job::lock()?.jobs.get(job)?.home;
        Ok(Self { task, job, is_at_home: Some(home) == net::own_slot() })
    }

    /// Whether the process could open this file again in the same mode. The path may lead to a
    /// different file by now, or the process may have dropped the privileges that it used.
    pub(crate) fn finds_open(&self, file: &FileRef, info: &FileInfo) -> bool {
        self.check(file, path::may(info), Revalidate::Always).is_none()
    }

    pub(crate) fn check(&self, file: &FileRef, may: u32, fresh: Revalidate) -> Option<Unreachable> {
        // A FUSE server belongs to a user and need not reply, so it is never asked.
        if file.info().by_program != 0 {
            return Some(Unreachable::Fuse);
        }
        // Only the job's own lookups enter the view.
        if kernel_file::is_in_view(&file.info()) {
            return (file.info().unlinked != 0).then_some(Unreachable::Deleted);
        }
        Some(match file.check_reachable(self.task, may, fresh).err()? {
            _ if file.info().unlinked != 0 => Unreachable::Deleted,
            Errno::EACCES | Errno::EPERM => Unreachable::Denied,
            _ => Unreachable::Hidden,
        })
    }
}

impl Unreachable {
    pub(crate) fn fact(self, object: Object) -> Fact {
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
