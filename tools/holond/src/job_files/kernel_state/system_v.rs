//! Reads and recreates System V objects. The calling thread must be in the job's IPC namespace.

use super::format::{at_most, Header, Origin, Queue, Semaphores, ITEMS_MAX, TEXT_LEN_MAX};
use crate::host::ipc::{self, Anchor, Kind, Status};
use anyhow::{ensure, Context, Result};
use libc::{ipc_perm, msqid_ds, semid_ds, shmid_ds};
use nix::errno::Errno;

const SHM_DEST: u16 = 0o1000;
const SHM_LOCKED: u16 = 0o2000;

impl Header {
    fn of(id: i32, from: &ipc_perm) -> Self {
        let (owner, creator) = ((from.uid, from.gid), (from.cuid, from.cgid));
        Self { id, key: from.__key, mode: from.mode & 0o777, owner, creator }
    }

    fn create(&self, kind: Kind, size: usize) -> Result<()> {
        kind.create(self.id, self.key, size, self.creator)
    }

    fn apply(&self, to: &mut ipc_perm) {
        ((to.uid, to.gid), to.mode) = (self.owner, self.mode);
    }
}

/// A sysctl of the calling thread's namespace.
pub(super) fn setting(name: &str) -> Result<u64> {
    Ok(std::fs::read_to_string(format!("/proc/sys/kernel/{name}"))?.trim().parse()?)
}

/// `None` if the running job has just removed it.
pub(super) fn segment(id: i32) -> Result<Option<Origin>> {
    let status = match shmid_ds::get(id) {
        Err(Errno::EINVAL | Errno::EIDRM) => return Ok(None),
        status => status?,
    };
    let (header, mode) = (Header::of(id, &status.shm_perm), status.shm_perm.mode);
    ensure!(mode & SHM_LOCKED == 0, "it is locked in memory (SHM_LOCK)");
    ensure!(
        status.shm_nattch != 0 || setting("shm_rmid_forced")? == 0,
        "it is not attached, so kernel.shm_rmid_forced would destroy it after it has been read"
    );
    Ok(Some(Origin::Segment { header, is_removed: mode & SHM_DEST != 0 }))
}

/// Returns a writable and a read-only attachment.
pub(super) fn create_segment(header: &Header, len: usize, is_removed: bool) -> Result<[Anchor; 2]> {
    header.create(Kind::Segment, len)?;
    let anchors = [Anchor::segment(header.id, true)?, Anchor::segment(header.id, false)?];
    let mut status = shmid_ds::get(header.id)?;
    header.apply(&mut status.shm_perm);
    status.set(header.id)?;
    if is_removed {
        ipc::remove_segment(header.id)?;
    }
    Ok(anchors)
}

/// The job must be frozen.
pub(super) fn semaphores() -> Result<Vec<Semaphores>> {
    let mut total = 0;
    let read = |id| {
        let status = semid_ds::get(id)?;
        total += usize::try_from(status.sem_nsems)?;
        at_most(total, ITEMS_MAX, "semaphores")?;
        let value = |index| Ok(u16::try_from(ipc::semaphore_value(id, index)?)?);
        let values = (0..i32::try_from(status.sem_nsems)?).map(value).collect::<Result<_>>()?;
        let header = Header::of(id, &status.sem_perm);
        Ok(Semaphores { header, values, was_used: status.sem_otime != 0 })
    };
    Kind::Semaphores.ids()?.into_iter().map(read).collect()
}

/// The job must be frozen.
pub(super) fn queues() -> Result<Vec<Queue>> {
    let (mut total, mut total_len) = (0, 0);
    let read = |id| {
        let status = msqid_ds::get(id)?;
        let (count, len) = (usize::try_from(status.msg_qnum)?, status.__msg_cbytes.try_into()?);
        (total, total_len) = (total + count, usize::saturating_add(total_len, len));
        at_most(total, ITEMS_MAX, "queued messages")?;
        at_most(total_len, TEXT_LEN_MAX, "bytes of queued messages")?;
        let messages = (0..).take(count).map(|index| ipc::peek_message(id, index, len));
        let (header, messages) =
            (Header::of(id, &status.msg_perm), messages.collect::<Result<_>>()?);
        Ok(Queue { header, capacity: status.msg_qbytes, messages })
    };
    Kind::Queue.ids()?.into_iter().map(read).collect()
}

pub(super) fn create_all(sets: &[Semaphores], queues: &[Queue]) -> Result<()> {
    for it in sets {
        create_set(it)
            .with_context(|| format!("cannot recreate semaphore set {}", it.header.id))?;
    }
    queues.iter().try_for_each(|it| {
        create_queue(it).with_context(|| format!("cannot recreate message queue {}", it.header.id))
    })
}

fn create_set(Semaphores { header, values, was_used }: &Semaphores) -> Result<()> {
    header.create(Kind::Semaphores, values.len())?;
    if *was_used {
        ipc::touch_semaphores(header.id)?;
    }
    for (index, value) in (0..).zip(values) {
        ipc::set_semaphore_value(header.id, index, (*value).into())?;
    }
    let mut status = semid_ds::get(header.id)?;
    header.apply(&mut status.sem_perm);
    Ok(status.set(header.id)?)
}

fn create_queue(Queue { header, capacity, messages }: &Queue) -> Result<()> {
    header.create(Kind::Queue, 0)?;
    let mut status = msqid_ds::get(header.id)?;
    header.apply(&mut status.msg_perm);
    // The capacity may have been lowered below what was in the queue.
    status.msg_qbytes = status.msg_qbytes.max(*capacity);
    status.set(header.id)?;
    messages.iter().try_for_each(|(kind, text)| ipc::send_message(header.id, *kind, text))?;
    status.msg_qbytes = *capacity;
    Ok(status.set(header.id)?)
}
