//! Relays the standard input, and leaves to the next reader what the command has not read.
//!
//! A chunk is first only copied from a file, a pipe or a socket. It is removed from there when the
//! job's home reports that the command has read it.

use super::control::Control;
use crate::link::Link;
use crate::sys;
use nix::errno::Errno;
use nix::poll::{poll, PollFd, PollFlags, PollTimeout};
use nix::sys::socket::{recv, MsgFlags};
use nix::sys::stat::fstat;
use nix::unistd::{lseek, read, Whence};
use parking_lot::Mutex;
use std::io::{self, IsTerminal, PipeReader, PipeWriter};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;
use std::thread;

const CHUNK_LEN: usize = 32 << 10;

/// How a source can be read without consuming it.
enum Peek {
    /// At the file's position, which is this while nobody else reads.
    AtOffset(i64),
    /// By duplicating its content into this pipe.
    Tee(PipeReader, PipeWriter),
    Socket,
    /// It cannot, or the job's home does not report what the command reads.
    Never,
}

struct Source {
    fd: OwnedFd,
    peek: Peek,
    /// What has been sent, and is still in the source.
    pending: Vec<u8>,
    /// How many bytes have been removed from the source.
    consumed: u64,
    /// Why the command has not got exactly its input.
    problem: Option<String>,
    has_ended: bool,
}

/// The thread that relays the input.
pub(super) struct Input(Arc<Mutex<Source>>);

impl Input {
    /// Starts the relay to a pipe, or to a terminal.
    pub(super) fn start(
        link: &Arc<Link>,
        control: &Arc<Control>,
        to_pipe: bool,
    ) -> io::Result<Self> {
        let fd = io::stdin().as_fd().try_clone_to_owned()?;
        let source = Arc::new(Mutex::new(Source::new(fd, to_pipe)?));
        let (link, control, shared) = (link.clone(), control.clone(), source.clone());
        thread::Builder::new().spawn(move || relay(&link, &control, &shared))?;
        Ok(Self(source))
    }

    /// Ends the relay to a command that has read `len` bytes, if that is known. Returns a note for
    /// the user if typed input is lost, or an error if the command may have missed some.
    pub(super) fn finish(&self, len: Option<u64>) -> Result<Option<String>, String> {
        self.0.lock().finish(len)
    }
}

fn relay(link: &Link, control: &Control, source: &Mutex<Source>) {
    let stdin = io::stdin();
    loop {
        control.wait_for_terminal();
        let _ = poll(&mut [PollFd::new(stdin.as_fd(), PollFlags::POLLIN)], PollTimeout::NONE);
        // The shell may have taken the terminal back meanwhile.
        if !control.may_read() {
            continue;
        }
        let chunk = match source.lock().next() {
            Ok(Some(chunk)) => chunk,
            Ok(None) => return,
            Err(_) => continue,
        };
        control.note_typed(&chunk);
        link.input(&chunk);
        if chunk.is_empty() {
            return;
        }
        source.lock().consume(chunk.len());
    }
}

impl Source {
    fn new(fd: OwnedFd, to_pipe: bool) -> io::Result<Self> {
        let peek = match fstat(&fd)?.st_mode & libc::S_IFMT {
            _ if !to_pipe => Peek::Never,
            libc::S_IFREG | libc::S_IFBLK => {
                lseek(&fd, 0, Whence::SeekCur).map_or(Peek::Never, Peek::AtOffset)
            }
            libc::S_IFIFO => io::pipe().map(|(reader, writer)| Peek::Tee(reader, writer))?,
            libc::S_IFSOCK if is_stream(&fd) => Peek::Socket,
            _ => Peek::Never,
        };
        Ok(Self { fd, peek, pending: Vec::new(), consumed: 0, problem: None, has_ended: false })
    }

