//! `splice`, `sendfile` and `copy_file_range` with proxy files, by copying through a buffer.
//!
//! The kernel cannot do these: it does not take a proxy for a pipe, and knows neither the size nor
//! the position of a remote file. Data that has been read from a stream cannot be put back, so no
//! more is read than the output has room for, and signals end only the waits before that read.

use core::time::Duration;

use kapi::{
    alloc::zeroed_vec,
    chardev::Blocking,
    fd::{
        control::CONTROL_LEN_MAX,
        file_ref::FileRef,
        io::{At, Kind},
        proxy,
    },
    fs::client,
    thread, uaccess,
    wait::Mode,
    Errno, Result,
};
use netproto::{limits::CHUNK_LEN_MAX, msg::file::Control};
use sched_migrate::guard::files::{O_APPEND, O_NONBLOCK};

use super::state::files;

const EPOLLIN: u32 = 1;
const EPOLLOUT: u32 = 4;
const SEEK_SET: u32 = 0;
const SEEK_CUR: u32 = 1;
/// The most that one system call transfers, as `MAX_RW_COUNT`.
const LEN_MAX: u64 = 0x7fff_f000;
/// The room that is assumed in a stream that polls as writable.
const WRITABLE_LEN: usize = 4096;
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The input or the output of a transfer.
pub(crate) struct End {
    file: FileRef,
    kind: Kind,
    /// The address of the caller's offset, or 0 for the file position.
    offset_at: u64,
    at: At,
    /// It must not block, whatever its status flags are.
    is_nonblocking: bool,
}

impl End {
    /// A descriptor of the caller, with the address of its offset or 0.
    pub(crate) fn new(fd: u32, offset_at: u64) -> Result<Self> {
        let file = client::resolve_fd(fd as i32)?;
        let kind = proxy::operations_of(&file).map_or_else(|| file.describe().kind, |it| it.kind());
        Ok(Self { file, kind, offset_at, at: At::Position, is_nonblocking: false })
    }

    fn is_regular(&self) -> bool {
        matches!(self.kind, Kind::Regular | Kind::Deleted)
    }

    fn is_pipe(&self) -> bool {
        matches!(self.kind, Kind::Pipe | Kind::Fifo)
    }

    fn has_flag(&self, flag: u32) -> bool {
        self.file.describe().flags & flag != 0
    }

    /// Finds the offset at which the transfer begins.
    fn locate(&mut self) -> Result<u64> {
        let offset = match (self.is_regular(), self.offset_at) {
            (true, 0) => self.file.llseek(0, SEEK_CUR)?,
            (true, at) => u64::try_from(uaccess::read::<i64>(at)?).map_err(|_| Errno::EINVAL)?,
            (false, 0) => return Ok(0),
            (false, _) => return Err(if self.is_pipe() { Errno::ESPIPE } else { Errno::EINVAL }),
        };
        self.at = At::Offset(offset);
        Ok(offset)
    }

    fn advance(&mut self, len: usize) {
        if let At::Offset(offset) = &mut self.at {
            *offset += len as u64;
        }
    }

    fn store_offset(&self) -> Result {
        match (self.at, self.offset_at) {
            (At::Position, _) => Ok(()),
            (At::Offset(offset), 0) => self.file.llseek(offset as i64, SEEK_SET).map(drop),
            (At::Offset(offset), at) => uaccess::write(at, &offset),
        }
    }

    fn wait_for(&self, events: u32) -> Result {
        let shared = proxy::operations_of(&self.file).filter(|it| it.shares_flags(&self.file));
        shared.map_or(Ok(0), |it| it.change_flags(&self.file, 0, 0))?;
        self.file.wait_for(events, if self.blocks() { Blocking::Wait } else { Blocking::DontWait })
    }

    fn blocks(&self) -> bool {
        !self.is_nonblocking && !self.has_flag(O_NONBLOCK)
    }

    /// The error if it is not ready, and a signal is pending.
    fn interruption(&self) -> Errno {
        if self.blocks() {
            Errno::ERESTARTSYS
        } else {
            Errno::EAGAIN
        }
    }

    /// Waits until it can take data, and returns how much.
    #[inline(never)]
    fn wait_for_room(&self) -> Result<usize> {
        let room = match proxy::operations_of(&self.file) {
            Some(remote) if self.is_pipe() => remote.control(Control::PIPE_ROOM.0, 0, &mut []),
            None if self.is_pipe() => {
                self.file.control(Control::PIPE_ROOM.0, 0, &mut [0; CONTROL_LEN_MAX])
            }
            _ if self.is_regular() => return Ok(CHUNK_LEN_MAX),
            None if self.kind == Kind::Device => return Ok(CHUNK_LEN_MAX),
            // This stops a background process, if the terminal's settings say so.
            _ if self.kind == Kind::Terminal => self.file.write_now(&[], self.at).map(|_| 0),
            _ => Ok(0),
        };
        match room {
            Ok(0) | Err(Errno::EOPNOTSUPP) => self.wait_for(EPOLLOUT).map(|()| WRITABLE_LEN),
            Err(Errno::EPIPE) => {
                proxy::sigpipe();
                Err(Errno::EPIPE)
            }
            room => room.map(|len| len as usize),
        }
    }

    /// Writes data that exists nowhere else. It waits only if the room was not there after all.
    fn write_all(&mut self, data: &[u8]) -> Result<usize> {
        let mut done = 0;
        while let Some(rest @ [_, ..]) = data.get(done..) {
            match self.file.write_now(rest, self.at) {
                Ok(0) | Err(Errno::EAGAIN | Errno::ERESTARTSYS) => {
                    files()?.retry_sleep.wait(Mode::Killable, Some(RETRY_INTERVAL), || false)?;
                }
                // A partial count would hide that the rest is lost.
                Err(errno) => return Err(errno),
                Ok(len) => {
                    self.advance(len);
                    done += len;
                }
            }
        }
        Ok(done)
    }
}

