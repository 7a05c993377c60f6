//! A request that is queued on the holder, and one non-blocking attempt to execute it.

use alloc::{boxed::Box, vec::Vec};

use kapi::{
    alloc::{copied_vec, zeroed_vec},
    clock,
    fd::{
        file_ref::FileRef,
        io::{ioctl_arg, At, IoctlArg, IOCTL_LEN_MAX},
    },
    Errno, Result,
};
use netproto::{
    limits::CHUNK_LEN_MAX,
    msg::file::{Flags, Op, Request, Status},
    JobId, Slot,
};

use super::{counters, hooks::SocketRequest, state::files};
use crate::job::init_of;

/// The readiness that a parked request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Want {
    Input,
    Output,
}

/// The directions in which an earlier request for the file is blocked.
#[derive(Default)]
pub(super) struct Waits {
    input: bool,
    output: bool,
}

impl Waits {
    pub(super) fn add(&mut self, interest: Option<Want>) {
        self.input |= interest == Some(Want::Input);
        self.output |= interest == Some(Want::Output);
    }

    pub(super) fn has(&self, interest: Want) -> bool {
        match interest {
            Want::Input => self.input,
            Want::Output => self.output,
        }
    }
}

/// The content of a reply. A negative result is an errno.
pub(super) struct Answer {
    pub(super) result: i64,
    pub(super) data: Vec<u8>,
}

impl Answer {
    /// A response without data.
    pub(super) fn number(result: Result<u64>) -> Self {
        let result = match result {
            Ok(value) => i64::try_from(value).unwrap_or(i64::MAX),
            Err(errno) => errno.code().into(),
        };
        Self { result, data: Vec::new() }
    }

    fn bytes(data: Vec<u8>) -> Self {
        Self { result: data.len() as i64, data }
    }

    /// The file's encoded status, followed by `name`.
    pub(super) fn status(file: &FileRef, name: &[u8]) -> Self {
        let info = file.describe();
        let status = Status {
            kind: info.kind.number(),
            mode: info.mode,
            uid: info.uid,
            gid: info.gid,
            rdev: info.rdev,
            dev: info.dev,
            nlink: info.nlink,
            blksize: info.blksize,
            ino: info.ino,
            size: info.size.max(0),
        };
        match copied_vec(&status.encode()) {
            Ok(mut data) => match data.try_reserve(name.len()) {
                Ok(()) => {
                    data.extend_from_slice(name);
                    Self { result: 0, data }
                }
                Err(_) => Self::number(Err(Errno::ENOMEM)),
            },
            Err(errno) => Self::number(Err(errno)),
        }
    }
}

/// The outcome of an attempt.
pub(super) enum Step {
    Done(Answer),
    /// The operation would block.
    Wait,
}

/// A request and its progress.
pub(super) struct Task {
    pub(super) from: Slot,
    pub(super) head: Request,
    data: Vec<u8>,
    /// The number of bytes of `data` that have been written.
    done: usize,
    /// When a read from a terminal times out.
    until_ns: Option<u64>,
    /// The state of an operation on a socket, which has its own data and timeout.
    socket: Option<Box<dyn SocketRequest>>,
    pub(super) cancelled: bool,
    waited: bool,
    /// Its position in the order in which the file's requests have arrived.
    pub(super) number: u64,
}

impl Task {
    pub(super) fn new(from: Slot, header: Request, data: &[u8]) -> Result<Self> {
        let (data, socket) = match header.op {
            Op::SOCKET => (Vec::new(), Some((files()?.sockets.begin)(from, header, data)?)),
            _ => (copied_vec(data)?, None),
        };
        Ok(Self {
            from,
            head: header,
            data,
            done: 0,
            until_ns: None,
            socket,
            cancelled: false,
            waited: false,
            number: 0,
        })
    }

    /// The number of bytes that it has buffered.
    pub(super) fn len(&self) -> usize {
        self.socket.as_ref().map_or(self.data.len(), |it| it.len())
    }

    /// When a timeout ends its wait.
    pub(super) fn until_ns(&self) -> Option<u64> {
        self.socket.as_ref().map_or(self.until_ns, |it| it.deadline_ns())
    }

    fn at(&self) -> At {
        match self.head.arg1 {
            u64::MAX => At::Position,
            offset => At::Offset(offset.wrapping_add(self.done as u64)),
        }
    }

    fn nowait(&self) -> bool {
        self.head.flags.has(Flags::NOWAIT)
    }

    /// The readiness that it needs, or `None` if the operation never blocks.
    pub(super) fn want(&self) -> Option<Want> {
        match self.head.op {
            Op::READ => Some(Want::Input),
            Op::WRITE => Some(Want::Output),
            _ => self.socket.as_ref()?.interest(),
        }
    }

    /// Whether only the file's readiness can end it: it blocks, has no timeout and is not
    /// cancelled.
    pub(super) fn can_wait(&self, file: &FileRef) -> bool {
        let has_timeout = || file.socket_timeout_ms(self.want() == Some(Want::Output)).is_some();
        !self.nowait() && !self.cancelled && self.until_ns().is_none() && !has_timeout()
    }

    fn wait(&mut self) -> Step {
        if !self.waited {
            self.waited = true;
            counters::PARKED.add(1);
        }
        Step::Wait
    }

