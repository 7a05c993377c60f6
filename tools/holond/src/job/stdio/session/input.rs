//! Tracks how much of its relayed input a command has read.
//!
//! What a command leaves unread belongs to the next reader, as in `while read x; do CMD; done`. A
//! chunk is therefore acknowledged only when the command has taken it out of its pipe, and the
//! client removes it from its own input only then.

use crate::host::tty;
use nix::errno::Errno;
use nix::fcntl::{fcntl, FcntlArg, OFlag};
use nix::poll::{ppoll, PollFd, PollFlags};
use nix::sys::termios::{tcgetattr, tcsetattr, LocalFlags, SetArg};
use parking_lot::Mutex;
use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The bounds of the pause between two looks at a pipe. The kernel has no event for one that has
/// become empty.
const PAUSE_MIN: Duration = Duration::from_micros(100);
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The pipe that is a command's standard input.
pub(super) struct InputPipe(Mutex<State>);

struct State {
    /// The writing end, until it is closed.
    writer: Option<Arc<OwnedFd>>,
    written: u64,
}

impl InputPipe {
    pub(super) fn new(writer: OwnedFd) -> nix::Result<Self> {
        fcntl(&writer, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        Ok(Self(Mutex::new(State { writer: Some(Arc::new(writer)), written: 0 })))
    }

    /// Writes a chunk, and waits until it has been read. Returns `false` if it never will be.
    pub(super) fn pass(&self, mut chunk: &[u8]) -> bool {
        let began = Instant::now();
        loop {
            let mut state = self.0.lock();
            let Some(writer) = state.writer.clone() else { return false };
            let len = match nix::unistd::write(&writer, chunk) {
                Ok(len) => len,
                Err(Errno::EAGAIN | Errno::EINTR) => 0,
                Err(_) => return false,
            };
            state.written += len as u64;
            drop(state);
            chunk = &chunk[len..];
            let wanted = if chunk.is_empty() { PollFlags::empty() } else { PollFlags::POLLOUT };
            let mut fds = [PollFd::new(writer.as_fd(), wanted)];
            let pause = (began.elapsed() / 8).clamp(PAUSE_MIN, PAUSE_MAX);
            let _ = ppoll(&mut fds, Some(pause.into()), None);
            if chunk.is_empty() && tty::readable_len(writer.as_fd()) == Ok(0) {
                return true;
            }
            if fds[0].revents().is_some_and(|it| it.contains(PollFlags::POLLERR)) {
                return false;
            }
        }
    }

    /// Closes the pipe, and returns the number of bytes that have been read from it.
    pub(super) fn close(&self) -> u64 {
        let mut state = self.0.lock();
        let unread = state.writer.take().and_then(|it| tty::readable_len(it.as_fd()).ok());
        state.written = state.written.saturating_sub(unread.unwrap_or(0).into());
        state.written
    }
}

/// Discards the input of a terminal whose command has exited, and returns its length.
pub(super) fn discard_unread(master: BorrowedFd<'_>) -> usize {
    let read = || {
        let slave = tty::open_slave(master, libc::O_NONBLOCK).ok()?;
        // In canonical mode, the last line is not readable until it is complete.
        let mut modes = tcgetattr(&slave).ok()?;
        modes.local_flags.remove(LocalFlags::ICANON);
        tcsetattr(&slave, SetArg::TCSANOW, &modes).ok()?;
        let mut unread = [0; 4096];
        let len = File::from(slave).read(&mut unread).ok()?;
        // An end of file is stored as a zero byte in canonical mode.
        Some(unread[..len].iter().filter(|byte| ![0, super::END_OF_FILE].contains(byte)).count())
    };
    read().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn only_what_the_command_has_read_counts() {
        let (mut stdin, writer) = std::io::pipe().expect("a pipe");
        let pipe = InputPipe::new(writer.into()).expect("non-blocking");
        std::thread::scope(|scope| {
            let client = scope.spawn(|| [b"one\n", b"two\n"].map(|chunk| pipe.pass(chunk)));
            stdin.read_exact(&mut [0; 5]).expect("read");
            assert_eq!(pipe.close(), 5);
            assert_eq!(client.join().expect("no panic"), [true, false]);
        });
        assert_eq!(pipe.close(), 5);
    }

    #[test]
    fn a_chunk_may_exceed_the_pipe() {
        let (mut stdin, writer) = std::io::pipe().expect("a pipe");
        let pipe = InputPipe::new(writer.into()).expect("non-blocking");
        std::thread::scope(|scope| {
            scope.spawn(|| stdin.read_exact(&mut vec![0; 1 << 20]).expect("read"));
            assert!(pipe.pass(&vec![7; 1 << 20]));
        });
    }

    #[test]
    fn typed_input_that_nobody_has_read_is_counted() {
        let pty = nix::pty::openpty(None, None).expect("a terminal");
        let mut master = File::from(pty.master);
        master.write_all(b"ls\n\x04cd").expect("typed");
        drop(pty.slave);
        assert_eq!(discard_unread(master.as_fd()), 5);
        assert_eq!(discard_unread(master.as_fd()), 0);
    }
}
