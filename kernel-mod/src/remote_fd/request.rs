//! A request that is queued on the holder, and one non-blocking attempt to execute it.

use alloc::{boxed::Box, vec::Vec};

use kapi::{
    alloc::{copied_vec, zeroed_vec},
    clock,
    fd::{
        control::{numbers::*, CONTROL_LEN_MAX},
        file_ref::FileRef,
        io::{ioctl_arg, At, IoctlArg, Kind, IOCTL_LEN_MAX},
    },
    Errno, Result,
};
use netproto::{
    limits::CHUNK_LEN_MAX,
    msg::file::{Control, Flags, Op, Request, Status},
    FileId, JobId, Slot,
};
use sched_migrate::guard::files::FIONREAD;

use super::{counters, hooks::SocketRequest, state::files};
use crate::{job::init_of, net::session::Session};

/// How soon an operation is attempted again that has found a pipe locked. No event reports that.
const LOCKED_RETRY_NS: u64 = 5_000_000;

// The numbers pass between the wire and the shims unchanged.
const _: () = assert!(
    Control::FLAGS.0 == KPI_CONTROL_FLAGS
        && Control::PIPE_SIZE.0 == KPI_CONTROL_PIPE_SIZE
        && Control::RESIZE_PIPE.0 == KPI_CONTROL_RESIZE_PIPE
        && Control::PIPE_ROOM.0 == KPI_CONTROL_PIPE_ROOM
        && Control::STAT.0 == KPI_CONTROL_STAT
        && Control::STATFS.0 == KPI_CONTROL_STATFS
);

/// The readiness that a parked request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Interest {
    Input,
    Output,
}

/// The directions in which an earlier request for the file is blocked.
#[derive(Default)]
pub(super) struct InterestSet {
    input: bool,
    output: bool,
}

impl InterestSet {
    pub(super) fn add(&mut self, interest: Option<Interest>) {
        self.input |= interest == Some(Interest::Input);
        self.output |= interest == Some(Interest::Output);
    }

    pub(super) fn has(&self, interest: Interest) -> bool {
        match interest {
            Interest::Input => self.input,
            Interest::Output => self.output,
        }
    }
}

/// The content of a reply. A negative result is an errno.
pub(super) struct Response {
    pub(super) result: i64,
    pub(super) data: Vec<u8>,
}

impl Response {
    /// A response without data.
    pub(super) fn from_result(result: Result<u64>) -> Self {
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
                Err(_) => Self::from_result(Err(Errno::ENOMEM)),
            },
            Err(errno) => Self::from_result(Err(errno)),
        }
    }
}

/// The outcome of an attempt.
pub(super) enum Step {
    Done(Response),
    /// The operation would block.
    Wait,
}

/// A request and its progress.
pub(super) struct QueuedRequest {
    pub(super) from: Slot,
    session: Session,
    pub(super) header: Request,
    data: Vec<u8>,
    /// The number of bytes of `data` that have been written.
    done: usize,
    /// When a read from a terminal times out, or a locked pipe is tried again.
    deadline_ns: Option<u64>,
    /// The state of an operation on a socket, which has its own data and timeout.
    socket: Option<Box<dyn SocketRequest>>,
    pub(super) cancelled: bool,
    was_parked: bool,
    /// Its position in the order in which the file's requests have arrived.
    pub(super) sequence: u64,
}

impl QueuedRequest {
    pub(super) fn new(from: Slot, header: Request, data: &[u8]) -> Result<Self> {
        let (data, socket) = match header.op {
            Op::SOCKET => (Vec::new(), Some((files()?.sockets.begin)(from, header, data)?)),
            _ => (copied_vec(data)?, None),
        };
        Ok(Self {
            from,
            session: Session::with(from).ok_or(Errno::EIO)?,
            header,
            data,
            done: 0,
            deadline_ns: None,
            socket,
            cancelled: false,
            was_parked: false,
            sequence: 0,
        })
    }

    /// The number of bytes that it has buffered.
    pub(super) fn len(&self) -> usize {
        self.socket.as_ref().map_or(self.data.len(), |it| it.len())
    }

