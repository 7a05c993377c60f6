//! Descriptors that refer to a process. Only the processes of the tree exist on the target.

use ckpt::{
    calls::FIRST_FREE_FD,
    object::fd::{
        pidfd::{PidFd, Reaped, Reopened},
        Earlier, FileKind, Files,
    },
};
use kapi::{fd::file_ref::FileRef, task::current::CurrentTask, Errno};
use netproto::Pid;
use sched_migrate::{eligible::Fact, table::Table};

use super::{Holder, ObjectKind, Refusal};
use crate::{job, proc::types::tree::Member};

const PID_FS_MAGIC: u64 = 0x5049_4446;
/// `O_ACCMODE`, `O_APPEND`, `O_NONBLOCK` and `O_LARGEFILE`. The other flags change its meaning.
const FLAGS_KNOWN: u32 = 3 | 0o2000 | 0o4000 | 0o100_000;

pub(super) static KIND: ObjectKind =
    ObjectKind { matches: |_, info| info.magic == PID_FS_MAGIC, shared: Fact::PidFd, describe };

fn describe(holder: Holder<'_>, file: &FileRef) -> Result<FileKind, Refusal> {
    let Holder { member, tree } = holder;
    let (flags, pid) = (file.info().flags, Pid(file.pidfd_process(&member.task)));
    if file.is_reaped_pidfd() && flags & !FLAGS_KNOWN == 0 {
        if !tree.is_frozen {
            return Err(Errno::EAGAIN.into());
        }
        let init = job::lock()?.jobs.get(member.process.job)?.init.clone();
        return Ok(FileKind::ReapedPidFd(Reaped { flags, status: file.pidfd_exit_status(&init)? }));
    }
    let has = |it: &Member| it.process.pid == pid || it.zombies.iter().any(|it| it.pid == pid);
    match tree.all.iter().any(has) && flags & !FLAGS_KNOWN == 0 {
        true => Ok(FileKind::PidFd(PidFd { flags, pid })),
        false if tree.is_partial => Err(Errno::EAGAIN.into()),
        false => Err(Refusal::Blocked(Fact::PidFd)),
    }
}

/// The first pidfd of each reaped process that an image describes, by inode number.
#[derive(Default)]
pub(super) struct Described(Table<u64, Earlier>);

impl Described {
    /// Turns the description of the file at the place `at` into a reference to an earlier one, if
    /// both are pidfds of the same reaped process.
    pub(super) fn join(
        &mut self,
        (file, at): (&FileRef, Earlier),
        kind: FileKind,
    ) -> kapi::Result<FileKind> {
        let FileKind::ReapedPidFd(Reaped { flags, .. }) = kind else { return Ok(kind) };
        let number = file.info().ino;
        if let Some(&of) = self.0.get(number) {
            return Ok(FileKind::ReopenedPidFd(Reopened { of, flags }));
        }
        self.0.insert(number, at)?;
        Ok(kind)
    }
}

/// Ends the calling process if the restorer has created it for one of these pidfds.
#[inline(never)]
pub(crate) fn exit_as_reaped(current: &CurrentTask, files: &Files) -> kapi::Result {
    let own = current.thread()?;
    let is_own =
        |fd: u32| FileRef::of_fd(fd as i32).is_ok_and(|it| it.pidfd_process(&own) == current.id());
    let created = files.descriptions.iter().filter(|kind| kind.is_created());
    let status = (FIRST_FREE_FD..).zip(created).find_map(|(fd, kind)| match kind {
        FileKind::ReapedPidFd(it) if is_own(fd) => Some(it.status),
        _ => None,
    });
    status.map(|status| current.exit(status.into())).ok_or(Errno::ENOTTY)
}