/// A call that copies up to `len` bytes.
pub(crate) struct Transfer {
    pub(crate) from: End,
    pub(crate) to: End,
    pub(crate) len: u64,
}

impl Transfer {
    /// As `splice`.
    pub(crate) fn splice(&mut self, flags: u32) -> Result<u64> {
        const NONBLOCK: u32 = 2;
        const ALL: u32 = 15;
        if self.len == 0 {
            return Ok(0);
        }
        self.check_access(Errno::EINVAL)?;
        let Self { from, to, .. } = self;
        let holder = |end: &End| proxy::operations_of(&end.file).map(|it| it.location().0);
        let is_same = from.is_pipe()
            && to.is_pipe()
            && holder(from) == holder(to)
            && stat(from)?.0 == stat(to)?.0;
        if flags & !ALL != 0 || is_same || !from.is_pipe() && !to.is_pipe() {
            return Err(Errno::EINVAL);
        }
        let is_set = |end: &End| end.is_pipe() && end.has_flag(O_NONBLOCK);
        let is_nonblocking = flags & NONBLOCK != 0 || is_set(from) || is_set(to);
        for end in [from, to] {
            end.is_nonblocking = is_nonblocking && end.is_pipe();
            end.locate()?;
        }
        self.run()
    }

    /// As `sendfile`. Of the inputs, it supports only regular files.
    pub(crate) fn sendfile(&mut self) -> Result<u64> {
        self.check_access(Errno::EINVAL)?;
        self.from.locate().and(self.to.locate())?;
        if !self.from.is_regular() {
            return Err(Errno::EINVAL);
        }
        self.run()
    }

    /// As `copy_file_range`.
    pub(crate) fn copy_range(&mut self, flags: u32) -> Result<u64> {
        if flags != 0 || !self.from.is_regular() || !self.to.is_regular() {
            return Err(Errno::EINVAL);
        }
        self.check_access(Errno::EBADF)?;
        let ((source, size), (target, _)) = (stat(&self.from)?, stat(&self.to)?);
        if source.0 != target.0 {
            return Err(Errno::EXDEV);
        }
        let (from, to) = (self.from.locate()?, self.to.locate()?);
        self.len = self.len.min(size.saturating_sub(from));
        if source == target && from.abs_diff(to) < self.len {
            return Err(Errno::EINVAL);
        }
        self.run()
    }

    fn check_access(&self, if_appending: Errno) -> Result {
        if !self.from.file.describe().readable || !self.to.file.describe().writable {
            Err(Errno::EBADF)
        } else if self.to.has_flag(O_APPEND) && !self.to.is_pipe() {
            Err(if_appending)
        } else {
            Ok(())
        }
    }

    #[inline(never)]
    fn run(&mut self) -> Result<u64> {
        // Other processes may be writing to the same log, and must not be overwritten.
        if self.to.offset_at == 0 && proxy::operations_of(&self.to.file).is_some() {
            self.to.at = At::Position;
        }
        let len = self.len.min(LEN_MAX) as usize;
        let mut buffer = zeroed_vec(len.min(CHUNK_LEN_MAX))?;
        let mut done = 0;
        while done < len && (done == 0 || !thread::signal_pending()) {
            let chunk = &mut buffer[..(len - done).min(CHUNK_LEN_MAX)];
            match if self.from.is_regular() { self.copy(chunk) } else { self.pass_on(chunk) } {
                Err(errno) if done == 0 => return Err(errno),
                Ok(0) | Err(_) => break,
                Ok(count) => done += count,
            }
            if !self.from.is_regular() {
                break;
            }
            self.to.is_nonblocking |= self.to.is_pipe();
        }
        if done != 0 {
            self.from.store_offset().and(self.to.store_offset())?;
        }
        Ok(done as u64)
    }

    /// Transfers a chunk of a regular file.
    fn copy(&mut self, buffer: &mut [u8]) -> Result<usize> {
        let Self { from, to, .. } = self;
        let len = from.file.read_now(buffer, from.at)?;
        let Some(data @ [_, ..]) = buffer.get(..len) else { return Ok(0) };
        let written = loop {
            match to.file.write_now(data, to.at) {
                Err(Errno::EAGAIN) if thread::signal_pending() => return Err(to.interruption()),
                Err(Errno::EAGAIN) => to.wait_for(EPOLLOUT)?,
                written => break written?,
            }
        };
        from.advance(written);
        to.advance(written);
        Ok(written)
    }

    /// Transfers a chunk of a stream.
    fn pass_on(&mut self, buffer: &mut [u8]) -> Result<usize> {
        let Self { from, to, .. } = self;
        // Programs fall back to `read` and `write` after `EINVAL`, and must still find the data.
        if proxy::operations_of(&to.file).is_none() {
            to.file.write_now(&[], to.at)?;
        }
        loop {
            let room = to.wait_for_room()?.min(buffer.len());
            match from.file.read_now(&mut buffer[..room], from.at) {
                Err(Errno::EAGAIN) if thread::signal_pending() => return Err(from.interruption()),
                Err(Errno::EAGAIN) => from.wait_for(EPOLLIN)?,
                len => return to.write_all(buffer.get(..len?).ok_or(Errno::EIO)?),
            }
        }
    }
}

/// The device and inode numbers of a file, and its size.
#[inline(never)]
fn stat(end: &End) -> Result<((u32, u64), u64)> {
    end.file.attr().map(|attr| ((attr.dev, attr.ino), attr.size))
}