    /// When a timeout ends its wait.
    pub(super) fn deadline_ns(&self) -> Option<u64> {
        self.socket.as_ref().map_or(self.deadline_ns, |it| it.deadline_ns())
    }

    fn at(&self) -> At {
        match self.header.arg1 {
            u64::MAX => At::Position,
            offset => At::Offset(offset.wrapping_add(self.done as u64)),
        }
    }

    fn nowait(&self) -> bool {
        self.header.flags.has(Flags::NOWAIT)
    }

    /// The readiness that it needs, or `None` if the operation never blocks.
    pub(super) fn interest(&self) -> Option<Interest> {
        match self.header.op {
            Op::READ => Some(Interest::Input),
            Op::WRITE => Some(Interest::Output),
            _ => self.socket.as_ref()?.interest(),
        }
    }

    /// Whether only the file's readiness can end it: it blocks, has no timeout and is not
    /// cancelled.
    pub(super) fn waits_indefinitely(&self, file: &FileRef) -> bool {
        let has_timeout =
            || file.socket_timeout_ms(self.interest() == Some(Interest::Output)).is_some();
        !self.nowait() && !self.cancelled && self.deadline_ns().is_none() && !has_timeout()
    }

    fn wait(&mut self) -> Step {
        if !self.was_parked {
            self.was_parked = true;
            counters::PARKED.add(1);
        }
        Step::Wait
    }

    /// One attempt. `watcher` is the job of an inotify instance.
    pub(super) fn step(&mut self, file: &FileRef, watcher: JobId) -> Step {
        if let Some(progress) = &mut self.socket {
            return progress.step(file, self.cancelled);
        }
        let Request { arg0, arg1, .. } = self.header;
        match self.header.op {
            Op::READ => self.read(file, watcher),
            Op::WRITE => self.write(file),
            Op::IOCTL => self.finish_or_retry(file, self.ioctl(file, watcher)),
            Op::CONTROL => self.finish_or_retry(file, self.control(file)),
            Op::REOPEN => self.finish_or_retry(file, self.reopen(file)),
            Op::LSEEK => {
                let whence = u32::try_from(arg1).unwrap_or(u32::MAX);
                Step::Done(Response::from_result(file.llseek(arg0 as i64, whence)))
            }
            Op::FSYNC => Step::Done(Response::from_result(file.fsync(arg0 == 1).map(|()| 0))),
            Op::FSTAT => Step::Done(Response::status(file, &[])),
            _ => Step::Done(Response::from_result(Err(Errno::ENOSYS))),
        }
    }

    fn read(&mut self, file: &FileRef, watcher: JobId) -> Step {
        let len = usize::try_from(self.header.arg0).unwrap_or(usize::MAX).min(CHUNK_LEN_MAX);
        let read = zeroed_vec(len).and_then(|mut buffer| {
            let len = match file.is_inotify() {
                true => file.read_inotify(&init_of(watcher).ok_or(Errno::EIO)?, &mut buffer)?,
                false => file.try_read(&mut buffer, self.at())?,
            };
            buffer.truncate(len);
            Ok(buffer)
        });
        match read {
            Ok(data) => {
                counters::SERVED_READ_BYTES.add(data.len() as u64);
                Step::Done(Response::bytes(data))
            }
            Err(Errno::EAGAIN) if self.nowait() => {
                Step::Done(Response::from_result(Err(Errno::EAGAIN)))
            }
            Err(Errno::EAGAIN) if self.cancelled => {
                Step::Done(Response::from_result(Err(Errno::EINTR)))
            }
            Err(Errno::EAGAIN) if self.has_timed_out(file) => {
                Step::Done(Response::from_result(Ok(0)))
            }
            Err(Errno::EAGAIN) => self.wait(),
            Err(errno) => Step::Done(Response::from_result(Err(errno))),
        }
    }

