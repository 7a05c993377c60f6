//! inotify instances of a job whose home moves. The target watches its copies of the files under
//! the same numbers. In any other move an instance stays at home, and is read through a proxy.

use alloc::vec::Vec;

use ckpt::{
    limits::{PATH_LEN_MAX, SHARED_LEN_MAX},
    object::fd::{
        inotify::{mounts::Mounts, Inotify, Watch, WATCHES_MAX},
        FileKind, Files,
    },
    Bytes,
};
use kapi::{alloc::zeroed_vec, fd::file_ref::FileRef, task::Task, Errno, Result};
use netproto::JobId;
use sched_migrate::eligible::Fact;

use super::{Holder, ObjectKind, Refusal};
use crate::job;

pub(super) static KIND: ObjectKind =
    ObjectKind { matches: |file, _| file.is_inotify(), shared: Fact::HomeFile, describe };

fn describe(holder: Holder<'_>, file: &FileRef) -> core::result::Result<FileKind, Refusal> {
    // The daemon inspects a job before it copies the files.
    file.ignore_reads_of(&Task::current()?)?;
    // A watch that ends in between has its last event in the queue.
    let watches = watches(holder, file)?.ok_or(Refusal::Blocked(Fact::HomeWatch))?;
    Ok(FileKind::Inotify(Inotify {
        flags: file.info().flags,
        next_number: file.watch_cursor().clamp(1, i32::MAX as u32),
        watches,
        unread: Bytes::from(file.peek_events(SHARED_LEN_MAX)?),
    }))
}

/// `None` if the process could not add one of them again.
#[inline(never)]
fn watches(Holder { member, tree }: Holder<'_>, file: &FileRef) -> Result<Option<Vec<Watch>>> {
    let mounts = Mounts::parse(&tree.scope().ok_or(Errno::ESRCH)?.job_mounts()?)?;
    let (mut all, mut buffer, mut from) = (Vec::new(), zeroed_vec(PATH_LEN_MAX)?, 0);
    while let Some((watch, inner)) = file.next_watch(from, &mut buffer)? {
        from = watch.number + 1;
        // The daemon's copy brings the name back into the dentry cache before the freeze.
        if inner.is_empty() && !tree.is_frozen {
            continue;
        }
        let mut paths = mounts.paths(watch.dev, inner)?.into_iter();
        let path = paths.find(|path| member.task.reaches(&watch, path) == Ok(true));
        let Some(path) = path.filter(|_| all.len() < WATCHES_MAX) else { return Ok(None) };
        all.try_reserve(1)?;
        all.push(Watch { number: watch.number, mask: watch.mask, path: Bytes::from(path) });
    }
    Ok(Some(all))
}

/// Gives the instance that the restorer has `created` its unread events.
#[inline(never)]
pub(crate) fn fill(created: FileRef, job: JobId, saved: &Inotify) -> Result<FileRef> {
    // The init runs the daemon's program.
    let init = job::lock()?.jobs.get(job)?.init.clone();
    created.ignore_reads_of(&init)?;
    created.queue_events(&saved.unread).map(|()| created)
}

/// Checks the watches that the restorer has added, with the credentials of the process. The
/// restorer may have had root's group, and has followed symlinks in the directories of a path.
#[inline(never)]
pub(crate) fn verify(files: &Files) -> Result {
    const IN_ONESHOT: u32 = 1 << 31;
    let task = Task::current()?;
    for (fd, saved) in files.inotify_instances() {
        let file = FileRef::of_fd(fd as i32)?;
        for Watch { number, mask, path } in &saved.watches {
            match file
                .next_watch(*number, &mut [])?
                .map(|it| it.0)
                .filter(|it| it.number == *number)
            {
                Some(watch) if task.reaches(&watch, path)? => {}
                None if mask & IN_ONESHOT != 0 => {}
                _ => return Err(Errno::ESTALE),
            }
        }
    }
    Ok(())
}
