//! The inner terminals of a job whose home moves, such as those of `tmux`. The image has all their
//! state, and the target creates them anew.

use alloc::vec::Vec;

use ckpt::{
    object::fd::{
        pty::{Master, Queue, Slave, UNREAD_LEN_MAX},
        FileKind,
    },
    Bytes,
};
use kapi::{
    alloc::collected,
    fd::{
        file_ref::FileRef,
        pty::{self, State},
    },
    task::{current::CurrentTask, Task},
    Errno, Result,
};
use netproto::Pid;

use super::terminal;
use crate::proc::types::tree::ProcessTree;

const O_RDWR_NOCTTY_LARGEFILE: u32 = 0o100_402;
/// A higher number is not worth the terminals that have to be opened to reach it.
const KEPT_NUMBER_MAX: u32 = 4095;

/// Describes the file, if it is an end of such a terminal.
#[inline(never)]
pub(super) fn describe(tree: &ProcessTree, file: &FileRef) -> Result<Option<FileKind>> {
    let Some((end, inner)) = file.pty().zip(tree.terminals.find(file)) else { return Ok(None) };
    let flags = file.info().flags;
    Ok(Some(match end.role {
        pty::MASTER => FileKind::PtyMaster(dump(tree, file, flags)?),
        pty::SLAVE => FileKind::PtySlave(Slave { flags, number: inner.state.number }),
        _ => terminal::describe(file)?,
    }))
}

fn dump(tree: &ProcessTree, file: &FileRef, flags: u32) -> Result<Master> {
    let queues = collected(file.peek_pty(UNREAD_LEN_MAX)?.into_iter().map(|it| {
        let pty::Queue { unread, processed_len, line_ends, columns, modes } = it;
        let (unread, line_ends) = (Bytes::from(unread), Bytes::from(line_ends));
        Ok(Queue { unread, processed_len, line_ends, columns, modes })
    }))?;
    let state = file.pty_state(tree.scope().ok_or(Errno::ESRCH)?)?;
    let State { number, user, group, mode, size, modes, packet_status, .. } = state;
    Ok(Master {
        flags,
        number,
        user,
        group,
        mode,
        session: Pid(state.session),
        foreground: Pid(state.foreground),
        settings: Bytes::copy_of(&state.settings)?,
        size,
        modes,
        packet_status,
        queues,
    })
}

/// Opens a new master for each of these numbers, in their order.
///
/// devpts hands out its lowest free number, so the lower ones are kept open meanwhile. A number can
/// be taken if the job returns to the devpts of its node. That terminal then gets one that none of
/// the others had, so that the job's old name for it does not lead to its neighbour.
#[inline(never)]
pub(crate) fn open_masters(current: &CurrentTask, numbers: &[u32]) -> Result<Vec<FileRef>> {
    let viewer = current.thread()?;
    let highest = numbers.iter().copied().filter(|it| *it <= KEPT_NUMBER_MAX).max().unwrap_or(0);
    let mut found: Vec<Option<FileRef>> = collected(numbers.iter().map(|_| Ok(None)))?;
    let (mut spares, mut count, mut is_past) = (Vec::new(), 0, false);
    while count < numbers.len() || !is_past {
        let master = match FileRef::open(b"/dev/ptmx", O_RDWR_NOCTTY_LARGEFILE) {
            Err(Errno::ENOSPC) if count >= numbers.len() => break,
            other => other?,
        };
        let number = master.pty_state(&viewer)?.number;
        (count, is_past) = (count + 1, is_past || number >= highest);
        match numbers.iter().zip(&mut found).find(|(wanted, _)| **wanted == number) {
            Some((_, place)) => *place = Some(master),
            None => {
                spares.try_reserve(1)?;
                spares.push(master);
            }
        }
    }
    collected(found.into_iter().map(|it| it.or_else(|| spares.pop()).ok_or(Errno::ENOSPC)))
}

/// Gives a new terminal its state, and makes it the controlling terminal of these processes, of
/// which the session's leader is the first. Its slaves must be open already.
#[inline(never)]
pub(crate) fn restore(master: &FileRef, saved: &Master, session: &[Task]) -> Result {
    session.iter().try_for_each(|task| master.control_with_pty(task))?;
    session.first().map_or(Ok(()), |leader| leader.set_foreground(saved.foreground.0))?;
    let [input, output] = &saved.queues[..] else { return Err(Errno::EINVAL) };
    let Master { user, group, mode, size, modes, packet_status, .. } = *saved;
    let settings = saved.settings.as_slice().try_into().map_err(|_| Errno::EINVAL)?;
    let state =
        State { user, group, mode, size, modes, packet_status, settings, ..State::default() };
    master.restore_pty(&state, [borrowed(input), borrowed(output)])
}

fn borrowed(queue: &Queue) -> pty::Queue<&[u8]> {
    let Queue { processed_len, columns, modes, .. } = *queue;
    let (unread, line_ends) = (queue.unread.as_slice(), queue.line_ends.as_slice());
    pty::Queue { unread, processed_len, line_ends, columns, modes }
}