    fn finish_or_retry(&mut self, file: &FileRef, response: Result<Response>) -> Step {
        let is_pipe = matches!(file.describe().kind, Kind::Pipe | Kind::Fifo);
        Step::Done(match response {
            Err(Errno::EAGAIN) if self.cancelled => Response::from_result(Err(Errno::EINTR)),
            Err(Errno::EAGAIN) if is_pipe => {
                self.deadline_ns = Some(clock::now_ns() + LOCKED_RETRY_NS);
                return self.wait();
            }
            Err(errno) => Response::from_result(Err(errno)),
            Ok(response) => response,
        })
    }

    #[inline(never)]
    fn control(&self, file: &FileRef) -> Result<Response> {
        let control = u32::try_from(self.header.arg0).map_err(|_| Errno::EOPNOTSUPP)?;
        let mut out = [0; CONTROL_LEN_MAX];
        let value = file.control(control, self.header.arg1, &mut out)?;
        let has_data = matches!(Control(control), Control::STAT | Control::STATFS);
        Ok(Response { result: value as i64, data: copied_vec(if has_data { &out } else { &[] })? })
    }

    #[inline(never)]
    fn reopen(&self, file: &FileRef) -> Result<Response> {
        let new = file.reopen_served(self.header.arg0 as u32)?;
        let status = Response::status(&new, &[]);
        if status.result == 0 {
            files()?.table.add_as(&new, self.session.into(), FileId(self.header.arg1))?;
        }
        Ok(status)
    }

    /// Whether a terminal's `VTIME` has expired. The first call starts that timer.
    fn has_timed_out(&mut self, file: &FileRef) -> bool {
        let now = clock::now_ns();
        if self.deadline_ns.is_none() {
            self.deadline_ns = file.read_timeout_ms().map(|ms| now + ms * 1_000_000);
        }
        self.deadline_ns.is_some_and(|until| until <= now)
    }

    fn write(&mut self, file: &FileRef) -> Step {
        loop {
            let rest = self.data.get(self.done..).unwrap_or_default();
            let written = file.try_write(rest, self.at());
            if let Ok(len) = written {
                counters::SERVED_WRITE_BYTES.add(len as u64);
                self.done += len;
                if len != 0 && self.done < self.data.len() && !self.nowait() {
                    continue;
                }
                return self.finish_write(Ok(0));
            }
            return match written {
                Err(Errno::EAGAIN) if self.nowait() => self.finish_write(Err(Errno::EAGAIN)),
                Err(Errno::EAGAIN) if self.cancelled => self.finish_write(Err(Errno::EINTR)),
                Err(Errno::EAGAIN) => self.wait(),
                other => self.finish_write(other),
            };
        }
    }

    /// Ends a write. As in `write(2)`, a partial count takes precedence over an error.
    fn finish_write(&self, last: Result<usize>) -> Step {
        let result = if self.done == 0 { last } else { Ok(self.done) };
        Step::Done(Response::from_result(result.map(|len| len as u64)))
    }

    #[inline(never)]
    fn ioctl(&self, file: &FileRef, watcher: JobId) -> Result<Response> {
        let cmd = u32::try_from(self.header.arg0).map_err(|_| Errno::ENOTTY)?;
        if cmd == FIONREAD && (file.is_inotify() || file.describe().kind == Kind::Terminal) {
            let job = if file.is_inotify() { watcher } else { JobId(self.header.arg1 as u32) };
            let len = file.unread(&init_of(job).ok_or(Errno::ENOTTY)?)?;
            return Ok(Response { result: 0, data: copied_vec(&(len as u32).to_ne_bytes())? });
        }
        let kind = ioctl_arg(cmd).ok_or(Errno::ENOTTY)?;
        let mut buffer = [0; IOCTL_LEN_MAX];
        if let IoctlArg::In(len) = kind {
            if self.data.len() != len {
                return Err(Errno::EINVAL);
            }
            buffer[..len].copy_from_slice(&self.data);
        }
        let value = file.ioctl(cmd, self.header.arg1, &mut buffer)?;
        let data = match kind {
            IoctlArg::Out(len) => copied_vec(&buffer[..len])?,
            IoctlArg::In(_) | IoctlArg::Number => Vec::new(),
        };
        Ok(Response { result: i64::try_from(value).unwrap_or(0), data })
    }
}
