//! Descriptors that refer to a process. Only the processes of the tree exist on the target.

use ckpt::object::fd::{pidfd::PidFd, FileKind};
use kapi::{fd::file_ref::FileRef, Errno};
use netproto::Pid;
use sched_migrate::eligible::Fact;

use super::{Holder, ObjectKind, Refusal};
use crate::proc::types::tree::Member;

const PID_FS_MAGIC: u64 = 0x5049_4446;
/// `O_ACCMODE`, `O_APPEND`, `O_NONBLOCK` and `O_LARGEFILE`. The other flags change its meaning.
const FLAGS_KNOWN: u32 = 3 | 0o2000 | 0o4000 | 0o100_000;

pub(super) static KIND: ObjectKind = ObjectKind {
    matches: |_, info| info.magic == PID_FS_MAGIC,
    shared: Fact::PidFd,
    automatic: Some(Fact::PidFdBalanced),
    describe,
};

fn describe(Holder { member, tree }: Holder<'_>, file: &FileRef) -> Result<FileKind, Refusal> {
    let (flags, pid) = (file.info().flags, Pid(file.pidfd_process(&member.task)));
    let has = |it: &Member| it.process.pid == pid || it.zombies.iter().any(|it| it.pid == pid);
    match tree.all.iter().any(has) && flags & !FLAGS_KNOWN == 0 {
        true => Ok(FileKind::PidFd(PidFd { flags, pid })),
        false if tree.is_partial => Err(Errno::EAGAIN.into()),
        false => Err(Refusal::Blocked(Fact::PidFd)),
    }
}