    /// One attempt. `watcher` is the job of an inotify instance.
    pub(super) fn step(&mut self, file: &FileRef, watcher: JobId) -> Step {
        if let Some(progress) = &mut self.socket {
            return progress.step(file, self.cancelled);
        }
        let Request { arg0, arg1, .. } = self.head;
        match self.head.op {
            Op::READ => self.read(file, watcher),
            Op::IOCTL if file.is_inotify() => Step::Done(self.unread_events(file, watcher)),
            Op::WRITE => self.write(file),
            Op::IOCTL => Step::Done(self.ioctl(file)),
            Op::LSEEK => {
                let whence = u32::try_from(arg1).unwrap_or(u32::MAX);
                Step::Done(Answer::number(file.step_llseek(arg0 as i64, whence)))
            }
            Op::FSYNC => Step::Done(Answer::number(file.step_fsync(arg0 == 1).map(|()| 0))),
            Op::FSTAT => Step::Done(Answer::status(file, &[])),
            _ => Step::Done(Answer::number(Err(Errno::ENOSYS))),
        }
    }

    fn read(&mut self, file: &FileRef, watcher: JobId) -> Step {
        let len = usize::try_from(self.head.arg0).unwrap_or(usize::MAX).min(CHUNK_LEN_MAX);
        let read = zeroed_vec(len).and_then(|mut buffer| {
            let len = match file.is_inotify() {
                true => file.read_inotify(&init_of(watcher).ok_or(Errno::EIO)?, &mut buffer)?,
                false => file.step_read(&mut buffer, self.at())?,
            };
            buffer.truncate(len);
            Ok(buffer)
        });
        match read {
            Ok(data) => {
                counters::SERVED_READ_BYTES.add(data.len() as u64);
                Step::Done(Answer::bytes(data))
            }
            Err(Errno::EAGAIN) if self.nowait() => Step::Done(Answer::number(Err(Errno::EAGAIN))),
            Err(Errno::EAGAIN) if self.cancelled => Step::Done(Answer::number(Err(Errno::EINTR))),
            Err(Errno::EAGAIN) if self.patience_is_over(file) => Step::Done(Answer::number(Ok(0))),
            Err(Errno::EAGAIN) => self.wait(),
            Err(errno) => Step::Done(Answer::number(Err(errno))),
        }
    }

    fn unread_events(&self, file: &FileRef, watcher: JobId) -> Answer {
        const FIONREAD: u64 = 0x541b;
        let init = init_of(watcher).filter(|_| self.head.arg0 == FIONREAD).ok_or(Errno::ENOTTY);
        let len = init.and_then(|init| file.inotify_unread(&init));
        match len.and_then(|len| copied_vec(&(len as u32).to_ne_bytes())) {
            Ok(data) => Answer { result: 0, data },
            Err(errno) => Answer::number(Err(errno)),
        }
    }

    /// Whether a terminal's `VTIME` has expired. The first call starts that timer.
    fn patience_is_over(&mut self, file: &FileRef) -> bool {
        let now = clock::now_ns();
        if self.until_ns.is_none() {
            self.until_ns = file.read_patience_ms().map(|ms| now + ms * 1_000_000);
        }
        self.until_ns.is_some_and(|until| until <= now)
    }

    fn write(&mut self, file: &FileRef) -> Step {
        loop {
            let rest = self.data.get(self.done..).unwrap_or_default();
            let written = file.step_write(rest, self.at());
            if let Ok(len) = written {
                counters::SERVED_WRITE_BYTES.add(len as u64);
                self.done += len;
                if len != 0 && self.done < self.data.len() && !self.nowait() {
                    continue;
                }
                return self.written(Ok(0));
            }
            return match written {
                Err(Errno::EAGAIN) if self.nowait() => self.written(Err(Errno::EAGAIN)),
                Err(Errno::EAGAIN) if self.cancelled => self.written(Err(Errno::EINTR)),
                Err(Errno::EAGAIN) => self.wait(),
                other => self.written(other),
            };
        }
    }

    /// Ends a write. As in `write(2)`, a partial count takes precedence over an error.
    fn written(&self, last: Result<usize>) -> Step {
        let result = if self.done == 0 { last } else { Ok(self.done) };
        Step::Done(Answer::number(result.map(|len| len as u64)))
    }

    fn ioctl(&self, file: &FileRef) -> Answer {
        self.try_ioctl(file).unwrap_or_else(|errno| Answer::number(Err(errno)))
    }

    fn try_ioctl(&self, file: &FileRef) -> Result<Answer> {
        let cmd = u32::try_from(self.head.arg0).map_err(|_| Errno::ENOTTY)?;
        let kind = ioctl_arg(cmd).ok_or(Errno::ENOTTY)?;
        let mut buffer = [0; IOCTL_LEN_MAX];
        if let IoctlArg::In(len) = kind {
            if self.data.len() != len {
                return Err(Errno::EINVAL);
            }
            buffer[..len].copy_from_slice(&self.data);
        }
        let value = file.step_ioctl(cmd, self.head.arg1, &mut buffer)?;
        let data = match kind {
            IoctlArg::Out(len) => copied_vec(&buffer[..len])?,
            IoctlArg::In(_) | IoctlArg::Number => Vec::new(),
        };
        Ok(Answer { result: i64::try_from(value).unwrap_or(0), data })
    }
}