    fn is_readable(&self) -> bool {
        poll(&mut [PollFd::new(self.fd.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO) == Ok(1)
    }

    /// The next chunk, which is empty at the end of the input, or `None` if the command has ended.
    /// After an error the call is to be repeated.
    fn next(&mut self) -> nix::Result<Option<Vec<u8>>> {
        if self.has_ended {
            return Ok(None);
        }
        let (fd, mut chunk) = (&self.fd, vec![0; CHUNK_LEN]);
        let result = match &self.peek {
            _ if !self.is_readable() => Err(Errno::EAGAIN),
            Peek::AtOffset(offset) => nix::sys::uio::pread(fd, &mut chunk, *offset),
            Peek::Tee(reader, writer) => sys::tee(fd.as_fd(), writer.as_fd(), CHUNK_LEN)
                .and_then(|len| read(reader, &mut chunk[..len])),
            Peek::Socket => recv(fd.as_raw_fd(), &mut chunk, MsgFlags::MSG_PEEK),
            Peek::Never => read(fd, &mut chunk),
        };
        let len = match result {
            Err(errno @ (Errno::EAGAIN | Errno::EINTR)) => return Err(errno),
            Err(Errno::EIO) if !crate::terminal::is_foreground() => return Err(Errno::EIO),
            // `nohup` opens the input for writing, and a terminal that has hung up fails.
            Err(Errno::EBADF) => 0,
            Err(Errno::EIO) if matches!(self.peek, Peek::Never) => 0,
            Err(errno) => {
                self.problem = Some(errno.desc().into());
                0
            }
            Ok(len) => len,
        };
        chunk.truncate(len);
        match self.peek {
            Peek::Never => self.consumed += len as u64,
            _ => self.pending.clone_from(&chunk),
        }
        Ok(Some(chunk))
    }

    /// Removes up to `len` of the pending bytes from the source.
    fn consume(&mut self, len: usize) {
        let wanted: Vec<u8> = self.pending.drain(..len.min(self.pending.len())).collect();
        let is_intact = match &mut self.peek {
            _ if wanted.is_empty() => true,
            Peek::AtOffset(offset) => {
                let len = i64::try_from(wanted.len()).unwrap_or(0);
                *offset += len;
                lseek(&self.fd, len, Whence::SeekCur) == Ok(*offset)
            }
            _ => {
                let mut found = vec![0; wanted.len()];
                self.is_readable()
                    && read(&self.fd, &mut found) == Ok(found.len())
                    && found == wanted
            }
        };
        self.consumed += wanted.len() as u64;
        if !is_intact {
            self.problem = Some("another process has read it at the same time".into());
        }
    }

    fn finish(&mut self, read: Option<u64>) -> Result<Option<String>, String> {
        self.has_ended = true;
        let rest = read.map_or(u64::MAX, |len| len.saturating_sub(self.consumed));
        self.consume(usize::try_from(rest).unwrap_or(usize::MAX));
        self.pending.clear();
        let lost = read.map_or(0, |len| self.consumed.saturating_sub(len));
        // A device such as /dev/zero loses nothing.
        let is_lost = lost > 0 && (self.fd.is_terminal() || !matches!(self.peek, Peek::Never));
        let note = || format!("it has not read the last {lost} bytes of input, which are lost");
        self.problem.take().map_or(Ok(is_lost.then(note)), Err)
    }
}

fn is_stream(socket: &OwnedFd) -> bool {
    use nix::sys::socket::{getsockopt, sockopt, SockType};
    getsockopt(socket, sockopt::SockType) == Ok(SockType::Stream)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::io::{Read, Seek, Write};
    use std::os::unix::net::UnixStream;

    /// A file, a pipe and a socket with this content.
    fn sources(content: &[u8]) -> [OwnedFd; 3] {
        let mut file = tempfile::tempfile().expect("created");
        let (pipe, mut writer) = io::pipe().expect("a pipe");
        let (socket, mut peer) = UnixStream::pair().expect("sockets");
        file.write_all(content).and_then(|()| file.rewind()).expect("written");
        writer.write_all(content).and_then(|()| peer.write_all(content)).expect("written");
        [file.into(), pipe.into(), socket.into()]
    }

    fn rest(source: Source) -> String {
        io::read_to_string(File::from(source.fd)).expect("read")
    }

    #[test]
    fn the_next_reader_gets_what_the_command_has_left() {
        for (read, left) in [(Some(0), "one\ntwo\n"), (Some(4), "two\n"), (Some(8), ""), (None, "")]
        {
            for fd in sources(b"one\ntwo\n") {
                let mut source = Source::new(fd, true).expect("a source");
                assert_eq!(source.next(), Ok(Some(b"one\ntwo\n".to_vec())));
                assert_eq!(source.finish(read), Ok(None));
                source.consume(8);
                assert_eq!(source.next(), Ok(None));
                assert_eq!(rest(source), left);
            }
        }
    }

    #[test]
    fn the_end_of_each_source_is_an_empty_chunk() {
        for fd in sources(b"x") {
            let mut source = Source::new(fd, true).expect("a source");
            assert_eq!(source.next(), Ok(Some(b"x".to_vec())));
            source.consume(1);
            assert_eq!(source.next(), Ok(Some(Vec::new())));
            assert_eq!(source.finish(Some(1)), Ok(None));
        }
    }

    #[test]
    fn a_second_reader_is_reported() {
        for fd in sources(b"one\ntwo\n") {
            let mut rival = File::from(fd.try_clone().expect("duplicated"));
            let mut source = Source::new(fd, true).expect("a source");
            source.next().expect("read");
            rival.read_exact(&mut [0; 4]).expect("read");
            assert!(source.finish(Some(4)).is_err());
        }
    }
}
